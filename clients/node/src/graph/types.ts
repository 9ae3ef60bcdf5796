// Operations and queries have the form that docs/graph.md describes for the HTTP API.

/**
 * The value of a property. An integer is returned as a `bigint` if a `number` can't hold it exactly. Bytes are written
 * as `{ "/": { bytes: base64 } }`, without padding.
 */
export type PropertyValue = null | boolean | number | bigint | string | readonly PropertyValue[] | Properties;

/** The properties of a node or edge, at most 256 KiB. A number without a fraction may be stored as an integer. */
export type Properties = { readonly [name: string]: PropertyValue };

/** A node or edge after a change. */
export interface ChangedElement {
  /** The id, which never changes. */
  id: string;
  /** The hash of the content. Pass it as `expect` to change the element only if it is still the same. */
  cid: string;
}

/** A node of the graph. */
export interface GraphNode extends ChangedElement {
  /** The properties. */
  properties: Properties;
  /** In the results of a walk: the number of edges from the nearest start node. */
  depth: number | undefined;
}

/** A node to create. */
export interface NewNode {
  /** The id: 1 to 255 bytes. Ids with the same tag, such as `{team1}ann` and `{team1}ben`, share a partition. */
  id?: string;
  /** The properties. */
  properties?: Properties;
}

/** An edge to create. */
export interface NewEdge {
  /** The id, which must have the tag of the source node, as in `{ann}1`. */
  id?: string;
  /** The label, such as `KNOWS`. */
  label: string;
  /** The id of the source node. */
  from: string;
  /** The id of the target node, which doesn't have to exist. */
  to: string;
  /** The properties. */
  properties?: Properties;
}

/** An edge of the graph. */
export interface GraphEdge extends ChangedElement, Required<NewEdge> {}

/** A change of one element. An update replaces all properties. Deleting a node also deletes its outgoing edges. */
export type GraphOperation =
  | { create_node: NewNode & { id: string } }
  | { update_node: { id: string; properties: Properties; expect?: string } }
  | { delete_node: { id: string; expect?: string } }
  | { create_edge: NewEdge & { id: string } }
  | { update_edge: { id: string; properties: Properties; expect?: string } }
  | { delete_edge: { id: string; expect?: string } };

/** A condition on properties. A condition on a missing property is false. */
export type GraphFilter =
  | { eq: { property: string; value: PropertyValue } }
  | { in: { property: string; values: readonly PropertyValue[] } }
  | { range: { property: string } & Partial<Record<"ge" | "gt" | "le" | "lt", PropertyValue>> }
  | { prefix: { property: string; prefix: string } }
  | { and: readonly GraphFilter[] }
  | { or: readonly GraphFilter[] }
  | { not: GraphFilter };

type Page = { filter?: GraphFilter; limit?: number; cursor?: string | undefined };

type Traversal = {
  depth?: number;
  direction?: "out" | "in" | "both";
  labels?: readonly string[];
  edges?: GraphFilter;
  nodes?: GraphFilter;
};

/** A query of the graph. */
export interface GraphQuery {
  /** The search: nodes or edges by their properties, a walk, the shortest path, or a count. */
  find:
    | { nodes: Page }
    | { edges: Page & { label?: string; from?: string; to?: string } }
    | { walk: Traversal & { start: readonly string[]; limit?: number } }
    | { path: Traversal & { from: string; to: string } }
    | { count: { of: "nodes" | { edges: { label?: string } }; filter?: GraphFilter; by?: string } };
  /** Maximum number of nodes and edges to examine. Default: 1,000,000. */
  budget?: number;
  /** True to accept incomplete results if a limit is reached or partitions don't respond. */
  partial?: boolean;
}

/** The results of a query. */
export interface GraphResults {
  /** The nodes: those of a walk by distance, those of a path in its order. */
  nodes: GraphNode[];
  /** The edges that were found or followed. */
  edges: GraphEdge[];
  /** The ids of target nodes that don't exist. */
  dangling: string[];
  /** For a count: the number of elements with each value. */
  groups: { value: PropertyValue; count: number }[];
  /** True if these are all results. Otherwise see `nextCursor`, `limitsReached` and `missingPartitions`. */
  complete: boolean;
  /** The `cursor` of the next page. Undefined after the last page. */
  nextCursor: string | undefined;
  /** The limits that ended the query early. */
  limitsReached: { limit: string; max: number }[];
  /** The partitions that didn't respond. */
  missingPartitions: number[];
}
