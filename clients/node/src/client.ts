import { readFileSync } from "node:fs";
import { InvalidArgumentError } from "./errors.js";
import { Graph } from "./graph/graph.js";
import { Kv } from "./kv/kv.js";
import { Cluster } from "./net/cluster.js";
import type { CallOptions, ClientOptions } from "./options.js";
import { Queue } from "./queue/queue.js";
import { Scope } from "./scope.js";
import type { Topology } from "./topology.js";

const URL_DEFAULT = "http://127.0.0.1:8080";

/**
 * A client of one cluster. Create one per process: its calls share connections, sessions and the topology. An idle
 * client doesn't keep the process alive; running calls, watches and workers do.
 */
export class Client implements AsyncDisposable {
  /** The key-value store. */
  readonly kv: Kv;
  /** The graph store. */
  readonly graph: Graph;
  readonly #scope: Scope;

  /** Creates a client that connects at its first call. Use {@link Client.connect} to find mistakes at once. */
  constructor(options: ClientOptions = {}) {
    const { namespace, read, ack } = options;
    const cluster = new Cluster(options.seeds === undefined ? withEnvironment(options) : options);
    this.#scope = new Scope(cluster, { namespace, read, ack });
    this.kv = new Kv(this.#scope);
    this.graph = new Graph(this.#scope);
  }

  /** Creates a client, and asks the seeds in turn for the topology until the deadline. `signal` only cancels this. */
  static async connect(options: ClientOptions & CallOptions = {}): Promise<Client> {
    const client = new Client(options);
    try {
      await client.topology(options);
      return client;
    } catch (error) {
      await client.close();
      throw error;
    }
  }

  /** Returns a work queue. The name has 1 to 128 letters, digits, `.`, `_`, `-` and `:`. Sends no request. */
  queue(name: string): Queue {
    return new Queue(this.#scope, name);
  }

  /** Returns the topology that the client follows in the background. Sends a request only to connect. */
  topology(options: CallOptions = {}): Promise<Topology> {
    return this.#scope.cluster.topology(options);
  }

  /** Replaces the token for all further requests. Use a token of the same user, because sessions belong to users. */
  setToken(token: string): void {
    this.#scope.cluster.transport.setToken(token);
  }

  /** Cancels running calls, ends watches and workers, and closes all connections. Stop workers first. */
  async close(): Promise<void> {
    this.#scope.cluster.close();
  }

  /** Closes the client at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

function withEnvironment(options: ClientOptions): ClientOptions {
  const { CK_URL, CK_TOKEN, CK_CA } = process.env;
  return {
    ...options,
    seeds: (CK_URL || URL_DEFAULT).split(","),
    token: options.token ?? (CK_TOKEN || undefined),
    ca: options.ca ?? (CK_CA ? readCa(CK_CA) : undefined),
  };
}

function readCa(path: string): Buffer {
  try {
    return readFileSync(path);
  } catch (cause) {
    throw new InvalidArgumentError("could not read the CA; set CK_CA to the path of a PEM file", { cause });
  }
}
