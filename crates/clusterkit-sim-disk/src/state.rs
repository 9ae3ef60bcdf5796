//! The state of a simulated disk: names, files and pending faults.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use clusterkit_storage::disk::{OpenMode, Operation, parent};

use super::SimFault;
use super::inode::Inode;
use clusterkit_random::Random;

pub(super) type InodeId = u64;

/// Invariants:
/// - `names` is `names_durable` after all `changes`.
/// - Every inode in `names` exists.
#[derive(Clone, Debug)]
pub(super) struct State {
    pub(super) boot: u64,
    pub(super) capacity_bytes: Option<u64>,
    pub(super) file_count_max: Option<usize>,
    pub(super) ignores_syncs: bool,
    pub(super) random: Random,
    pub(super) inodes: BTreeMap<InodeId, Inode>,
    /// Number of handles of each open file. A removed file takes up space until the last one is closed.
    pub(super) handles: BTreeMap<InodeId, usize>,
    pub(super) locks: BTreeSet<PathBuf>,
    pub(super) operations: u64,
    pub(super) stop_at: Option<u64>,
    pub(super) faults: BTreeMap<Operation, u64>,
    stopped: bool,
    inode_next: InodeId,
    dirs: BTreeSet<PathBuf>,
    names: BTreeMap<PathBuf, InodeId>,
    names_durable: BTreeMap<PathBuf, InodeId>,
    changes: Vec<Change>,
}

/// An unsynced change of a directory. It survives a crash as a whole or not at all.
#[derive(Clone, Debug)]
struct Change {
    dir: PathBuf,
    names: Vec<(PathBuf, Option<InodeId>)>,
}

/// Outcome of an operation that changes the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OperationOutcome {
    /// The operation succeeds.
    Done,
    /// The operation returns an error and may have been done in part.
    Fails,
    /// The power fails during the operation. Its changes count as unsynced.
    PowerGoes,
}

impl OperationOutcome {
    pub(super) fn answer(self) -> io::Result<()> {
        match self {
            OperationOutcome::Done => Ok(()),
            OperationOutcome::Fails => Err(SimFault::Injected.into()),
            OperationOutcome::PowerGoes => Err(SimFault::PowerOff.into()),
        }
    }
}

impl State {
    pub(super) fn new() -> Self {
        State {
            boot: 0,
            capacity_bytes: None,
            file_count_max: None,
            ignores_syncs: false,
            random: Random::new(0),
            inodes: BTreeMap::new(),
            handles: BTreeMap::new(),
            locks: BTreeSet::new(),
            operations: 0,
            stop_at: None,
            faults: BTreeMap::new(),
            stopped: false,
            inode_next: 0,
            dirs: ["/", "."].map(PathBuf::from).into(),
            names: BTreeMap::new(),
            names_durable: BTreeMap::new(),
            changes: Vec::new(),
        }
    }

    /// Starts an operation that changes nothing. Fails if the power is off or a fault is due.
    pub(super) fn observe(&mut self, operation: Operation) -> io::Result<()> {
        self.powered()?;
        if self.fault_is_due(operation) { OperationOutcome::Fails.answer() } else { Ok(()) }
    }

    /// Starts an operation that changes the disk, and returns its outcome.
    pub(super) fn change(&mut self, operation: Operation) -> io::Result<OperationOutcome> {
        self.powered()?;
        if self.stop_at == Some(self.operations) {
            self.stopped = true;
            return Ok(OperationOutcome::PowerGoes);
        }
        self.operations += 1;
        Ok(if self.fault_is_due(operation) { OperationOutcome::Fails } else { OperationOutcome::Done })
    }

    pub(super) fn open(&mut self, path: &Path, mode: OpenMode) -> io::Result<InodeId> {
        match (self.names.get(path), mode) {
            (Some(inode), _) => {
                let inode = *inode;
                self.observe(Operation::Open).map(|()| inode)
            }
            (None, OpenMode::Read | OpenMode::Write) => {
                self.observe(Operation::Open)?;
                Err(io::ErrorKind::NotFound.into())
            }
            (None, OpenMode::Create) => self.create(path),
        }
    }

    fn create(&mut self, path: &Path) -> io::Result<InodeId> {
        let fate = self.change(Operation::Create)?;
        if self.dirs.contains(path) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        self.check_dir(parent(path))?;
        if self.file_count_max.is_some_and(|max| self.names.len() >= max) {
            return fate.answer().and(Err(io::ErrorKind::StorageFull.into()));
        }
        let inode = self.inode_next;
        if self.takes_effect(fate) {
            self.inode_next += 1;
            self.inodes.insert(inode, Inode::new());
            self.rename_all(parent(path), vec![(path.to_path_buf(), Some(inode))]);
        }
        fate.answer().map(|()| inode)
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        let fate = self.change(Operation::Remove)?;
        self.inode_of(path)?;
        if self.takes_effect(fate) {
            self.rename_all(parent(path), vec![(path.to_path_buf(), None)]);
        }
        fate.answer()
    }

    pub(super) fn rename(&mut self, source: &Path, target: &Path) -> io::Result<()> {
        let fate = self.change(Operation::Rename)?;
        if self.dirs.contains(source) {
            return self.rename_dir(source, target, fate);
        }
        let inode = self.inode_of(source)?;
        if parent(source) != parent(target) {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        if self.takes_effect(fate) {
            let names = vec![(source.to_path_buf(), None), (target.to_path_buf(), Some(inode))];
            self.rename_all(parent(source), names);
        }
        fate.answer()
    }

    /// Returns true if a change of a directory is made. After an error, the caller can't know.
    fn takes_effect(&mut self, fate: OperationOutcome) -> bool {
        // The count varies the result for tests that fail one operation after the other with the same seed.
        fate != OperationOutcome::Fails || self.random.one_in(2) == self.operations.is_multiple_of(2)
    }

    /// Renames a directory, durably at once or not at all.
    fn rename_dir(&mut self, source: &Path, target: &Path, fate: OperationOutcome) -> io::Result<()> {
        if self.dirs.contains(target) || self.names.contains_key(target) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if fate == OperationOutcome::Done {
            let moved = |path: PathBuf| match path.strip_prefix(source) {
                Ok(rest) if rest.as_os_str().is_empty() => target.to_path_buf(),
                Ok(rest) => target.join(rest),
                Err(_) => path,
            };
            self.dirs = std::mem::take(&mut self.dirs).into_iter().map(moved).collect();
            for names in [&mut self.names, &mut self.names_durable] {
                *names =
                    std::mem::take(names).into_iter().map(|(path, inode)| (moved(path), inode)).collect();
            }
            for change in &mut self.changes {
                change.dir = moved(std::mem::take(&mut change.dir));
                change.names.iter_mut().for_each(|(path, _)| *path = moved(std::mem::take(path)));
            }
        }
        fate.answer()
    }

    pub(super) fn sync_dir(&mut self, dir: &Path) -> io::Result<()> {
        let fate = self.change(Operation::SyncDir)?;
        self.check_dir(dir)?;
        if fate == OperationOutcome::Done {
            let (synced, left) = self.changes.drain(..).partition(|change| change.dir == dir);
            self.changes = left;
            let synced: Vec<Change> = synced;
            synced.iter().for_each(|change| change.apply(&mut self.names_durable));
        }
        fate.answer()
    }

    pub(super) fn create_dir_all(&mut self, dir: &Path) -> io::Result<()> {
        let fate = self.change(Operation::CreateDir)?;
        if dir.ancestors().any(|above| self.names.contains_key(above)) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if fate == OperationOutcome::Done {
            self.dirs.extend(dir.ancestors().map(Path::to_path_buf));
        }
        fate.answer()
    }

    pub(super) fn list(&mut self, dir: &Path) -> io::Result<BTreeSet<PathBuf>> {
        self.observe(Operation::List)?;
        self.check_dir(dir)?;
        let paths = self.names.keys().chain(&self.dirs);
        Ok(paths.filter(|path| parent(path) == dir && path.file_name().is_some()).cloned().collect())
    }

    pub(super) fn exists(&mut self, path: &Path) -> io::Result<bool> {
        self.observe(Operation::Exists)?;
        Ok(self.names.contains_key(path) || self.dirs.contains(path))
    }

    pub(super) fn inode_of(&self, path: &Path) -> io::Result<InodeId> {
        self.names.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn check_dir(&self, dir: &Path) -> io::Result<()> {
        if self.dirs.contains(dir) { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    /// Returns the free space, in bytes.
    pub(super) fn free_bytes(&self) -> u64 {
        let inodes: BTreeSet<_> = self.names.values().chain(self.handles.keys()).collect();
        let used: usize = inodes.into_iter().map(|inode| self.inodes[inode].used()).sum();
        self.capacity_bytes.map_or(u64::MAX, |capacity| capacity.saturating_sub(used as u64))
    }

    pub(super) fn inode(&mut self, inode: InodeId) -> &mut Inode {
        self.inodes.get_mut(&inode).expect("an open file keeps its inode until the next boot")
    }

    /// Simulates a power failure. The seed selects which unsynced changes survive.
    pub(super) fn crash(&mut self, seed: u64) {
        let mut random = Random::new(seed);
        for change in std::mem::take(&mut self.changes) {
            if random.one_in(2) {
                change.apply(&mut self.names_durable);
            }
        }
        self.inodes.values_mut().for_each(|inode| inode.crash(&mut random));
        self.forget_names();
    }

    pub(super) fn crash_clean(&mut self) {
        self.inodes.values_mut().for_each(Inode::crash_clean);
        self.forget_names();
    }

    /// Turns the power on, invalidates open files and releases locks.
    pub(super) fn boot(&mut self) {
        self.boot += 1;
        self.handles.clear();
        self.locks.clear();
        self.faults.clear();
        self.stopped = false;
        self.stop_at = None;
        let linked: BTreeSet<InodeId> =
            self.names.values().chain(self.names_durable.values()).copied().collect();
        let pending = self.changes.iter().flat_map(|change| &change.names).filter_map(|(_, inode)| *inode);
        let linked: BTreeSet<InodeId> = linked.into_iter().chain(pending).collect();
        self.inodes.retain(|inode, _| linked.contains(inode));
    }

    fn forget_names(&mut self) {
        self.changes.clear();
        self.names = self.names_durable.clone();
    }

    fn rename_all(&mut self, dir: &Path, names: Vec<(PathBuf, Option<InodeId>)>) {
        let change = Change { dir: dir.to_path_buf(), names };
        change.apply(&mut self.names);
        self.changes.push(change);
    }

    pub(super) fn is_off(&self) -> bool {
        self.stopped
    }

    fn powered(&self) -> io::Result<()> {
        if self.stopped { Err(SimFault::PowerOff.into()) } else { Ok(()) }
    }

    fn fault_is_due(&mut self, operation: Operation) -> bool {
        match self.faults.get_mut(&operation) {
            None => false,
            Some(0) => self.faults.remove(&operation).is_some(),
            Some(before) => {
                *before -= 1;
                false
            }
        }
    }
}

impl Change {
    fn apply(&self, names: &mut BTreeMap<PathBuf, InodeId>) {
        for (path, inode) in &self.names {
            match inode {
                Some(inode) => names.insert(path.clone(), *inode),
                None => names.remove(path),
            };
        }
    }
}
