//! Simulated disks with power failures and disk errors.
//!
//! Each disk is a file with a real file system, mounted through a loop device. This process serves the
//! file through FUSE, so it sees every write and every flush of the block device. As on a real disk, a
//! write stays in a volatile cache until the next flush.

mod cache;
mod file_system;
mod fuse;
mod wire;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Instant;

use rustix::fs::{Advice, fadvise};

use crate::failure::Failure;
use crate::limits::{POLL_INTERVAL, STATUS_TIMEOUT};
use crate::system::{has, run_words};
use cache::Cache;
pub(crate) use cache::DiskBehavior;
use clusterkit_random::Random;
pub(crate) use file_system::FileSystem;

/// Size of each disk, in bytes. The image is sparse, so only written blocks use space.
const DISK_BYTES: u64 = 4 << 30;
/// Maximum number of attempts to unmount a file system that is still in use.
const UNMOUNTS_MAX: u32 = 100;

/// A disk that is mounted at a directory.
#[derive(Debug)]
pub(crate) struct Disk {
    cache: Arc<Mutex<Cache>>,
    /// Directory at which the FUSE file system with the image is mounted.
    server: PathBuf,
    folder: PathBuf,
    file_system: FileSystem,
}

/// Returns an error if the machine lacks something that the disks need.
pub(crate) fn require(file_system: FileSystem) -> Result<(), Failure> {
    let mut programs = file_system.programs().iter().chain(&["losetup", "mount", "umount"]);
    let missing = programs.find(|program| !has(program)).map(|program| format!("`{program}` is missing"));
    let fuse = (!Path::new("/dev/fuse").exists()).then(|| "there is no /dev/fuse".to_owned());
    let loops = (!Path::new("/dev/loop-control").exists()).then(|| "there are no loop devices".to_owned());
    missing.or(fuse).or(loops).map_or(Ok(()), |lacking| Err(Failure::Lacking(lacking)))
}

impl Disk {
    /// Creates a disk with an empty file system, and mounts it at `folder`. Its files are beside `folder`.
    pub(crate) fn new(folder: &Path, file_system: FileSystem) -> Result<Self, Failure> {
        let image =
            File::options().read(true).write(true).create_new(true).open(folder.with_extension("image"))?;
        image.set_len(DISK_BYTES)?;
        let cache = Arc::new(Mutex::new(Cache::new(image, DISK_BYTES)));
        let server = folder.with_extension("disk");
        fs::create_dir_all(&server)?;
        fuse::serve(cache.clone(), &server)?;
        let disk = Self { cache, server, folder: folder.to_owned(), file_system };
        disk.wait_until_served()?;
        file_system.format(&disk.image())?;
        disk.mount()?;
        Ok(disk)
    }

    /// Returns the directory at which the disk is mounted.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    fn image(&self) -> String {
        self.server.join(fuse::NAME).display().to_string()
    }

    fn wait_until_served(&self) -> Result<(), Failure> {
        let begun = Instant::now();
        while fs::metadata(self.image()).is_err() {
            if begun.elapsed() > STATUS_TIMEOUT {
                return Err(Failure::Lacking("FUSE does not work on this machine".to_owned()));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn mount(&self) -> Result<(), Failure> {
        run_words(&["mount", "-o", "loop", &self.image(), &self.folder.display().to_string()]).map(drop)
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the behaviour of the disk.
    pub(crate) fn set(&self, behavior: DiskBehavior) {
        self.cache().set(behavior);
    }

    /// Returns the number of reads that failed [on purpose](DiskBehavior::FailingReads).
    pub(crate) fn reads_failed(&self) -> u64 {
        self.cache().reads_failed()
    }

    /// Drops the kernel's cache of the disk. The disk must not be in use.
    fn forget(&self) -> Result<(), Failure> {
        let image = File::open(self.image())?;
        fadvise(&image, 0, None, Advice::DontNeed).map_err(std::io::Error::from)?;
        Ok(())
    }

    /// Cuts the power: each sector that was not flushed is lost or kept at random. Requests get no response
    /// until [`fail_requests`](Self::fail_requests) is called. Returns the number of blocks that had not been flushed.
    pub(crate) fn cut_power(&self, random: &mut Random) -> usize {
        self.cache().cut(random)
    }

    /// Fails all waiting and future requests, so that no process waits for the disk any more.
    pub(crate) fn fail_requests(&self) {
        self.set(DiskBehavior::Dead);
    }

    /// Unmounts the file system in whatever state it is, and mounts it again, as after a restart of the
    /// machine. No process may use it.
    pub(crate) fn restart(&self) -> Result<(), Failure> {
        self.unmount()?;
        self.set(DiskBehavior::Healthy);
        self.forget()?;
        self.file_system.repair(&self.image());
        self.mount()
    }

    fn unmount(&self) -> Result<(), Failure> {
        let folder = self.folder.display().to_string();
        let mut tries = 1;
        while let Err(error) = run_words(&["umount", &folder]) {
            if tries == UNMOUNTS_MAX {
                return Err(error);
            }
            tries += 1;
            thread::sleep(POLL_INTERVAL);
        }
        self.wait_until_released()
    }

    /// Waits until the loop device is released, which happens shortly after the file system was unmounted.
    fn wait_until_released(&self) -> Result<(), Failure> {
        for _ in 0..UNMOUNTS_MAX {
            if run_words(&["losetup", "-j", &self.image()])?.trim().is_empty() {
                return Ok(());
            }
            thread::sleep(POLL_INTERVAL);
        }
        Err(Failure::Command {
            command: "umount".to_owned(),
            stderr_text: "the loop device is still in use".to_owned(),
        })
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // If unmounting fails, the mounts disappear with the namespace of this process.
        self.fail_requests();
        drop(run_words(&["umount", "-l", &self.folder.display().to_string()]));
        drop(run_words(&["umount", "-l", &self.server.display().to_string()]));
    }
}
