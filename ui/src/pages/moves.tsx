import { Card, Command, Table } from "../components";
import { live } from "../live";
import type { PageProps } from "../route";
import { clock, command, counted, words } from "../text";
import { PartitionLink } from "./partitions";

export function Moves({ status, topology }: PageProps) {
  const leaving = status.nodes.filter((node) => node.status === "leaving");
  const isEnd = ({ kind, origin }: { kind: string; origin?: string }) => kind === "move_finished" || origin === "handover";
  return (
    <>
      <Card title="In progress">
        {leaving.map(({ id, replicas, leaders, waits_for }) => (
          <p>
            {id} is leaving: it holds {counted(replicas, "replica")}, and leads {counted(leaders, "partition")}. {waits_for}
          </p>
        ))}
        <Table
          label="Moves in progress"
          rows={topology.partitions.filter((partition) => partition.movement || partition.transfer)}
          id={(partition) => partition.id}
          empty="No partition is moving."
          columns={{
            Partition: (partition) => <PartitionLink id={partition.id} />,
            Moves: ({ movement }) => (movement ? "replica" : "leadership"),
            From: ({ movement, leader }) => (movement ? movement.source : leader) ?? "-",
            To: ({ movement, transfer }) => movement?.target ?? transfer,
            "Waits for": ({ movement }) =>
              movement?.awaits ? `${words(movement.awaits.stage)} on ${movement.awaits.node}` : "the leader",
          }}
        />
        <Command line={command("status")} />
      </Card>
      <Card title="Finished">
        <Table
          label="Finished moves"
          rows={live.events.filter(isEnd).reverse()}
          id={(event) => event.id}
          empty="The node remembers no finished move."
          columns={{
            Partition: (event) => <PartitionLink id={event.partition!} />,
            Time: (event) => clock(event.at),
            Moved: (event) => (event.origin ? "leadership" : "replica"),
            From: (event) => event.source ?? event.previous ?? "-",
            To: (event) => event.target ?? event.leader,
            Result: (event) => (event.arrived === false ? "given up" : "done"),
          }}
        />
      </Card>
    </>
  );
}
