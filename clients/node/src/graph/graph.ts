import { randomBytes } from "node:crypto";
import { checkedKey, checkedList } from "../arguments.js";
import { InvalidArgumentError } from "../errors.js";
import type { Unchecked } from "../json.js";
import type { ServiceOptions } from "../options.js";
import { hashTag } from "../plan/key-hash.js";
import type { Scope } from "../scope.js";
import { count, flag, list, optional, percentEncode, text } from "../wire.js";
import type {
  ChangedElement,
  GraphEdge,
  GraphNode,
  GraphOperation,
  GraphQuery,
  GraphResults,
  NewEdge,
  NewNode,
} from "./types.js";

/** Random bytes in a generated id. Among a billion ids, the chance of a collision is about one in two million. */
const ID_RANDOM_BYTES = 10;

/**
 * The graph store: nodes and directed edges, both with properties. A node is in the partition of its id, as a key is;
 * an edge is in the partition of its source node. A change takes effect once, even if it is retried.
 */
export class Graph {
  readonly #scope: Scope;

  /** @internal */
  constructor(scope: Scope) {
    this.#scope = scope;
  }

  /** Returns a handle whose calls have these options by default, such as another namespace. */
  with(defaults: ServiceOptions): Graph {
    return new Graph(this.#scope.with(defaults));
  }

  /** Executes up to 512 operations of one partition, all or none. Returns the changed elements. */
  async execute(operations: readonly GraphOperation[], options?: ServiceOptions): Promise<ChangedElement[]> {
    operations = checkedList(operations, "operations");
    if (operations[0] === undefined) return [];
    const id: unknown = Object.values(operations[0])[0]?.id;
    if (typeof id !== "string") {
      throw new InvalidArgumentError('the first operation has no id; write it as in { create_node: { id: "ann" } }');
    }
    const call = { kind: "write", path: "/v1/graph/operations", key: checkedKey(id) } as const;
    const reply = await this.#scope.with(options).post(call, { operations });
    return reply.json((body) => list(body.changed).map(changedOf));
  }

  /** Creates a node, by default with a random id. Fails with an `AlreadyExistsError` if the id is in use. */
  async createNode(node: NewNode = {}, options?: ServiceOptions): Promise<ChangedElement> {
    const [created] = await this.execute([{ create_node: { ...node, id: node.id ?? randomName() } }], options);
    return created!;
  }

  /** Creates an edge, by default with a random id. Fails with a `NotFoundError` if the source node doesn't exist. */
  async createEdge(edge: NewEdge, options?: ServiceOptions): Promise<ChangedElement> {
    const id = edge.id ?? `{${hashTag(checkedKey(edge.from))}}${randomName()}`;
    const [created] = await this.execute([{ create_edge: { ...edge, id } }], options);
    return created!;
  }

  /** Returns a node, or undefined if it doesn't exist. */
  node(id: string, options?: ServiceOptions): Promise<GraphNode | undefined> {
    return this.#element("nodes", id, nodeOf, options);
  }

  /** Returns an edge, or undefined if it doesn't exist. */
  edge(id: string, options?: ServiceOptions): Promise<GraphEdge | undefined> {
    return this.#element("edges", id, edgeOf, options);
  }

  /** Executes a query, such as `{ find: { walk: { start: ["ann"], depth: 2 } } }`. */
  async query(query: GraphQuery, options?: ServiceOptions): Promise<GraphResults> {
    const reply = await this.#scope.with(options).post({ kind: "read", path: "/v1/graph/query" }, query);
    return reply.json((body) => ({
      nodes: list(body.nodes).map(nodeOf),
      edges: list(body.edges).map(edgeOf),
      dangling: list(body.dangling).map(text),
      groups: list(body.groups),
      complete: flag(body.complete),
      nextCursor: optional(body.next_cursor, text),
      limitsReached: list(body.limits_reached),
      missingPartitions: list(body.missing_partitions).map(count),
    }));
  }

  async #element<T>(route: string, id: string, decode: (body: Unchecked) => T, options: ServiceOptions | undefined) {
    const key = checkedKey(id);
    const path = `/v1/graph/${route}/${percentEncode(key)}`;
    const reply = await this.#scope.with(options).run({ kind: "read", method: "GET", path, key });
    return reply.isMissing ? undefined : reply.json(decode);
  }
}

function randomName(): string {
  return randomBytes(ID_RANDOM_BYTES).toString("hex");
}

function changedOf(fields: Unchecked): ChangedElement {
  return { id: text(fields.id), cid: text(fields.cid) };
}

function nodeOf(fields: Unchecked): GraphNode {
  return { ...changedOf(fields), properties: { ...fields.properties }, depth: optional(fields.depth, count) };
}

function edgeOf(fields: Unchecked): GraphEdge {
  const ends = { label: text(fields.label), from: text(fields.from), to: text(fields.to) };
  return { ...changedOf(fields), ...ends, properties: { ...fields.properties } };
}
