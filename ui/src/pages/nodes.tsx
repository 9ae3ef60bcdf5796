import type { ComponentChildren } from "preact";
import { connection, request } from "../api";
import { Badge, Card, Command, DialogButton, Failure, Form, Table, useLoad } from "../components";
import { isUpToDate, live, staleSeconds } from "../live";
import { link, type PageProps } from "../route";
import { command, counted, milliseconds, number } from "../text";
import type { NodeStatus, Status } from "../types";

type Columns = Record<string, (node: NodeStatus) => ComponentChildren>;

function latest(node: NodeStatus) {
  return live.nodeActivity.find((activity) => activity.node === node.id)?.latest;
}

export function NodeTable({ status, more }: { status: Status; more?: Columns }) {
  const isKnown = (node: NodeStatus) => node.id === status.node || isUpToDate(status);
  const columns: Columns = {
    Node: (node) => node.id,
    Status: (node) => <Badge state={isKnown(node) ? node.status : `was ${node.status}`} />,
    Control: (node) => (node.is_controller ? "controller" : node.raft),
    Leads: (node) => <a href={link("partitions", { leader: node.id })}>{number(node.leaders)}</a>,
    Holds: (node) => number(node.replicas),
    "Requests / s": (node) => number(latest(node) && latest(node)!.reads + latest(node)!.writes),
    ...more,
  };
  return <Table label="Nodes" columns={columns} rows={status.nodes} id={(node) => node.id} />;
}

export function Nodes({ status }: PageProps) {
  const more: Columns = {
    "Errors / s": (node) => number(latest(node)?.errors),
    "Write p99": (node) => milliseconds(latest(node)?.write_p99_us),
    Address: (node) => node.public_addr,
    Zone: (node) => node.zone ?? "-",
    Actions: (node) => (
      <div class="actions">
        <DialogButton label="Stop check" title={`Stop check of ${node.id}`}>
          <StopCheck node={node.id} />
        </DialogButton>
        <DialogButton label="Drain" title={`Drain ${node.id}`}>
          <Drain node={node} />
        </DialogButton>
      </div>
    ),
  };
  return (
    <Card title="Members">
      <NodeTable status={status} more={more} />
      {status.nodes.map((node) => node.waits_for && <p class="warning">{`${node.id} cannot leave: ${node.waits_for}`}</p>)}
      <Command line={command("node list")} />
    </Card>
  );
}

function StopCheck({ node }: { node: string }) {
  type Check = { safe: boolean; reasons: { message: string }[] };
  const inputs = [node, connection.base, live.visibilityChanges];
  const { value, error } = useLoad(() => request<Check>(`/v1/nodes/${node}/stop-check`), inputs, true);
  // An outdated "yes" could make an operator stop a node that the cluster needs.
  const check = error === null && staleSeconds() === null ? value : undefined;
  return (
    <>
      <p role="status">{check && (check.safe ? `yes: ${node} can be stopped now` : `no: ${node} should not be stopped now`)}</p>
      {check?.reasons.map((reason) => <p>{reason.message}</p>)}
      <Failure error={error} />
      <Command line={command("node stop-check", [node])} />
    </>
  );
}

function Drain({ node: { id, status, replicas } }: { node: NodeStatus }) {
  const change = (verb: string) => async () => void (await request(`/v1/nodes/${id}/${verb}`, { method: "POST" }));
  if (status === "leaving" || status === "left") {
    const [text, label, verb] =
      status === "left"
        ? [`${id} has left the cluster.`, "Allow the node to rejoin", "node rejoin"]
        : [`${id} is leaving, and still holds ${counted(replicas, "replica")}.`, "Cancel the drain", "node cancel-drain"];
    return (
      <div key={status}>
        <p role="status">{text}</p>
        <Form label={label} command={command(verb, [id])} run={change("cancel-drain")} />
      </div>
    );
  }
  return (
    <div key="member">
      <p>The node hands its partitions over, leaves the cluster, and ends its process. To restart a node, just stop it.</p>
      <DrainPlan node={id} />
      <Form label="Start the drain" command={command("node drain", [id])} run={change("drain")} />
    </div>
  );
}

function DrainPlan({ node }: { node: string }) {
  type Plan = { moves: unknown[]; leads: unknown[]; drops: unknown[]; leaves: boolean };
  const { value: plan, error } = useLoad(() => request<Plan>(`/v1/nodes/${node}/drain?dry_run=true`, { method: "POST" }), [node]);
  if (!plan) return <Failure error={error} />;
  return (
    <ul>
      <li>
        {node} would hand over {counted(plan.moves.length, "replica")} and the leadership of {counted(plan.leads.length, "partition")}.
      </li>
      {plan.drops.length > 0 && (
        <li class="warning">{counted(plan.drops.length, "partition")} would have one replica less, since there are not enough other nodes.</li>
      )}
      {!plan.leaves && <li class="warning">The node could not leave, since other nodes cannot take its remaining replicas.</li>}
    </ul>
  );
}
