import type { Bytes } from "./arguments.js";
import { Client } from "./client.js";
import type { SetOptions } from "./kv/kv.js";
import type { ClientOptions, ReadOptions } from "./options.js";

/** Options of a {@link PartitionedClient}. */
export interface PartitionedClientOptions extends Omit<ClientOptions, "seeds"> {
  /** The nodes to ask for the topology. Only the addresses are used; the ids come from the cluster. */
  initialNodes: readonly { nodeId?: string; address: string }[];
}

/** A {@link Client} that takes a list of nodes, and has shortcuts for text values. It connects at its first call. */
export class PartitionedClient extends Client {
  constructor({ initialNodes, ...options }: PartitionedClientOptions) {
    super({ ...options, seeds: initialNodes.map((node) => node.address) });
  }

  /** Sets the value of a key, and returns the new version. The same as `kv.set`. */
  set(key: Bytes, value: Bytes, options?: SetOptions): Promise<bigint> {
    return this.kv.set(key, value, options);
  }

  /** Returns the value of a key as UTF-8 text, or undefined if the key doesn't exist. `kv.get` returns bytes. */
  async get(key: Bytes, options?: ReadOptions): Promise<string | undefined> {
    return (await this.kv.get(key, options))?.value.toString();
  }
}
