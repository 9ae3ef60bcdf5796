import { useEffect, useState } from "preact/hooks";
import { query, request, toHex } from "../api";
import { Badge, Card, Command, Failure, Field, Form, Properties, Select, Table, useLoad } from "../components";
import { go, link, type PageProps } from "../route";
import { clock, command, keyBytes, number } from "../text";
import type { Page, Partition, Status } from "../types";

const HEALTH_FILTERS = ["all", "not_ok", "under_replicated", "below_min_in_sync", "leaderless"];
const ANY_LEADER = "all nodes";

interface Detail extends Partition {
  history: { epoch: number; leader: string; origin: string; at: string | null }[];
  reasons: string[];
}

export function PartitionLink({ id }: { id: number }) {
  return <a href={link("partitions", { id })}>partition-{id}</a>;
}

export function Partitions({ status, topology, parameters }: PageProps) {
  const id = parameters.get("id");
  if (id !== null) return <OnePartition key={id} id={id} status={status} />;
  const [health, leader] = [parameters.get("health") ?? "all", parameters.get("leader") ?? ANY_LEADER];
  const rows = topology.partitions.filter(
    (partition) =>
      (health === "all" || partition.health === health || (health === "not_ok" && partition.health !== "ok")) &&
      (leader === ANY_LEADER || partition.leader === leader),
  );
  const leaders = [ANY_LEADER, ...status.nodes.map((node) => node.id)];
  return (
    <>
      <Card title="Who owns this key?">
        <Owner />
      </Card>
      <Card title="All partitions">
        <div class="row">
          <Select label="Health" value={health} options={HEALTH_FILTERS} onChange={(health) => go("partitions", { health, leader })} />
          <Select label="Leader" value={leader} options={leaders} onChange={(leader) => go("partitions", { health, leader })} />
        </div>
        <Table
          label="Partitions"
          rows={rows}
          id={(partition) => partition.id}
          empty="No partition matches the filters."
          columns={{
            Partition: (partition) => <PartitionLink id={partition.id} />,
            Health: (partition) => <Badge state={partition.health} />,
            Leader: (partition) => partition.leader ?? "-",
            Epoch: (partition) => partition.epoch,
            Replicas: (partition) => partition.replicas.map((replica) => replica.node).join(", "),
            "In sync": (partition) => `${partition.in_sync.length} of ${partition.replicas.length}`,
          }}
        />
        <Command line={command("partition list")} />
      </Card>
    </>
  );
}

function Owner() {
  type Route = { partition: number; epoch: number; leader: { id: string } | null; replicas: { id: string }[] };
  const [key, setKey] = useState("");
  const find = async () => {
    const { partition, epoch, leader, replicas } = await request<Route>(`/v1/route${query({ key_hex: toHex(keyBytes(key)) })}`);
    const led = leader ? `led by ${leader.id} in epoch ${epoch}` : "which has no leader now";
    return `${key} is in partition-${partition}, ${led}. Replicas: ${replicas.map((replica) => replica.id).join(", ")}.`;
  };
  return (
    <Form label="Find" command={command("partition who", [key || "KEY"])} run={find}>
      <Field label="Key" value={key} onInput={setKey} isRequired />
    </Form>
  );
}

function OnePartition({ id, status }: { id: string; status: Status }) {
  type Progress = { node: string; applied: number; lag: number };
  const path = `/v1/partitions/${encodeURIComponent(id)}`;
  const load = () => Promise.all([request<Detail>(path), request<Page<Progress>>(`${path}/replicas`)]);
  const { value, error, reload } = useLoad(load, [id], true);
  if (!value) return <Failure error={error} />;
  const [partition, { items }] = value;
  const progress = (node: string) => items.find((replica) => replica.node === node);
  return (
    <>
      <Failure error={error} />
      <div class="columns">
        <Card title={`partition-${partition.id}`}>
          <Properties
            rows={{
              Health: <Badge state={partition.health} />,
              Leader: partition.leader ?? "none",
              Epoch: partition.epoch,
              "Replicas that a write needs": partition.min_in_sync,
            }}
          />
          {partition.reasons.map((reason) => (
            <p>{reason}</p>
          ))}
          <Command line={command("partition explain", [id])} />
        </Card>
        <Card title="Replicas">
          <Table
            label="Replicas"
            rows={partition.replicas.map((replica) => replica.node)}
            id={(node) => node}
            columns={{
              Node: (node) => node,
              Role: (node) => (node === partition.leader ? "leader" : "follower"),
              State: (node) => <Badge state={partition.in_sync.includes(node) ? "in sync" : "out of sync"} />,
              "Applied offset": (node) => number(progress(node)?.applied),
              "Lag in records": (node) => (progress(node) ? number(progress(node)!.lag) : "no response"),
            }}
          />
        </Card>
        <Card title="History">
          <Table
            label="Epochs"
            rows={partition.history.toReversed()}
            id={(epoch) => epoch.epoch}
            columns={{
              Epoch: (epoch) => epoch.epoch,
              Leader: (epoch) => epoch.leader,
              Origin: (epoch) => epoch.origin,
              Since: (epoch) => (epoch.at ? clock(epoch.at) : "-"),
            }}
          />
        </Card>
        <Card title="Move the leadership">
          <Move id={id} status={status} leader={partition.leader} onMove={reload} />
        </Card>
      </div>
    </>
  );
}

function Move({ id, status, leader, onMove }: { id: string; status: Status; leader: string | null; onMove: () => void }) {
  const nodes = status.nodes.filter((node) => node.status === "alive" && node.id !== leader).map((node) => node.id);
  const [chosen, setChosen] = useState(nodes[0]);
  const to = chosen ?? nodes[0];
  // Once a node is shown, only the user replaces it, even if the node dies.
  useEffect(() => setChosen((chosen) => chosen ?? to), [to]);
  if (!to) return <p class="muted">No other node is alive.</p>;
  const move = async () => {
    if (!nodes.includes(to)) throw new Error(`${to} is ${to === leader ? "already the leader" : "not alive"}; choose another node`);
    await request(`/v1/partitions/${encodeURIComponent(id)}/move`, { json: { to } });
    onMove();
    return `The move to ${to} has started.`;
  };
  return (
    <Form label="Move" command={command("partition move", [id], { to })} run={move}>
      <Select label="New leader" value={to} options={nodes} onChange={setChosen} />
    </Form>
  );
}
