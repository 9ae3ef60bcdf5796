//! Small checksummed files that are replaced as a whole. After a crash, a file has either its old or its new
//! contents, never a mixture. Reads detect damage.
//!
//! A checked file has a header of 20 bytes and a body. Header: magic `CKCF`, version of this header (2
//! bytes), zeros (2 bytes), length of the body (8 bytes), CRC-32C of the preceding fields and the body (4
//! bytes). All numbers are little-endian. The owner of a file defines the format and the version of the body.
//! Each path must have only one writer at a time.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};

use crate::disk::{Disk, DiskError, OpenMode, Operation, parent};
use crate::limits::CHECKED_BYTES_MAX;

const MAGIC: [u8; 4] = *b"CKCF";
const VERSION: u16 = 1;
const HEADER_BYTES: usize = 20;
const CHECKSUM_AT: usize = 16;

/// Replaces the contents of a file atomically and durably, and adds a header with a checksum, which
/// [`read_checked`] verifies. Costs two syncs. If the process or machine crashes before this function returns,
/// the file has either the old or the new contents.
pub fn write_checked(disk: &dyn Disk, path: &Path, body: &[u8]) -> Result<(), WriteFileError> {
    let temporary = temporary_path(path);
    write_synced(disk, &temporary, body).map_err(|source| WriteFileError::NotReplaced { source })?;
    let renamed = disk.rename(&temporary, path).and_then(|()| disk.sync_dir(parent(path)));
    renamed.map_err(|source| WriteFileError::OutcomeUnknown { source })
}

fn write_synced(disk: &dyn Disk, path: &Path, body: &[u8]) -> Result<(), DiskError> {
    if body.len() > CHECKED_BYTES_MAX {
        return Err(DiskError::new(Operation::Write, path, io::ErrorKind::FileTooLarge.into()));
    }
    let file = disk.open(path, OpenMode::Create)?;
    file.set_length(0)?;
    file.write_at(0, &header(body))?;
    file.write_at(HEADER_BYTES as u64, body)?;
    file.sync_all()
}

/// Returns the body of a checked file, or `None` if the file doesn't exist.
pub fn read_checked(disk: &dyn Disk, path: &Path) -> Result<Option<Bytes>, ReadFileError> {
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let damaged = |damage| Err(ReadFileError::Damaged { path: path.to_path_buf(), damage });
    let length = file.length()?;
    if length > (CHECKED_BYTES_MAX + HEADER_BYTES) as u64 {
        return damaged(FileDamage::Length);
    }
    let mut bytes = vec![0; length as usize];
    let filled = file.read_at(0, &mut bytes)?;
    bytes.truncate(filled);
    let Some((mut header, body)) = bytes.split_at_checked(HEADER_BYTES) else {
        return damaged(FileDamage::Length);
    };
    let expected = checksum(header, body);
    if header[..4] != MAGIC {
        return damaged(FileDamage::Magic);
    }
    header.advance(4);
    let version = header.get_u16_le();
    header.advance(2);
    if header.get_u64_le() != body.len() as u64 {
        return damaged(FileDamage::Length);
    }
    if header.get_u32_le() != expected {
        return damaged(FileDamage::Checksum);
    }
    // The version counts only if the checksum matches: otherwise a flipped bit would look like a file of a newer
    // program.
    if version != VERSION {
        return Err(ReadFileError::Unsupported { path: path.to_path_buf(), version });
    }
    Ok(Some(Bytes::from(bytes).slice(HEADER_BYTES..)))
}

/// Returns the temporary path to which a file is written before it is renamed to `path`. A crash can leave
/// the temporary file behind; the next write reuses it.
pub fn temporary_path(path: &Path) -> PathBuf {
    path.with_added_extension("tmp")
}

/// Error of replacing a file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WriteFileError {
    /// The old file is unchanged. After a failed sync, don't retry: stop the node. A body that exceeds
    /// [`CHECKED_BYTES_MAX`] has the error kind [`FileTooLarge`](io::ErrorKind::FileTooLarge).
    #[error("could not replace the file; it still has its old contents")]
    NotReplaced {
        /// The failed disk operation.
        source: DiskError,
    },
    /// The file has either its old or its new contents now, and a crash may switch it to the other. Stop the
    /// node.
    #[error("could not replace the file; it has either its old or its new contents")]
    OutcomeUnknown {
        /// The failed disk operation.
        source: DiskError,
    },
}

impl From<WriteFileError> for DiskError {
    fn from(error: WriteFileError) -> Self {
        let (WriteFileError::NotReplaced { source } | WriteFileError::OutcomeUnknown { source }) = error;
        source
    }
}

/// Error of reading a checked file. Nothing changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadFileError {
    /// The contents of the file are not the contents that were written. Don't retry and don't continue
    /// without the file: keep it, and restore the data from another node.
    #[error("{} is damaged: {damage}", path.display())]
    Damaged {
        /// Path of the damaged file.
        path: PathBuf,
        /// The kind of damage.
        damage: FileDamage,
    },
    /// The disk failed to open or read the file.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file was written by a newer version of the program. Use that version.
    #[error(
        "{} has version {version}, which this program does not support; use a newer program",
        path.display()
    )]
    Unsupported {
        /// Path of the file.
        path: PathBuf,
        /// Version in the file's header.
        version: u16,
    },
}

/// Kind of damage to a checked file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FileDamage {
    /// The checksum does not match.
    #[error("its checksum does not match")]
    Checksum,
    /// The checksum matches, but the contents are invalid.
    #[error("its contents are invalid")]
    Contents,
    /// The file is longer or shorter than its header says.
    #[error("its length is wrong")]
    Length,
    /// The file doesn't start with the magic bytes.
    #[error("it does not start with the expected signature")]
    Magic,
}

fn header(body: &[u8]) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..4].copy_from_slice(&MAGIC);
    header[4..6].copy_from_slice(&VERSION.to_le_bytes());
    header[8..16].copy_from_slice(&(body.len() as u64).to_le_bytes());
    let checksum = checksum(&header, body);
    header[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
    header
}

fn checksum(header: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&header[..CHECKSUM_AT]), body)
}
