//! Identity of a node: the contents of its data directory, and the lock that keeps a second process out.
//!
//! # Detecting lost files
//!
//! A node that votes twice in a term, or forgets what it has acknowledged, can split the control plane. So
//! lost files must be detected, but an ordinary crash must not look like a loss. The identity and the
//! control plane's files in `raft/` therefore refer to each other. They are created in four steps, each of
//! which is durable before the next one begins:
//!
//! 1. write the identity, with a new random store id for this directory;
//! 2. write the identity, with the cluster that the node belongs to;
//! 3. create the log in `raft/log`, which contains the same store id, and later all votes and entries.
//!    Also write an empty list of replicas. Nothing has been promised to other nodes yet;
//! 4. write the identity, with the note that step 3 is complete. Only now the Raft group opens, votes and
//!    acknowledges.
//!
//! A crash after step 1 or 2 leaves no `raft/`. A crash during step 3 leaves incomplete files that have
//! promised nothing; the next start completes them. A crash after step 4 leaves all files. These states
//! can't be caused by a crash, so the node refuses to start and writes nothing:
//!
//! - `raft/` has files, but the identity is missing or names no cluster: `raft/` is created after step 2;
//! - step 4 is noted, but the log is missing: it was durable before;
//! - step 4 is noted, but the list of replicas is missing: without it, lost data would pass for empty replicas;
//! - the log names another store: somebody has copied one of the files.
//!
//! A vote can't be missing from a log that has later entries, because both are changes of the same log, and
//! a crash leaves a prefix of these changes.
//!
//! A file that can be read may have a directory entry that was never synced by the previous process. So
//! each start writes the identity again and syncs the directory entries in `raft/` before anything relies
//! on them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clusterkit_core::forming::{Candidate, Vote};
use clusterkit_core::id::{ClusterId, NodeId, PartitionId, ReplicaUid, StoreId};
use clusterkit_storage::disk::{Disk, DiskLock};
use serde::{Deserialize, Serialize};

use super::notes;
use crate::coordinator::raft::RaftFiles;
use crate::error::{DataDirError, DirResult};

const IDENTITY_FILE: &str = "identity";
/// File with the replicas for which the node may have data.
pub(super) const REPLICAS_FILE: &str = "replicas";
const LOCK_FILE: &str = "lock";
/// Directory of the control plane's log, vote and snapshot.
const RAFT_DIR: &str = "raft";

/// Contents of the identity file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// Id of the node that the directory was created for.
    pub(crate) node: NodeId,
    /// Random id, chosen when the directory was created.
    pub(crate) store: StoreId,
    /// Vote for forming a cluster.
    pub(crate) vote: Option<Vote>,
    /// Cluster that the node belongs to. `None` before it has formed or joined one.
    pub(crate) membership: Option<Membership>,
}

/// Membership of a node in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    pub(crate) cluster: ClusterId,
    pub(crate) cluster_name: String,
    /// True once the control plane's files have been created. If one is missing afterwards, it was lost,
    /// and the node must not vote again with the same store id.
    pub(crate) log_written: bool,
    /// Founders of the cluster and first voters, if this node is one of them. Empty otherwise.
    pub(crate) founders: Vec<Candidate>,
}

/// Open and locked data directory.
#[derive(Debug)]
pub(crate) struct DataDir {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    identity: Identity,
    lock: Arc<DiskLock>,
}

impl DataDir {
    /// Opens `dir` for `node`, or creates it with `store` as its store id.
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: &Path, node: &NodeId, store: StoreId) -> DirResult<Self> {
        disk.create_dir_all(dir).map_err(|source| DataDirError::Disk { dir: dir.to_owned(), source })?;
        let lock = disk.lock(&dir.join(LOCK_FILE)).map_err(|error| DataDirError::of_lock(dir, error))?;
        let known: Option<Identity> = notes::read(disk.as_ref(), dir, IDENTITY_FILE)?;
        let is_new = known.is_none();
        let identity =
            known.unwrap_or_else(|| Identity { node: node.clone(), store, vote: None, membership: None });
        if identity.node != *node {
            let (found, wanted) = (identity.node, node.clone());
            return Err(DataDirError::OtherNode { dir: dir.to_owned(), found, wanted });
        }
        let opened = Self { disk, dir: dir.to_owned(), identity, lock: Arc::new(lock) };
        opened.check_raft_belongs(is_new)?;
        opened.check_replicas_listed()?;
        // Also if nothing has changed, because the directory entry may not be durable yet.
        opened.save()?;
        Ok(opened)
    }

    /// Opens an existing directory, for the node that it was created for.
    pub(crate) fn open_existing(disk: Arc<dyn Disk>, dir: &Path) -> DirResult<Self> {
        let known: Option<Identity> = notes::read(disk.as_ref(), dir, IDENTITY_FILE)?;
        let known = known.ok_or_else(|| DataDirError::NoMember { dir: dir.to_owned() })?;
        Self::open(disk, dir, &known.node, known.store)
    }

    /// Returns the contents of the identity file.
    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Fails if the directory belongs to another cluster than `wanted`. Succeeds if it belongs to no
    /// cluster yet, or if `wanted` is `None`.
    pub(crate) fn check_cluster(&self, wanted: Option<ClusterId>) -> DirResult<()> {
        let found = self.identity.membership.as_ref().map(|membership| membership.cluster);
        match (found, wanted) {
            (Some(found), Some(wanted)) if found != wanted => {
                Err(DataDirError::OtherCluster { dir: self.dir.clone(), found, wanted })
            }
            _ => Ok(()),
        }
    }

    /// Returns the lock of the directory. Every task that writes to the directory must hold the lock while
    /// it does: a write that hangs may complete after the node has stopped, and must not interfere with the
    /// writes of the next run.
    pub(crate) fn lock(&self) -> Arc<DiskLock> {
        Arc::clone(&self.lock)
    }

    /// Opens the control plane's files, and creates them at the first start as a member. When the function
    /// returns, a later loss of the files will be detected, so the Raft group may answer other nodes.
    pub(crate) fn open_raft(&mut self) -> DirResult<RaftFiles> {
        let (disk, dir, store) = (Arc::clone(&self.disk), self.raft_dir(), self.identity.store);
        match &mut self.identity.membership {
            Some(membership) if !membership.log_written => {
                let files = RaftFiles::open(disk, &dir, store, true)?;
                notes::write(
                    &*self.disk,
                    self.dir.join(REPLICAS_FILE),
                    &Vec::<(PartitionId, ReplicaUid)>::new(),
                )?;
                membership.log_written = true;
                self.save()?;
                Ok(files)
            }
            Some(membership) => {
                let files = RaftFiles::open(disk, &dir, store, false)?;
                files.check_cluster(membership.cluster)?;
                Ok(files)
            }
            None => RaftFiles::open(disk, &dir, store, false),
        }
    }

    /// Stores a vote durably. The vote may be sent to other nodes when the function returns.
    pub(crate) fn set_vote(&mut self, vote: Vote) -> DirResult<()> {
        self.identity.vote = Some(vote);
        self.save()
    }

    /// Stores the cluster that this node belongs to.
    pub(crate) fn set_membership(&mut self, membership: Membership) -> DirResult<()> {
        self.identity.membership = Some(membership);
        self.save()
    }

    /// Fails if a node without a cluster has Raft files. Such a node has lost its identity, and must not
    /// get a new one.
    fn check_raft_belongs(&self, is_new: bool) -> DirResult<()> {
        let (file, dir) = (self.dir.join(IDENTITY_FILE), self.raft_dir());
        if self.identity.membership.is_some() || !RaftFiles::exist(self.disk.as_ref(), &dir)? {
            return Ok(());
        }
        Err(DataDirError::of_lost(file, dir, !is_new))
    }

    /// Fails if a member has lost its list of replicas.
    fn check_replicas_listed(&self) -> DirResult<()> {
        let file = self.dir.join(REPLICAS_FILE);
        let is_expected = self.identity.membership.as_ref().is_some_and(|membership| membership.log_written);
        let exists =
            self.disk.exists(&file).map_err(|source| DataDirError::Disk { dir: self.dir.clone(), source })?;
        if is_expected && !exists {
            return Err(DataDirError::ReplicaListMissing { file });
        }
        Ok(())
    }

    fn raft_dir(&self) -> PathBuf {
        self.dir.join(RAFT_DIR)
    }

    fn save(&self) -> DirResult<()> {
        notes::write(self.disk.as_ref(), self.dir.join(IDENTITY_FILE), &self.identity)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::error::Error;

    use clusterkit_sim_disk::SimDisk;
    use clusterkit_storage::checked::write_checked;
    use clusterkit_storage::disk::Operation;
    use clusterkit_wire::versioned;

    use super::super::notes::RECORD_VERSION;
    use super::*;

    const DIR: &str = "/data";

    fn open(disk: &SimDisk) -> Result<DataDir, DataDirError> {
        let node = NodeId::new("node-1").unwrap();
        DataDir::open(Arc::new(disk.clone()), Path::new(DIR), &node, StoreId(7))
    }

    fn check_refused(disk: &SimDisk, text: &str) {
        let error = open(disk).unwrap_err();
        assert_eq!(error.to_string(), text);
        let has_source = error.source().is_some();
        assert_eq!(
            has_source,
            !matches!(error, DataDirError::InUse { .. } | DataDirError::NewerRelease { .. })
        );
    }

    fn write_identity(disk: &SimDisk, record: &[u8]) {
        write_checked(disk, &Path::new(DIR).join(IDENTITY_FILE), record).unwrap();
    }

    #[test]
    fn damaged_identity_read_error_and_newer_version_are_distinguished() {
        let disk = SimDisk::new();
        drop(open(&disk).unwrap());
        let file = Path::new(DIR).join(IDENTITY_FILE);

        disk.fail(Operation::Read, 0);
        check_refused(
            &disk,
            "cannot use the data directory /data: cannot read /data/identity: simulated input/output \
             error; check the disk, then restart; if the error remains, see \"An unreadable file\" in \
             docs/operations.md",
        );
        drop(open(&disk).expect("the disk works again and the file is intact"));

        disk.flip_bit(&file, 30, 0).unwrap();
        check_refused(
            &disk,
            "/data/identity is damaged: its checksum does not match; start with an empty --data-dir, with --seeds and, in a secure cluster, a valid join token: the \
             node then copies its data from other nodes, if they have it; keep the old directory",
        );

        write_identity(&disk, &versioned::encode(RECORD_VERSION + 1, "record of a newer version"));
        check_refused(
            &disk,
            "/data/identity was written by a newer release, in version 2 of its format; start that release",
        );

        write_identity(&disk, &[RECORD_VERSION]);
        let error = open(&disk).unwrap_err();
        assert_matches!(error, DataDirError::Unreadable { .. }, "{error}");
        assert!(error.to_string().starts_with("/data/identity cannot be read: the record is malformed"));
    }

    /// Simulates a first start, up to the point where the Raft group may open.
    fn begin(disk: &SimDisk) -> Result<(), DataDirError> {
        let mut dir = open(disk)?;
        if dir.identity().membership.is_none() {
            dir.set_membership(Membership {
                cluster: ClusterId(1),
                cluster_name: "test".to_owned(),
                log_written: false,
                founders: Vec::new(),
            })?;
        }
        dir.open_raft().map(drop)
    }

    /// Stops a first start after every possible write, and the second start after every possible write,
    /// too.
    #[test]
    fn first_start_is_completed_after_two_crashes_at_any_write() {
        for count in 0.. {
            let disk = SimDisk::new();
            disk.stop_after(count);
            let is_done = begin(&disk).is_ok();
            disk.kill();
            for count_again in 0.. {
                let disk = disk.fork();
                disk.stop_after(count_again);
                let is_done_again = begin(&disk).is_ok();
                if count_again % 2 == 0 {
                    disk.crash_clean();
                } else {
                    disk.crash(count);
                }
                begin(&disk).unwrap_or_else(|error| panic!("write {count}, then {count_again}: {error}"));
                if is_done_again {
                    break;
                }
            }
            if is_done {
                break;
            }
        }
    }

    #[test]
    fn held_lock_and_failed_lock_are_distinguished() {
        let disk = SimDisk::new();
        let first = open(&disk).unwrap();
        check_refused(
            &disk,
            "the data directory /data is in use by another process; stop it or choose another --data-dir",
        );
        drop(first);
        disk.fail(Operation::Lock, 0);
        check_refused(
            &disk,
            "cannot use the data directory /data: cannot lock /data/lock: simulated input/output error; \
             check the path, its permissions, the disk and its free space",
        );
    }
}
