import { LatencyChart } from "../chart";
import { Card, Command, tone } from "../components";
import { isUpToDate, live } from "../live";
import { PartitionMap } from "../map";
import { link, type PageProps } from "../route";
import { clock, command, milliseconds, number, summarize, words } from "../text";
import { NodeTable } from "./nodes";

const EVENT_GROUPS = 8;

const SHOW_NODES = ["Show the nodes", link("nodes")] as const;
const SHOW_PARTITIONS = ["Show the affected partitions", link("partitions", { health: "not_ok" })] as const;
const SHOW_MOVES = ["Show the moves", link("moves")] as const;
/** Where each reason of the health can be examined and fixed. */
const ACTIONS: Record<string, readonly [string, string]> = {
  no_controller: SHOW_NODES,
  node_down: SHOW_NODES,
  node_leaving: SHOW_MOVES,
  hook_overran: SHOW_MOVES,
  data_missing: SHOW_PARTITIONS,
  leaderless: SHOW_PARTITIONS,
  below_min_in_sync: SHOW_PARTITIONS,
  under_replicated: SHOW_PARTITIONS,
  disk_full: ["Delete keys", link("keys")],
  disk_scarce: ["Delete keys", link("keys")],
};

export function Overview({ status, topology }: PageProps) {
  const { health, partitions } = status;
  const actions = new Set(health.reasons.flatMap((reason) => (ACTIONS[reason.code] ? [ACTIONS[reason.code]!] : [])));
  const members = status.nodes.filter((node) => node.status !== "left");
  const alive = members.filter((node) => node.status === "alive").length;
  const lacking = partitions.under_replicated + partitions.below_min_in_sync;
  const latest = live.seconds.at(-1);
  const ifKnown = (count: number) => (isUpToDate(status) ? number(count) : "?");
  return (
    <>
      <div class={`banner ${tone(health.state)}`}>
        <p role="status" id="health">
          {health.sentence}
        </p>
        {actions.size > 0 && (
          <p class="row">
            {[...actions].map(([text, href]) => (
              <a href={href}>{text}</a>
            ))}
          </p>
        )}
        {health.reasons.some((reason) => reason.code.startsWith("data_")) && <Command line={command("data-loss list")} />}
      </div>
      <div class="tiles">
        <Tile value={`${ifKnown(alive)} / ${members.length}`} label="nodes alive" href={link("nodes")} isBad={alive < members.length} />
        <Tile value={ifKnown(partitions.leaderless)} label="without a leader" href={link("partitions", { health: "leaderless" })} isBad={partitions.leaderless > 0} />
        <Tile value={ifKnown(lacking)} label="lack replicas" href={SHOW_PARTITIONS[1]} isBad={lacking > 0} />
        <Tile value={number(latest && latest.reads + latest.writes)} label="requests / s" href={link("nodes")} />
        <Tile value={number(latest?.errors)} label="errors / s" href={link("nodes")} isBad={Boolean(latest?.errors)} />
        <Tile value={milliseconds(latest?.write_p99_us)} label="write p99" href={link("nodes")} />
      </div>
      <div class="columns">
        <Card title="Partitions by leader">
          <PartitionMap status={status} topology={topology} />
        </Card>
        <Card title="Write latency">
          <LatencyChart />
        </Card>
        <Card title="Nodes">
          <NodeTable status={status} />
        </Card>
        <Card title="Events">
          <ul class="events" id="events">
            {summarize(live.events, EVENT_GROUPS).map(({ event, text }) => (
              <li key={event.id}>
                <time class="muted">{clock(event.at)}</time> <strong>{words(event.kind)}</strong> {text}
              </li>
            ))}
          </ul>
          <p>
            <a href={link("events")}>Show all events</a>
          </p>
        </Card>
      </div>
    </>
  );
}

function Tile({ value, label, href, isBad }: { value: string; label: string; href: string; isBad?: boolean }) {
  return (
    <a class="tile" href={href}>
      <strong class={isBad ? "warning" : ""}>{value}</strong> <span class="muted">{label}</span>
    </a>
  );
}
