//! An export file that appears only once it is complete.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::failure::{Failure, Result};

/// The cluster, namespace and prefix of an export. Only an export with the same subject can continue it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExportSubject {
    /// The id of the cluster. `None` if the status of the node can't be read, or doesn't have it.
    pub(super) cluster: Option<String>,
    pub(super) ns: Option<String>,
    pub(super) prefix: String,
}

impl ExportSubject {
    fn differs_from(&self, other: &Self) -> bool {
        self.ns != other.ns
            || self.prefix != other.prefix
            || self.cluster.as_ref().zip(other.cluster.as_ref()).is_some_and(|(own, other)| own != other)
    }
}

/// The progress of an incomplete file: the number of valid bytes, and the cursor of the next page.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ExportState {
    subject: ExportSubject,
    bytes: u64,
    cursor: Option<String>,
}

/// An export to a file.
///
/// Until the export is complete, its lines are in `FILE.part`. `FILE.part.state` has the number of valid
/// bytes, and is written after the lines. So after a crash, bytes beyond that number are truncated and
/// exported again.
#[derive(Debug)]
pub(super) struct PartialFile {
    pub(super) file: PathBuf,
    part: File,
    state: ExportState,
}

impl PartialFile {
    /// Starts a new export. With `resume`, continues an interrupted export instead, if there is one.
    pub(super) fn open(file: &Path, subject: ExportSubject, resume: bool) -> Result<Self> {
        let path = beside(file, ".part");
        let wrong = Failure::file("write", &path);
        // The complete export replaces the file, so other users get no more permissions than they have now.
        let mode = match fs::symlink_metadata(file) {
            Ok(old) if !old.is_file() => return Err(Failure::SpecialFile { file: file.to_owned() }),
            old => old.map_or(0o666, |old| old.mode() & 0o666 | 0o600),
        };
        // The file is truncated below, after the last valid byte.
        let opened = OpenOptions::new().create(true).truncate(false).write(true).mode(mode).open(&path);
        let mut part = opened.map_err(wrong)?;
        part.try_lock().map_err(|error| match error {
            TryLockError::Error(source) => wrong(source),
            TryLockError::WouldBlock => Failure::ExportInProgress { file: file.to_owned() },
        })?;
        // The file of an interrupted export still has its old permissions.
        let current = part.metadata().map_err(wrong)?.mode();
        if current & 0o066 & !mode != 0 {
            part.set_permissions(Permissions::from_mode(current & mode)).map_err(wrong)?;
        }
        let left = if resume { read_state(file)? } else { None };
        if left.as_ref().is_some_and(|left| left.subject.differs_from(&subject)) {
            return Err(Failure::OtherExport { file: file.to_owned() });
        }
        // After a power loss, the file can be shorter than its state says.
        let end = part.metadata().map_err(wrong)?.len();
        let state = left.filter(|left| left.bytes <= end);
        if state.is_none() {
            remove_state(file).map_err(wrong)?;
        }
        let state = state.unwrap_or(ExportState { subject, ..ExportState::default() });
        part.set_len(state.bytes).map_err(wrong)?;
        part.seek(SeekFrom::End(0)).map_err(wrong)?;
        Ok(Self { file: file.to_owned(), part, state })
    }

    /// Returns the cursor of the next page, or `None` if no page was written yet.
    pub(super) fn cursor(&self) -> Option<&str> {
        self.state.cursor.as_deref()
    }

    /// Appends whole lines. `cursor` is the position after them.
    pub(super) fn add(&mut self, lines: &[u8], cursor: &str) -> Result {
        self.write(lines)?;
        self.state.bytes += lines.len() as u64;
        self.state.cursor = Some(cursor.to_owned());
        let state = beside(&self.file, ".part.state");
        write_state(&state, &self.state).map_err(Failure::file("write", &state))
    }

    /// Appends the last lines, and renames the file to its final name.
    pub(super) fn finish(&mut self, lines: &[u8]) -> Result {
        self.write(lines)?;
        let named = self.part.sync_all().and_then(|()| fs::rename(beside(&self.file, ".part"), &self.file));
        let named = named.and_then(|()| remove_state(&self.file));
        // The new name has to be durable, too. A user may be allowed to write to a directory but not to open it.
        let dir = self.file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let named = named.and_then(|()| File::open(dir).map_or(Ok(()), |dir| dir.sync_all()));
        named.map_err(Failure::file("write", &self.file))
    }

    fn write(&mut self, lines: &[u8]) -> Result {
        self.part.write_all(lines).map_err(Failure::file("write", &beside(&self.file, ".part")))
    }
}

fn beside(file: &Path, end: impl AsRef<OsStr>) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(end);
    name.into()
}

/// Replaces the state file atomically.
fn write_state(file: &Path, state: &ExportState) -> io::Result<()> {
    let next = beside(file, ".next");
    fs::write(&next, serde_json::to_vec(state)?)?;
    fs::rename(next, file)
}

/// Returns the state that an interrupted export to `file` has left, if there is one.
fn read_state(file: &Path) -> Result<Option<ExportState>> {
    let state = beside(file, ".part.state");
    let wrong = Failure::file("read", &state);
    match fs::read(&state) {
        // A power loss can leave an empty file.
        Ok(text) if text.is_empty() => Ok(None),
        Ok(text) => Ok(Some(serde_json::from_slice(&text).map_err(|error| wrong(error.into()))?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(wrong(error)),
    }
}

fn remove_state(file: &Path) -> io::Result<()> {
    match fs::remove_file(beside(file, ".part.state")) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn subject(prefix: &str) -> ExportSubject {
        ExportSubject { cluster: None, ns: None, prefix: prefix.to_owned() }
    }

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).expect("a directory");
        let mut names: Vec<_> =
            entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("text")).collect();
        names.sort();
        names
    }

    #[test]
    fn a_complete_export_is_renamed_and_leaves_no_other_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("all");
        let mut partial = PartialFile::open(&file, subject(""), false).expect("opened");
        partial.add(b"a\n", "1").expect("written");
        assert_eq!(names(dir.path()), ["all.part", "all.part.state"]);
        partial.finish(b"b\n").expect("written");
        assert_eq!(names(dir.path()), ["all"]);
        assert_eq!(fs::read(&file).expect("the file exists"), b"a\nb\n");
    }

    #[test]
    fn an_export_continues_after_the_last_valid_byte() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("all");
        let open = |prefix: &str, resume| PartialFile::open(&file, subject(prefix), resume);
        let mut partial = open("u", true).expect("without an interrupted export, a new one starts");
        assert_eq!(partial.cursor(), None);
        partial.add(b"a\n", "1").expect("written");
        partial.write(b"b\nc").expect("written");
        assert_matches!(open("u", true), Err(Failure::ExportInProgress { .. }));
        drop(partial);
        assert_matches!(open("v", true), Err(Failure::OtherExport { .. }));
        let mut partial = open("u", true).expect("opened");
        assert_eq!(partial.cursor(), Some("1"));
        partial.finish(b"b\n").expect("written");
        assert_eq!(fs::read(&file).expect("the file exists"), b"a\nb\n");
    }

    #[test]
    fn an_export_starts_again_without_resume_or_after_lost_lines() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("all");
        for (resume, end) in [(false, 2), (true, 1)] {
            let mut partial = PartialFile::open(&file, subject(""), false).expect("opened");
            partial.add(b"a\n", "1").expect("written");
            partial.part.set_len(end).expect("cut");
            drop(partial);
            let partial = PartialFile::open(&file, subject(""), resume).expect("opened");
            assert_eq!((partial.cursor(), partial.part.metadata().expect("asked").len()), (None, 0));
            assert_eq!(names(dir.path()), ["all.part"], "the state of the lost lines is deleted");
        }
        fs::write(beside(&file, ".part.state"), "").expect("written");
        assert_eq!(PartialFile::open(&file, subject(""), true).expect("opened").cursor(), None);
    }
}
