// The fields of responses that the page uses. docs/openapi-server.json describes them.

export interface Status {
  node: string;
  cluster: { id: string; name: string } | null;
  version: number;
  health: { state: string; sentence: string; reasons: { code: string }[] };
  control_plane: { controller: string | null; voters: string[] };
  partitions: { total: number; under_replicated: number; below_min_in_sync: number; leaderless: number };
  moves: number;
  nodes: NodeStatus[];
}

export interface NodeStatus {
  id: string;
  status: string;
  public_addr: string;
  zone: string | null;
  is_controller: boolean;
  raft: string;
  replicas: number;
  leaders: number;
  waits_for: string | null;
  software: string;
}

export interface Topology {
  cluster: { id: string } | null;
  version: number;
  replication_factor: number | null;
  hash_config: { algorithm: string } | null;
  partitions: Partition[];
}

export interface Partition {
  id: number;
  version: number;
  epoch: number;
  leader: string | null;
  replicas: { node: string }[];
  in_sync: string[];
  min_in_sync: number;
  transfer: string | null;
  movement: { source: string | null; target: string; awaits: { node: string; stage: string } | null } | null;
  health: string;
}

export interface ClusterEvent {
  id: string;
  kind: string;
  at: string;
  node?: string;
  partition?: number;
  leader?: string;
  origin?: string;
  previous?: string;
  in_sync?: string[];
  source?: string;
  target?: string;
  arrived?: boolean;
  stage?: string;
}

export interface Second {
  at: number;
  reads: number;
  writes: number;
  errors: number;
  write_p50_us: number | null;
  write_p99_us: number | null;
}

export interface Activity {
  seconds: Second[];
  nodes: { node: string; latest: Second }[];
}

export interface Page<T> {
  items: T[];
  next_cursor?: string | null;
}
