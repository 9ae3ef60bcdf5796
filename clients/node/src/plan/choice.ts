/** The addresses of the nodes that can serve a request. */
export interface Candidates {
  /** The leader, if the request needs the leader and it is known. */
  leader: string | undefined;
  replicas: readonly string[];
  /** All nodes and seeds; never empty. */
  all: readonly string[];
}

export interface Choice {
  address: string;
  isLeader: boolean;
}

/**
 * Chooses the leader, else a replica, else any node, with the first condition that any node meets. Otherwise
 * the network or the whole cluster is probably the cause, and any node may respond.
 */
export function choose(candidates: Candidates, conditions: ((address: string) => boolean)[], random: number): Choice {
  const { leader, replicas, all } = candidates;
  for (const isUsable of conditions) {
    if (leader !== undefined && isUsable(leader)) return { address: leader, isLeader: true };
    const usable = pick(replicas.filter(isUsable), random) ?? pick(all.filter(isUsable), random);
    if (usable !== undefined) return { address: usable, isLeader: false };
  }
  return { address: leader ?? pick(replicas, random) ?? pick(all, random)!, isLeader: leader !== undefined };
}

function pick(addresses: readonly string[], random: number): string | undefined {
  return addresses[Math.floor(random * addresses.length)];
}
