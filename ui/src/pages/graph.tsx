import { useState } from "preact/hooks";
import { query, requestData } from "../api";
import { Card, Failure, Field, Form, Select, Table, useLoad } from "../components";
import { go, link, type PageProps } from "../route";
import { command, counted } from "../text";

const NODES_MAX = 200;
/** Number of nodes that are offered as starts. */
const STARTS_SHOWN = 20;
/** Larger drawings have no labels, which would overlap. */
const LABELS_MAX = 40;
const LABEL_CHARACTERS_MAX = 14;
const [WIDTH, HEIGHT, NODE_RADIUS] = [640, 480, 9];

interface GraphNode {
  id: string;
  depth?: number | null;
  properties: object;
}

interface Results {
  nodes: GraphNode[];
  edges: { id: string; label: string; from: string; to: string }[];
  complete: boolean;
  missing_partitions: number[];
}

export function Graph({ parameters }: PageProps) {
  const [ns, start, depth] = [parameters.get("ns") ?? "default", parameters.get("start") ?? "", parameters.get("depth") ?? "2"];
  const walk = { start: [start], depth: Number(depth), direction: "both", limit: NODES_MAX };
  const json = { find: start ? { walk } : { nodes: { limit: STARTS_SHOWN } }, partial: true };
  const load = () => requestData<Results>(`/v1/graph/query${query({ ns })}`, { json, isRead: true });
  const { value: found, error, reload } = useLoad(load, [ns, start, depth]);
  const href = (id: string) => link("graph", { ns, start: id, depth });
  const absent = start ? "There is no node with this id." : `The graph is empty. ${command("graph sample", [], { ns })} adds an example.`;
  const nodeTable = found && (
    <Table
      label="Nodes of the graph"
      rows={found.nodes}
      id={(node) => node.id}
      empty={found.complete ? absent : "No node was found, but the search is incomplete."}
      columns={{
        Node: (node) => <a href={href(node.id)}>{node.id}</a>,
        ...(start && { Distance: (node: GraphNode) => node.depth }),
        Properties: (node) => <span class="data">{JSON.stringify(node.properties).slice(0, 300)}</span>,
      }}
    />
  );
  return (
    <>
      <Card title="Find a node">
        <Search key={`${ns} ${start} ${depth}`} ns={ns} start={start} depth={depth} onSearch={reload} />
        <Failure error={error} />
        {found && found.missing_partitions.length > 0 && <p class="warning">Some partitions did not respond, so nodes may be missing.</p>}
        {!start && nodeTable}
      </Card>
      {start && found && (
        <div class="columns">
          <Card title={`Neighbourhood of ${start}`}>
            <Drawing {...found} href={href} />
            {!found.complete && <p class="warning">The neighbourhood is larger than the drawing, or a partition did not respond.</p>}
          </Card>
          <Card title="Nodes and edges">
            {nodeTable}
            <Table
              label="Edges of the graph"
              rows={found.edges}
              id={(edge) => edge.id}
              empty="There are no edges."
              columns={{ From: (edge) => edge.from, Label: (edge) => edge.label, To: (edge) => edge.to }}
            />
          </Card>
        </div>
      )}
    </>
  );
}

function Search({ onSearch, ...given }: { ns: string; start: string; depth: string; onSearch: () => void }) {
  const [[ns, setNs], [start, setStart], [depth, setDepth]] = [useState(given.ns), useState(given.start), useState(given.depth)];
  const line = command("graph walk", [start || "ID"], { depth, direction: "both", ns });
  const isRepeated = ns === given.ns && start === given.start && depth === given.depth;
  return (
    <Form label="Draw" command={line} run={() => (isRepeated ? onSearch() : go("graph", { ns, start, depth }))}>
      <Field label="Namespace" value={ns} onInput={setNs} isRequired />
      <Field label="Node id" value={start} onInput={setStart} />
      <Select label="Depth" value={depth} options={["1", "2", "3"]} onChange={setDepth} />
    </Form>
  );
}

/** Places the nodes as a radial tree: one ring for each distance, and an equal angle for each leaf. */
function place({ nodes, edges }: Results): Map<string, { x: number; y: number }> {
  const depths = new Map(nodes.map((node) => [node.id, node.depth ?? 0]));
  const children = new Map<string | undefined, string[]>();
  for (const [id, depth] of depths) {
    const neighbours = edges.flatMap((edge) => (edge.from === id ? [edge.to] : edge.to === id ? [edge.from] : []));
    const parent = neighbours.find((other) => depths.get(other) === depth - 1);
    children.set(parent, [...(children.get(parent) ?? []), id]);
  }
  const leafCount = nodes.filter((node) => !children.has(node.id)).length;
  const ringCount = Math.max(1, ...depths.values());
  const places = new Map<string, { x: number; y: number }>();
  let leaves = 0;
  const visit = (id: string) => {
    const first = leaves;
    if (children.has(id)) children.get(id)!.forEach(visit);
    else leaves++;
    const [angle, share] = [(Math.PI * (first + leaves)) / leafCount, depths.get(id)! / ringCount];
    places.set(id, { x: (WIDTH / 2 - 50) * share * Math.cos(angle), y: (HEIGHT / 2 - 35) * share * Math.sin(angle) });
  };
  children.get(undefined)?.forEach(visit);
  return places;
}

function Drawing({ href, ...found }: Results & { href: (id: string) => string }) {
  const places = place(found);
  const edges = found.edges.filter((edge) => places.has(edge.from) && places.has(edge.to) && edge.from !== edge.to);
  const short = (text: string) => (text.length > LABEL_CHARACTERS_MAX ? `${text.slice(0, LABEL_CHARACTERS_MAX)}…` : text);
  const summary = `${counted(found.nodes.length, "node")} and ${counted(found.edges.length, "edge")}; the tables list them`;
  return (
    <svg class="graph" role="img" aria-label={summary} viewBox={`${-WIDTH / 2} ${-HEIGHT / 2} ${WIDTH} ${HEIGHT}`}>
      <marker id="arrow" markerWidth="8" markerHeight="8" refX={8 + NODE_RADIUS} refY="4" orient="auto" markerUnits="userSpaceOnUse">
        <path d="M0 0L8 4L0 8z" />
      </marker>
      {edges.map(({ from, to, label }) => {
        const [a, b] = [places.get(from)!, places.get(to)!];
        return (
          <g>
            <line x1={a.x} y1={a.y} x2={b.x} y2={b.y} marker-end="url(#arrow)" />
            {edges.length <= LABELS_MAX && (
              <text class="edge" x={(a.x + b.x) / 2} y={(a.y + b.y) / 2}>
                {short(label)}
              </text>
            )}
          </g>
        );
      })}
      {found.nodes.map(({ id, depth }) => (
        <g class="vertex" transform={`translate(${places.get(id)!.x} ${places.get(id)!.y})`} onClick={() => (location.hash = href(id))}>
          <title>{id}</title>
          <circle r={NODE_RADIUS} class={depth ? "" : "start"} />
          {(!depth || found.nodes.length <= LABELS_MAX) && <text y={NODE_RADIUS + 15}>{short(id)}</text>}
        </g>
      ))}
    </svg>
  );
}
