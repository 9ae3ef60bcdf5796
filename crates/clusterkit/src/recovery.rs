//! Starts a new cluster from the data directory of one node, after a majority of the old cluster was lost
//! permanently.
//!
//! A cluster without a majority of its voters makes no decisions, so that two halves of it never diverge. If
//! the majority will never return, an operator can let one surviving node continue alone. [`Recovery::open`]
//! shows the data of that node and changes nothing. [`Recovery::start_new_cluster`] gives the data directory
//! a new cluster id. Nodes of the old cluster are refused from then on; they can join as new nodes with empty
//! data directories.
//!
//! Recover only one survivor. Of those that hold replicas, prefer the newest topology, and then the most complete
//! partitions. Stop all other nodes of the old cluster first. If a majority of them is still running, you end up with two
//! clusters that have the same data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clusterkit_core::access::Access;
pub use clusterkit_core::control::RecoveredData;
use clusterkit_core::control::{ControlState, Rejected};
use clusterkit_core::forming::Candidate;
use clusterkit_core::id::{ClusterId, NodeId, PartitionId, StoreId};
use clusterkit_core::topology::Topology;
use clusterkit_storage::disk::{Disk, RealDisk};

use crate::coordinator::raft::RaftFiles;
use crate::error::{DataDirError, START_EMPTY};
use crate::node::{ACCESS_FILE, DataDir, KnownMembers, MEMBERS_FILE, Membership, notes, random_u64};

/// The data directory of a stopped node, prepared to become a new cluster.
#[derive(Debug)]
pub struct Recovery {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    data_dir: DataDir,
    files: RaftFiles,
    state: ControlState,
    kept: BTreeMap<PartitionId, RecoveredData>,
}

impl Recovery {
    /// Reads the data directory `dir` and locks it.
    ///
    /// # Errors
    ///
    /// The data directory is in use, damaged, or belongs to a node that never was a member of a cluster.
    /// Nothing changed.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, RecoveryError> {
        Self::open_on(Arc::new(RealDisk::default()), dir.as_ref())
    }

    /// Like [`open`](Self::open), but on another disk, for tests.
    pub fn open_on(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, RecoveryError> {
        let mut data_dir = DataDir::open_existing(Arc::clone(&disk), dir)?;
        if data_dir.identity().membership.is_none() {
            return Err(DataDirError::NoMember { dir: dir.to_owned() }.into());
        }
        let files = data_dir.open_raft()?;
        let cluster = ClusterId(random_u64().map_err(|_| RecoveryError::Random)?);
        let (mut state, kept) = files.state().recover(&data_dir.identity().node, cluster)?;
        // The node may have stored a committed revocation in this file before its own log was durable.
        if let Ok(Some(access)) = notes::read::<Arc<Access>>(&*disk, dir, ACCESS_FILE)
            && access.version > state.access.version
        {
            state.access = access;
        }
        Ok(Self { disk, dir: dir.to_owned(), data_dir, files, state, kept })
    }

    /// Returns the id of the surviving node.
    #[must_use]
    pub fn node(&self) -> &NodeId {
        &self.data_dir.identity().node
    }

    /// Returns the id of the data directory.
    #[must_use]
    pub fn store(&self) -> StoreId {
        self.data_dir.identity().store
    }

    /// Returns the last topology of the old cluster that the node knew.
    #[must_use]
    pub fn topology(&self) -> &Topology {
        &self.files.state().topology
    }

    /// Returns the known state of the node's replica of each partition. It cannot know about writes that
    /// other nodes committed without it.
    #[must_use]
    pub fn partitions(&self) -> &BTreeMap<PartitionId, RecoveredData> {
        &self.kept
    }

    /// Makes the node the only member of a new cluster, which starts with the node's data. Returns the id of
    /// the new cluster.
    ///
    /// # Errors
    ///
    /// The disk returned an error. Open the data directory again and repeat the call, which completes the
    /// change.
    pub fn start_new_cluster(mut self) -> Result<ClusterId, RecoveryError> {
        let Some(cluster) = self.state.topology.cluster.clone() else {
            return Err(Rejected::NotFormed.into());
        };
        let id = self.node();
        let Some(node) = self.state.topology.node(id).cloned() else {
            return Err(Rejected::UnknownNode { node: id.clone() }.into());
        };
        self.files.reset_to_one_voter(self.state, &node)?;
        // The node does not search for members of the old cluster, and none of them can dissolve the new
        // cluster as one that was formed by mistake.
        let known = KnownMembers { formed_at: Some(0), ..KnownMembers::default() };
        notes::write(&*self.disk, self.dir.join(MEMBERS_FILE), &known)?;
        // Must be the last step: until here the node belongs to the old cluster, and the recovery can be
        // repeated.
        self.data_dir.set_membership(Membership {
            cluster: cluster.id,
            cluster_name: cluster.name.clone(),
            log_written: true,
            // A single founder: no other node can replace damaged data.
            founders: vec![Candidate { node: node.id, store: node.store, node_addr: node.node_addr }],
        })?;
        Ok(cluster.id)
    }
}

/// Formats `error`, and replaces advice that only applies to the start of a node.
fn with_recovery_advice(error: &DataDirError) -> String {
    let text = error.to_string().replace(START_EMPTY, "recover from another node, and keep this directory");
    text.replace(" or choose another --data-dir", "")
}

/// A node cannot continue as a new cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The data directory cannot be used.
    #[error("{}", with_recovery_advice(.0))]
    DataDir(#[from] DataDirError),
    /// The node was not a member in the last topology that it knew.
    #[error("the data directory does not describe a cluster with this node; recover from another node")]
    State(#[from] Rejected),
    /// The operating system returned no random bytes for the id of the new cluster.
    #[error("no random bytes for the id of the new cluster; check that getrandom is allowed")]
    Random,
}
