//! The file systems that a simulated disk can have.

use clap::ValueEnum;

use crate::failure::Failure;
use crate::system::run_words;

/// The file system of the simulated disks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum FileSystem {
    #[default]
    Ext4,
    Xfs,
    Btrfs,
}

impl FileSystem {
    /// Returns the programs that this file system needs.
    pub(super) fn programs(self) -> &'static [&'static str] {
        match self {
            Self::Ext4 => &["mkfs.ext4", "e2fsck"],
            Self::Xfs => &["mkfs.xfs"],
            Self::Btrfs => &["mkfs.btrfs"],
        }
    }

    /// Creates an empty file system in `image`, without discarding or zeroing unused blocks.
    pub(super) fn format(self, image: &str) -> Result<(), Failure> {
        let command: &[&str] = match self {
            Self::Ext4 => {
                &["mkfs.ext4", "-q", "-F", "-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1", image]
            }
            Self::Xfs => &["mkfs.xfs", "-q", "-f", "-K", image],
            Self::Btrfs => &["mkfs.btrfs", "-q", "-f", "-K", image],
        };
        run_words(command).map(drop)
    }

    /// Repairs the file system, as a machine does when it starts. XFS and Btrfs recover while they are mounted.
    pub(super) fn repair(self, image: &str) {
        if self == Self::Ext4 {
            // e2fsck also returns an error code if it has repaired something.
            drop(run_words(&["e2fsck", "-fy", image]));
        }
    }
}
