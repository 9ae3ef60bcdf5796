//! Errors of starting a node and of changing its cluster.

use std::borrow::Cow;
use std::error::Error;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clusterkit_core::control::{InvalidState, Rejected};
use clusterkit_core::forming::{SearchProblem, Unreachable};
use clusterkit_core::id::{ClusterId, InvalidNodeId, NodeId, StoreId};
use clusterkit_core::text::ErrorChain;
use clusterkit_storage::checked::{ReadFileError, WriteFileError};
use clusterkit_storage::disk::{DiskError, LockError, Operation};
use clusterkit_storage::shared_log::{self, OpenError, ReadError};
use clusterkit_wire::versioned::DecodeError;

pub use crate::node::message::JoinRefusal;

/// The node could not join its cluster, or could not remain a member. The node has stopped.
/// [`Builder::start`](crate::Builder::start) documents what remains on disk.
///
/// The message is a complete line that already includes the causes. Don't print
/// [`source`](std::error::Error::source) after it: the source is meant for programs.
/// `Debug` prints the same message, because that is what users see if `main` returns the error.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A certificate cannot be read, created or used. Start the node again once the cause is fixed.
    #[error("{source}")]
    Certificate {
        /// The failure.
        source: Arc<dyn Error + Send + Sync>,
    },
    /// The control plane of this node cannot start, or has failed. Acknowledged changes are on disk. Start
    /// the node again once the cause is fixed; check the disk first if it failed.
    #[error("the control plane of this node failed: {source}")]
    ControlPlane {
        /// The failure.
        source: Arc<ControlPlaneError>,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] Arc<DataDirError>),
    /// No seed has accepted the join token. Start the node again with a new token or other seeds.
    #[error("cannot join with the token: {reason}")]
    JoinToken {
        /// The response of each seed.
        reason: String,
    },
    /// The node was drained and has left its cluster. If it is started again with the same data directory, it
    /// stays idle until its drain is cancelled with
    /// [`Admin::cancel_drain`](crate::Admin::cancel_drain).
    #[error(
        "this node was drained and has left the cluster; to bring it back, cancel the drain (clusterkit node rejoin THIS_NODE) and start it again"
    )]
    Left,
    /// The node cannot listen on its node address. The data directory has been created. Start the node again
    /// once the address is free.
    #[error(
        "cannot listen for other nodes on {addr}: {source}; choose another address with `Builder::listen` or --listen"
    )]
    Listen {
        /// The address.
        addr: String,
        /// The error of the operating system.
        source: Arc<io::Error>,
    },
    /// No cluster was found or formed in time. The node can be started again; a vote that it has cast remains
    /// valid.
    #[error("found no cluster within {seconds} s: {}", in_one_line(problems))]
    NoCluster {
        /// How long the node searched, in seconds.
        seconds: u64,
        /// The last known obstacles. Empty if the node was only waiting for more nodes.
        problems: Vec<FormingProblem>,
    },
    /// The data directory belongs to another cluster than the seeds. Start the node with other seeds or
    /// another data directory.
    #[error(
        "the data directory belongs to cluster {ours}, but {addr} belongs to cluster {theirs} ({name:?}); correct the seeds or use another data directory"
    )]
    OtherCluster {
        /// The cluster in the data directory.
        ours: ClusterId,
        /// The cluster of the seed.
        theirs: ClusterId,
        /// The name of the seed's cluster.
        name: String,
        /// The address of the seed.
        addr: String,
    },
    /// The function passed to [`Builder::open_storage`](crate::Builder::open_storage) could not open the
    /// program's storage. The source says whether a restart can help.
    #[error("cannot open the storage in the data directory: {}", ErrorChain(&**source))]
    OpenStorage {
        /// The error that the function returned.
        source: Arc<dyn Error + Send + Sync>,
    },
    /// A task of the node panicked, which is a bug in ClusterKit. The node can be started again.
    #[error("a task of this node panicked; restart the node, and report the panic message as a bug")]
    Panicked,
    /// The operating system returned no random bytes, which are needed to create ids. The node can be started
    /// again.
    #[error("the operating system returned no random bytes: {source}; check that getrandom is allowed")]
    Randomness {
        /// The error of the operating system.
        source: Arc<io::Error>,
    },
    /// [`Recovery::start_new_cluster`](crate::recovery::Recovery::start_new_cluster) was interrupted. Repeat it.
    #[error("the recovery of this data directory was interrupted; repeat `clusterkit recover`")]
    RecoveryInterrupted,
    /// The cluster rejected this node. The reason says which setting to change before starting the node
    /// again.
    #[error("cannot join the cluster: {0}")]
    Refused(JoinRefusal),
    /// The node was removed from the cluster. If it is started again, it joins as a new member.
    #[error("this node was removed from the cluster; start it again to join as a new member")]
    Removed,
    /// Another process registered with the same node id. Only one of them can run: stop the other process
    /// before starting this node again.
    #[error(
        "another process registered with this node id; only one of them can run, so stop the other one first"
    )]
    Replaced,
    /// This node belongs to an older cluster with the same name, but lost its data directory and then formed
    /// a new cluster. The node stops, so that clients don't write to two clusters. Its data remains on disk.
    /// The node refuses to start again as long as the older cluster lists it as a member.
    #[error(
        "this node belongs to the older cluster {theirs}, according to {node} at {addr}, but lost its data and formed the new cluster {ours}; to rejoin the older cluster, start it with an empty --data-dir; to keep {ours} instead, first remove this node from {theirs} (clusterkit node remove THIS_NODE --force --yes --url MEMBER_OF_OLDER_CLUSTER)"
    )]
    Superseded {
        /// The cluster in the data directory.
        ours: ClusterId,
        /// The older cluster.
        theirs: ClusterId,
        /// A member of the older cluster.
        node: NodeId,
        /// The address of that member.
        addr: String,
    },
    /// A setting is invalid. Nothing was changed. Correct the setting before starting the node again.
    #[error(transparent)]
    Settings(#[from] Arc<InvalidSettings>),
    /// The node was stopped before it was ready. It can be started again.
    #[error("the node was stopped before it was ready; start it again")]
    Stopped,
    /// The storage of the partitions failed, and the program or `clusterkit-data` reported this with
    /// [`Protocol::fail`](crate::Protocol::fail). The source says whether a restart can help.
    #[error("the node has stopped because its storage failed: {:#}", ErrorChain(&**source))]
    Storage {
        /// The reported failure.
        source: Arc<dyn Error + Send + Sync>,
    },
}

impl fmt::Debug for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<InvalidSettings> for StartError {
    fn from(error: InvalidSettings) -> Self {
        Self::Settings(Arc::new(error))
    }
}

impl From<crate::security::CertificateError> for StartError {
    fn from(error: crate::security::CertificateError) -> Self {
        Self::Certificate { source: Arc::new(error) }
    }
}

impl From<DataDirError> for StartError {
    fn from(error: DataDirError) -> Self {
        Self::DataDir(Arc::new(error))
    }
}

impl From<ControlPlaneError> for StartError {
    fn from(error: ControlPlaneError) -> Self {
        Self::ControlPlane { source: Arc::new(error) }
    }
}

/// An obstacle to finding or forming the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FormingProblem {
    /// The discovered nodes don't fit together, or there are too few of them.
    #[error(transparent)]
    Candidates(#[from] SearchProblem),
    /// An address sent no usable response.
    #[error("{addr}: {}", unreachable_text(reason))]
    Unreachable {
        /// The address: a seed, or an address that another node advertises.
        addr: String,
        /// Why the address sent no usable response.
        reason: Unreachable,
    },
}

fn unreachable_text(reason: &Unreachable) -> Cow<'static, str> {
    match reason {
        Unreachable::ConnectFailed { reason } => format!("could not connect: {reason}").into(),
        Unreachable::Refused => "nothing listens there".into(),
        Unreachable::Declined { reason } => format!("the handshake failed: {reason}").into(),
        Unreachable::TimedOut => "no response".into(),
        Unreachable::NotClusterKit => "not a ClusterKit node".into(),
        Unreachable::OtherCluster { name } => format!("the node belongs to another cluster, {name:?}").into(),
    }
}

fn in_one_line(problems: &[FormingProblem]) -> String {
    const ADVICE: &str = "start the other nodes, or check the seeds and the network";
    if problems.is_empty() {
        return format!("waiting for more nodes; {ADVICE}");
    }
    let is_distinct = |problem: &&FormingProblem| {
        let FormingProblem::Unreachable { addr, reason } = (*problem).clone() else { return true };
        let same = match reason {
            Unreachable::Declined { reason } => SearchProblem::Declined { addr, reason },
            Unreachable::NotClusterKit => SearchProblem::NotClusterKit { addr },
            Unreachable::OtherCluster { name } => SearchProblem::ClusterNameDiffers { addr, theirs: name },
            Unreachable::ConnectFailed { .. } | Unreachable::Refused | Unreachable::TimedOut => return true,
        };
        !problems.contains(&same.into())
    };
    let line = problems.iter().filter(is_distinct).map(ToString::to_string).collect::<Vec<_>>().join("; ");
    // A problem of the search has its own advice. An address that responds wrongly always causes such a problem.
    let has_advice = problems.iter().any(|problem| matches!(problem, FormingProblem::Candidates(_)));
    if has_advice { line } else { format!("{line}; {ADVICE}") }
}

/// The control plane of a node cannot start, or has failed. It writes nothing more; acknowledged changes are
/// on disk. As with [`StartError`], the message includes the causes.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ControlPlaneError {
    /// The control plane ended unexpectedly.
    #[error("the Raft group ended unexpectedly; see the log and restart the node")]
    Ended,
    /// The Raft group failed or panicked.
    #[error(
        "the Raft group stopped: {source}; if other nodes run a newer release, upgrade this node; otherwise restart it, and report a bug"
    )]
    Group {
        /// The failure.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The files of the control plane can no longer be read or written.
    #[error(
        "{}; check the disk, its free space and the data directory before you restart the node",
        ErrorChain(source)
    )]
    Log {
        /// The first failure; nothing was written after it.
        source: Arc<io::Error>,
    },
    /// The operating system could not create a thread for the control-plane log.
    #[error("cannot create a thread for the control-plane log: {source}; check the limit of threads")]
    Thread {
        /// The error of the operating system.
        source: io::Error,
    },
}

/// A setting is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidSettings {
    /// An address is not `host:port`.
    #[error("{what} is invalid: {addr:?}; use host:port, such as 10.0.0.1:7000")]
    Address {
        /// Name of the setting.
        what: &'static str,
        /// The given value.
        addr: String,
    },
    /// An entry of [`allowed_hosts`](crate::Builder::allowed_hosts) is a URL or a list.
    #[error(
        "invalid allowed host {0:?}; use one name for each entry, such as kv.example.com, without a scheme or a path"
    )]
    AllowedHost(String),
    /// The cluster name is empty, too long, or has control characters.
    #[error("invalid cluster name; use 1 to 64 bytes without control characters")]
    ClusterName,
    /// The timeouts of the failure detector are inconsistent.
    #[error("inconsistent timeouts of the failure detector: {0}")]
    Detector(clusterkit_core::member::InvalidConfig),
    /// The deadlines or limits of the hooks are invalid.
    #[error("invalid hook settings: {0}")]
    Hooks(clusterkit_core::handoff::InvalidConfig),
    /// [`expect`](crate::Builder::expect) is greater than 1, but there are no seeds.
    #[error("several nodes are expected, but no seeds are set; give the address of at least one other node")]
    ExpectWithoutSeeds,
    /// The node id is invalid.
    #[error("invalid node id {name:?}: {source}")]
    NodeId {
        /// The given id.
        name: String,
        /// Reason why the id is invalid.
        source: InvalidNodeId,
    },
    /// A number is out of range.
    #[error("invalid {field} {value}; use 1 to {max}")]
    OutOfRange {
        /// Name of the setting.
        field: &'static str,
        /// The given value.
        value: u32,
        /// Largest value that the setting allows.
        max: u32,
    },
    /// The partition handler, the message handler or [`open_storage`](crate::Builder::open_storage) was set
    /// twice. The first of the two would never be called.
    #[error(
        "{what} is set twice; set it once, or not at all if the node runs clusterkit-data, which sets its own"
    )]
    SetTwice {
        /// Name of the setting.
        what: &'static str,
    },
    /// A text is longer than 256 bytes or contains control characters.
    #[error("{text:?} is longer than 256 bytes or contains control characters; use short, printable text")]
    Text {
        /// The first characters of the text.
        text: String,
    },
    /// The node has more than 64 metadata entries.
    #[error("too many metadata entries ({entries}); use at most 64")]
    TooMuchMetadata {
        /// The number of entries.
        entries: usize,
    },
}

/// The data directory cannot be used.
///
/// The existing contents are kept. The directory and its lock file are created if they don't exist. A
/// control-plane log that could be opened was repaired as after any crash, even if another file then turned
/// out to be unusable: an incomplete last record is cut off, and leftover files are removed.
/// [`Disk`](Self::Disk) and [`Write`](Self::Write) document what else may have changed.
///
/// As with [`StartError`], the message is a complete line that includes the causes.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// A file is damaged. A restart does not help. Keep a copy of the file for analysis.
    #[error("{}; {START_EMPTY}", ErrorChain(source))]
    Damaged {
        /// The damaged file.
        file: PathBuf,
        /// Error from reading the file.
        source: ReadFileError,
    },
    /// The disk returned an error. A failed read changed nothing. If creating, syncing or repairing a file
    /// failed, that may be partly done, and the next start completes it. Start the node again once the cause
    /// is fixed.
    #[error(
        "cannot use the data directory {}: {}; {}",
        dir.display(), ErrorChain(source),
        if source.operation == Operation::Read {
            "check the disk, then restart; if the error remains, see \"An unreadable file\" in docs/operations.md"
        } else {
            "check the path, its permissions, the disk and its free space"
        }
    )]
    Disk {
        /// The data directory.
        dir: PathBuf,
        /// The error of the disk, with the file.
        source: DiskError,
    },
    /// A file is missing that belongs to the control-plane log. The node can only start again if exactly this
    /// file is restored.
    #[error("{} is gone, and the control-plane log in {} cannot be used without it; {START_EMPTY}", file.display(), dir.display())]
    FileMissing {
        /// The missing file.
        file: PathBuf,
        /// The directory of the control-plane log.
        dir: PathBuf,
    },
    /// A file is older than the files of the control plane: an old copy was restored, or the disk lost synced
    /// data. The node can only start again if the newest version of the file is restored.
    #[error("{} is older than the control-plane files in {}, which cannot be used with it; {START_EMPTY}", file.display(), dir.display())]
    FileOutdated {
        /// The outdated file, or the directory of the outdated log.
        file: PathBuf,
        /// The directory of the control plane's files.
        dir: PathBuf,
    },
    /// Another process uses the data directory. Start the node again after that process has ended.
    #[error("the data directory {} is in use by another process; stop it or choose another --data-dir", dir.display())]
    InUse {
        /// The data directory.
        dir: PathBuf,
    },
    /// The node of this data directory never was a member of a cluster. Pass the data directory of a former
    /// member.
    #[error("{} is not the data directory of a member of a cluster; use the data directory that the node was started with", dir.display())]
    NoMember {
        /// The data directory.
        dir: PathBuf,
    },
    /// A file was written by a newer release. Start that release.
    #[error("{} was written by a newer release, in version {version} of its format; start that release", file.display())]
    NewerRelease {
        /// Path of the file.
        file: PathBuf,
        /// The format version of the file.
        version: u16,
    },
    /// The control-plane log is damaged. As with [`Damaged`](Self::Damaged), keep a copy for analysis.
    #[error("the control-plane log in {} is damaged: {}; {START_EMPTY}", dir.display(), ErrorChain(source))]
    LogDamaged {
        /// The directory of the control-plane log.
        dir: PathBuf,
        /// Error from opening the log.
        source: OpenError,
    },
    /// The control-plane log is missing, although it was written before. The node can only start again if
    /// exactly this log is restored.
    #[error("the control-plane log in {} is gone; {START_EMPTY}", dir.display())]
    LogMissing {
        /// The directory of the control-plane log.
        dir: PathBuf,
    },
    /// The control-plane log could not be created or changed. Its earlier contents are intact. Start the node
    /// again once the cause is fixed.
    #[error(
        "cannot change the control-plane log in {}: {}; check the disk, its free space and permissions, then retry",
        dir.display(), ErrorChain(source)
    )]
    LogChange {
        /// The directory of the control-plane log.
        dir: PathBuf,
        /// The error of the log.
        source: shared_log::ChangeError,
    },
    /// The control-plane log was opened, but could not be read. As with [`Damaged`](Self::Damaged), keep a
    /// copy for analysis.
    #[error("the control-plane log in {} cannot be read: {}; {START_EMPTY}", dir.display(), ErrorChain(source))]
    LogUnreadable {
        /// The directory of the control-plane log.
        dir: PathBuf,
        /// The error of the log.
        source: ReadError,
    },
    /// The data directory belongs to another cluster than [`Builder::cluster_id`](crate::Builder::cluster_id)
    /// names. Correct the id, or use another directory.
    #[error("the data directory {} belongs to cluster {found}, not {wanted}; choose another --data-dir or correct --cluster-id", dir.display())]
    OtherCluster {
        /// The data directory.
        dir: PathBuf,
        /// The cluster that the data directory belongs to.
        found: ClusterId,
        /// The configured cluster.
        wanted: ClusterId,
    },
    /// The data directory belongs to another node. Start that node with it, or this node with another
    /// directory.
    #[error("the data directory {} belongs to node {found}, not {wanted}; choose another --data-dir or correct --node-id", dir.display())]
    OtherNode {
        /// The data directory.
        dir: PathBuf,
        /// The node that the data directory belongs to.
        found: NodeId,
        /// The node that was started.
        wanted: NodeId,
    },
    /// The snapshot of the control plane is from another cluster. The node can only start again if its own snapshot is restored.
    #[error("{} belongs to cluster {found}, not {wanted}; put this node's own file back, or {START_EMPTY}", file.display())]
    OtherSnapshot {
        /// Path of the snapshot.
        file: PathBuf,
        /// The cluster that the snapshot belongs to.
        found: ClusterId,
        /// The cluster that the data directory belongs to.
        wanted: ClusterId,
    },
    /// The control-plane log belongs to another data directory. Move each log back to its own directory.
    #[error("the control-plane log in {} belongs to another data directory, {found} and not {wanted}; put it back there, or {START_EMPTY}", dir.display())]
    OtherStore {
        /// The directory of the control-plane log.
        dir: PathBuf,
        /// The store id in the log.
        found: StoreId,
        /// The store id of this data directory.
        wanted: StoreId,
    },
    /// A file can be read, but its contents are inconsistent, which is a bug in the release that wrote it. As
    /// with [`Damaged`](Self::Damaged), keep a copy for analysis.
    #[error("{} has inconsistent contents: {}; {START_EMPTY}", file.display(), ErrorChain(source))]
    State {
        /// Path of the file.
        file: PathBuf,
        /// The inconsistency.
        source: InvalidState,
    },
    /// The list of the node's replicas is missing. The node can only start again if exactly this file is restored.
    #[error("{} is gone, so the node can't tell whether it has lost data; {START_EMPTY}", file.display())]
    ReplicaListMissing {
        /// The missing file.
        file: PathBuf,
    },
    /// A file has a valid checksum, but its contents cannot be decoded. As with [`Damaged`](Self::Damaged),
    /// keep a copy for analysis.
    #[error("{} cannot be read: {}; {START_EMPTY}", file.display(), ErrorChain(source))]
    Unreadable {
        /// Path of the file.
        file: PathBuf,
        /// The decoding error.
        source: DecodeError,
    },
    /// A file could not be replaced. Either the old or the new version exists, and both are usable. Start the
    /// node again once the cause is fixed.
    #[error(
        "cannot write {}: {}; check the disk, its free space and permissions, then retry",
        file.display(), ErrorChain(source)
    )]
    Write {
        /// Path of the file.
        file: PathBuf,
        /// The error of the disk.
        source: WriteFileError,
    },
}

/// Result of using the data directory.
pub(crate) type DirResult<T> = Result<T, DataDirError>;

/// Advice for every unusable file. Following the advice discards the contents of the data directory. Without seeds,
/// the node that formed the cluster alone would form a second cluster.
pub(crate) const START_EMPTY: &str = "start with an empty --data-dir, with --seeds and, in a secure cluster, a valid join token: the node then copies its data from other nodes, if they have it; keep the old directory";

impl DataDirError {
    pub(crate) fn of_lock(dir: &Path, error: LockError) -> Self {
        match error {
            LockError::Disk(source) => Self::Disk { dir: dir.to_owned(), source },
            // A lock only fails for another reason if another process holds it.
            _ => Self::InUse { dir: dir.to_owned() },
        }
    }

    /// Converts the error of reading a checked file in `dir`.
    pub(crate) fn of_read(dir: &Path, file: &Path, error: ReadFileError) -> Self {
        match error {
            ReadFileError::Disk(source) => Self::Disk { dir: dir.to_owned(), source },
            ReadFileError::Unsupported { path, version } => Self::NewerRelease { file: path, version },
            source => Self::Damaged { file: file.to_owned(), source },
        }
    }

    /// Returns the error for a `file` that the log in `dir` needs: outdated if the file exists, missing if it
    /// doesn't.
    pub(crate) fn of_lost(file: PathBuf, dir: PathBuf, is_there: bool) -> Self {
        if is_there { Self::FileOutdated { file, dir } } else { Self::FileMissing { file, dir } }
    }

    /// Converts the error of decoding `file`.
    pub(crate) fn of_decode(file: &Path, error: DecodeError) -> Self {
        let file = file.to_owned();
        match error {
            DecodeError::Version { version, supported } if version > *supported.end() => {
                Self::NewerRelease { file, version: version.into() }
            }
            source => Self::Unreadable { file, source },
        }
    }
}

/// A change of the cluster failed, or its outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// The control plane rejected the change. Nothing changed.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// There is no reachable controller at the moment, or the controller is still storing an earlier drain or removal.
    /// Nothing changed; try again.
    #[error("no controller is reachable, or it is busy with an earlier change; nothing changed, try again")]
    NoController,
    /// The response was lost, so the change may or may not have been made. Check before you repeat it: a
    /// repeated change of the topology does no harm, but a repeated rotation of the CA rotates again.
    #[error("the outcome of the change is unknown; check whether it has taken effect before you repeat it")]
    OutcomeUnknown,
    /// The change was accepted, but did not complete in time. It continues in the background.
    #[error("not finished after {seconds} s; the change continues in the background; watch the topology")]
    UnderWay {
        /// How long the call waited, in seconds.
        seconds: u64,
    },
    /// This node has stopped. A drain that [`leave`](crate::ClusterKit::leave) has requested may continue.
    #[error(
        "this node has stopped; check the topology on another node, and request the change there if it is missing"
    )]
    Stopped,
}

/// An error of the program. Every error type converts to it with `?`.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// Maximum length of the reason for which the program refused something, in characters.
const REASON_CHARS_MAX: usize = 200;

/// Formats an error of the program and its sources in one line of limited length.
pub(crate) fn reason_of(error: &(dyn Error + Send + Sync + 'static)) -> String {
    let printable = |character: char| if character.is_control() { ' ' } else { character };
    ErrorChain(error).to_string().chars().map(printable).take(REASON_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_error_that_main_returns_has_its_advice() {
        assert_eq!(format!("{:?}", StartError::Removed), StartError::Removed.to_string());
    }

    #[test]
    fn an_address_that_responds_wrongly_is_listed_once() {
        let check = |reason: Unreachable, of_search: SearchProblem| {
            let of_address = FormingProblem::Unreachable { addr: "a:1".into(), reason };
            assert_eq!(in_one_line(&[of_address, of_search.clone().into()]), of_search.to_string());
        };
        check(
            Unreachable::Declined { reason: "too old".into() },
            SearchProblem::Declined { addr: "a:1".into(), reason: "too old".into() },
        );
        check(Unreachable::NotClusterKit, SearchProblem::NotClusterKit { addr: "a:1".into() });
        check(
            Unreachable::OtherCluster { name: "other".into() },
            SearchProblem::ClusterNameDiffers { addr: "a:1".into(), theirs: "other".into() },
        );
    }
}
