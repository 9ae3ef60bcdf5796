// The frame of the page: navigation, the state of the connection, and signing in.

import { render, type ComponentType } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { connection, hasToken, isPrivate, setToken } from "./api";
import { Badge, Card, Command, Failure, Form } from "./components";
import { isDenied, live, reconnect, staleSeconds, start, useLive } from "./live";
import { Events } from "./pages/events";
import { Graph } from "./pages/graph";
import { Keys } from "./pages/keys";
import { Moves } from "./pages/moves";
import { Nodes } from "./pages/nodes";
import { Overview } from "./pages/overview";
import { Partitions } from "./pages/partitions";
import { Queues } from "./pages/queues";
import { Settings } from "./pages/settings";
import { currentRoute, link, type PageProps } from "./route";

const PAGES: [string, ComponentType<PageProps>][] = [
  ["Overview", Overview],
  ["Nodes", Nodes],
  ["Partitions", Partitions],
  ["Moves", Moves],
  ["Keys", Keys],
  ["Queues", Queues],
  ["Graph", Graph],
  ["Events", Events],
  ["Settings", Settings],
];

function App() {
  useLive();
  const [route, setRoute] = useState(currentRoute);
  const heading = useRef<HTMLHeadingElement>(null);
  // `useEffect` would run after the first frame, and miss a change before it.
  useLayoutEffect(() => {
    addEventListener("hashchange", () => {
      setRoute(currentRoute());
      // Screen readers announce the new view. A form keeps the focus.
      if (!document.activeElement?.closest("form, .field")) heading.current?.focus();
    });
  }, []);
  const [title, Page] = PAGES.find(([name]) => name.toLowerCase() === route.page) ?? PAGES[0]!;
  const cluster = isDenied() ? null : live.cluster;
  const name = cluster?.status.cluster?.name ?? "ClusterKit";
  const stale = cluster && staleSeconds();
  useEffect(() => void (document.title = `${title} - ${name}`), [title, name]);
  return (
    <>
      <nav aria-label="Pages">
        <button class="skip" onClick={() => heading.current?.focus()}>
          Skip to the content
        </button>
        <strong>ClusterKit</strong>
        {PAGES.map(([page]) => (
          <a href={link(page.toLowerCase())} aria-current={page === title ? "page" : undefined}>
            {page}
          </a>
        ))}
      </nav>
      <main>
        <header class="row spread">
          <h1 ref={heading} tabIndex={-1}>
            {isDenied() ? "Sign in" : title}
          </h1>
          {cluster && (
            <p class="muted" id="connection">
              {name} <Badge state={stale ? "stale" : cluster.status.health.state} /> seen by {cluster.status.node}
            </p>
          )}
        </header>
        {stale && <Stale seconds={stale} />}
        {cluster && <Page key={title} {...cluster} parameters={route.parameters} />}
        {isDenied() && <SignIn />}
        {!cluster && !isDenied() && <p role="status">{live.error?.message ?? "Connecting…"}</p>}
      </main>
    </>
  );
}

function Stale({ seconds }: { seconds: number }) {
  const nodes = live.cluster!.status.nodes.filter((node) => node.status !== "left");
  return (
    <div class="banner bad" id="stale">
      <p role="alert">
        <strong>This data is stale: no node responds.</strong>
      </p>
      <p>The last update was {seconds} s ago. The page keeps trying all nodes. You can also open the page of a node:</p>
      <p class="row">
        {nodes.map((node) => (
          <a href={`${location.protocol}//${node.public_addr}/ui${location.hash}`}>{node.id}</a>
        ))}
      </p>
    </div>
  );
}

function SignIn() {
  const [token, setText] = useState("");
  if (!isPrivate(connection.base)) {
    const secure = `https://${new URL(connection.base).host}/ui${location.hash}`;
    return (
      <Card title="This connection is not encrypted">
        <p>
          Open <a href={secure}>{secure}</a>. Your browser must trust the certificate that this command prints on a node:
        </p>
        <Command line="clusterkit ca show" />
      </Card>
    );
  }
  const signIn = () => {
    if (!/^[!-~]+$/.test(token.trim())) throw new Error("a token has only ASCII characters and no spaces; copy it again");
    setToken(token.trim());
    reconnect();
  };
  return (
    <Card title="This cluster needs a token">
      {hasToken() && <Failure error={live.error!.message} />}
      <Form label="Sign in" run={signIn}>
        <label class="long">
          Token
          <input type="password" autocomplete="current-password" required onInput={(event) => setText(event.currentTarget.value)} />
        </label>
      </Form>
      <p>The token stays in this tab until you close it or sign out. An administrator of this cluster can create a token that can only read:</p>
      {/* Not the name of a person, because `user set` replaces the roles of an existing user. */}
      <Command line="clusterkit user set page-reader --role reader && clusterkit token create --user page-reader" />
    </Card>
  );
}

start();
render(<App />, document.getElementById("app")!);
