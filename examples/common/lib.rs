//! Code shared by the examples: an in-memory store, and the replication that keeps its replicas consistent
//! while ClusterKit moves them.
//!
//! ClusterKit decides which nodes hold each partition and which node leads it. Everything else is in these
//! modules:
//!
//! | module | contents | read it to see |
//! | --- | --- | --- |
//! | [`store`] | versioned values by partition, in memory | how a store refuses writes of a deposed leader |
//! | [`copies`] | the partition hooks | how a replica is copied, activated and released |
//! | [`leader`] | writes under a lease | how a write is replicated before it is acknowledged |
//! | [`quorum`] | quorum sizes if clients write all replicas | why quorums overlap while replicas move |
//! | [`replica`] | the requests between the nodes | how a node writes and reads a single replica |
//! | [`serve`] | one node: ClusterKit, the store and an HTTP port | how a request is routed, redirected and forwarded |
//! | [`view`] | the topology as clients get it over HTTP | how to route without embedding ClusterKit |
//! | [`http`] | HTTP clients, with and without retries | how a client gets through a planned change |
//! | [`process`] | nodes as child processes | - |
//! | [`sessions`] | the test of the session caches in Rust and Python | - |
//! | [`demo`] | the command line of the examples | - |
//!
//! The store is in memory only, so a killed node loses all its data. It must not come back as the replica
//! it was before. Therefore every start uses a new data directory: its replicas are new ones, and are
//! copied before they become part of the in-sync set.

pub mod copies;
pub mod demo;
pub mod http;
pub mod leader;
pub mod limits;
pub mod process;
pub mod quorum;
pub mod replica;
pub mod serve;
pub mod sessions;
pub mod store;
pub mod view;
