import { useState } from "preact/hooks";
import { Card, Command, Field, Table } from "../components";
import { live } from "../live";
import { clock, command, describe, words } from "../text";
import type { ClusterEvent } from "../types";

export function Events() {
  const [filter, setFilter] = useState("");
  const [paused, setPaused] = useState<ClusterEvent[] | null>(null);
  const wanted = words(filter.trim().toLowerCase());
  const matches = (event: ClusterEvent) => words(`${event.kind} ${describe(event)}`.toLowerCase()).includes(wanted);
  return (
    <Card title="Newest first">
      <div class="row">
        <Field label="Filter" value={filter} onInput={setFilter} />
        <button onClick={() => setPaused(paused ? null : live.events)}>{paused ? "Continue" : "Pause"}</button>
      </div>
      <Table
        label="Events"
        rows={(paused ?? live.events).filter(matches).reverse()}
        id={(event) => event.id}
        empty="No event matches the filter."
        columns={{
          Time: (event) => `${new Date(event.at).toLocaleDateString("sv")} ${clock(event.at)}`,
          Event: (event) => words(event.kind),
          Details: describe,
        }}
      />
      <Command line={command("events", [], { follow: true })} />
    </Card>
  );
}
