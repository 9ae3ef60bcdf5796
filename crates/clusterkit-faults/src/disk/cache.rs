//! The durable data of a disk, and its volatile cache.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use clusterkit_random::Random;

/// Block size of the file system, in bytes.
pub(super) const BLOCK_BYTES: usize = 4_096;
/// Sector size of the disk, in bytes. A power failure may tear a block between two sectors.
const SECTOR_BYTES: usize = 512;
/// Percentage of power failures that tear blocks. The others lose or keep whole blocks.
const TEAR_PERCENT: u64 = 30;

/// The behaviour of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskBehavior {
    /// All requests fail.
    Dead,
    /// Reads fail.
    FailingReads,
    /// Flushes fail, and the data stays in the volatile cache.
    FailingSyncs,
    /// Writes and flushes fail.
    FailingWrites,
    /// Flushes succeed without any effect.
    Lying,
    /// Requests get no response.
    Silent,
    Healthy,
}

/// A disk with a volatile cache.
#[derive(Debug)]
pub(super) struct Cache {
    image: File,
    bytes: u64,
    /// Blocks written since the last flush, by block number.
    volatile: BTreeMap<u64, Box<[u8; BLOCK_BYTES]>>,
    behavior: DiskBehavior,
    /// Number of reads that failed on purpose.
    reads_failed: Cell<u64>,
}

/// Returns the error that the kernel uses for a broken device.
fn broken() -> io::Error {
    io::Error::from_raw_os_error(rustix::io::Errno::IO.raw_os_error())
}

impl Cache {
    pub(super) fn new(image: File, bytes: u64) -> Self {
        Self {
            image,
            bytes,
            volatile: BTreeMap::new(),
            behavior: DiskBehavior::Healthy,
            reads_failed: Cell::new(0),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn behavior(&self) -> DiskBehavior {
        self.behavior
    }

    pub(super) fn reads_failed(&self) -> u64 {
        self.reads_failed.get()
    }

    pub(super) fn set(&mut self, behavior: DiskBehavior) {
        self.behavior = behavior;
    }

    pub(super) fn read(&self, offset: u64, count: usize) -> io::Result<Vec<u8>> {
        if matches!(self.behavior, DiskBehavior::Dead | DiskBehavior::FailingReads) {
            let is_injected = u64::from(self.behavior == DiskBehavior::FailingReads);
            self.reads_failed.update(|count| count + is_injected);
            return Err(broken());
        }
        let count = count.min(usize::try_from(self.bytes.saturating_sub(offset)).unwrap_or(usize::MAX));
        let mut bytes = vec![0; count];
        let mut done = 0;
        while done < count {
            let (number, within) = place(offset + done as u64);
            let part = (BLOCK_BYTES - within).min(count - done);
            let target = &mut bytes[done..done + part];
            match self.volatile.get(&number) {
                Some(block) => target.copy_from_slice(&block[within..within + part]),
                None => self.image.read_exact_at(target, offset + done as u64)?,
            }
            done += part;
        }
        Ok(bytes)
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if matches!(self.behavior, DiskBehavior::Dead | DiskBehavior::FailingWrites)
            || offset + bytes.len() as u64 > self.bytes
        {
            return Err(broken());
        }
        let mut done = 0;
        while done < bytes.len() {
            let (number, within) = place(offset + done as u64);
            let part = (BLOCK_BYTES - within).min(bytes.len() - done);
            let mut block = match self.volatile.remove(&number) {
                Some(block) => block,
                None => self.durable(number)?,
            };
            block[within..within + part].copy_from_slice(&bytes[done..done + part]);
            self.volatile.insert(number, block);
            done += part;
        }
        Ok(())
    }

    fn durable(&self, number: u64) -> io::Result<Box<[u8; BLOCK_BYTES]>> {
        let mut block = Box::new([0; BLOCK_BYTES]);
        self.image.read_exact_at(&mut block[..], number * BLOCK_BYTES as u64)?;
        Ok(block)
    }

    /// Makes all written blocks durable.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        if matches!(
            self.behavior,
            DiskBehavior::Dead | DiskBehavior::FailingSyncs | DiskBehavior::FailingWrites
        ) {
            return Err(broken());
        }
        if self.behavior == DiskBehavior::Lying {
            return Ok(());
        }
        for (number, block) in std::mem::take(&mut self.volatile) {
            self.image.write_all_at(&block[..], number * BLOCK_BYTES as u64)?;
        }
        Ok(())
    }

    pub(super) fn cut(&mut self, random: &mut Random) -> usize {
        // The number of blocks depends on timing, and must not change the later choices of a seed.
        let mut random = random.fork();
        self.behavior = DiskBehavior::Silent;
        let volatile = std::mem::take(&mut self.volatile);
        let (count, kept, tears) = (volatile.len(), random.below(101), random.percent(TEAR_PERCENT));
        for (number, block) in volatile {
            let is_complete = random.percent(kept);
            for (sector, bytes) in (0_u64..).zip(block.chunks(SECTOR_BYTES)) {
                if if tears { random.percent(kept) } else { is_complete } {
                    let offset = number * BLOCK_BYTES as u64 + sector * SECTOR_BYTES as u64;
                    self.image.write_all_at(bytes, offset).expect("the directory of the run has free space");
                }
            }
        }
        count
    }
}

/// Returns the number of the block at an offset, and the position in the block.
fn place(offset: u64) -> (u64, usize) {
    let block = BLOCK_BYTES as u64;
    (offset / block, usize::try_from(offset % block).expect("within a block"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache() -> Cache {
        let file = tempfile::tempfile().expect("a file");
        file.set_len(16 * BLOCK_BYTES as u64).expect("made longer");
        Cache::new(file, 16 * BLOCK_BYTES as u64)
    }

    #[test]
    fn flushed_blocks_survive_a_power_failure() {
        let (mut cache, old, new) = (cache(), [1; 3 * BLOCK_BYTES], [2; 3 * BLOCK_BYTES]);
        for seed in 0..50 {
            cache.write(1_000, &old).expect("written");
            cache.flush().expect("flushed");
            cache.write(1_000, &new).expect("written");
            assert_eq!(cache.read(1_000, new.len()).expect("read"), new, "reads return cached blocks");
            cache.cut(&mut Random::new(seed));
            cache.set(DiskBehavior::Healthy);
            let found = cache.read(1_000, new.len()).expect("read");
            assert!(
                found.iter().all(|byte| [1, 2].contains(byte)),
                "each sector has the old or the new data"
            );
        }
    }

    #[test]
    fn a_power_failure_loses_some_unflushed_blocks() {
        let (mut lost, mut kept) = (0, 0);
        for seed in 0..50 {
            let mut cache = cache();
            cache.write(0, &[1; 8 * BLOCK_BYTES]).expect("written");
            assert_eq!(cache.cut(&mut Random::new(seed)), 8);
            cache.set(DiskBehavior::Healthy);
            let found = cache.read(0, 8 * BLOCK_BYTES).expect("read");
            kept += found.iter().filter(|byte| **byte == 1).count();
            lost += found.iter().filter(|byte| **byte == 0).count();
        }
        assert!(lost > 100 * BLOCK_BYTES && kept > 100 * BLOCK_BYTES, "{lost} {kept}");
    }

    #[test]
    fn the_number_of_unflushed_blocks_does_not_change_later_random_choices() {
        let next_choice = |block_count: usize| {
            let (mut cache, mut random) = (cache(), Random::new(1));
            cache.write(0, &vec![1; block_count * BLOCK_BYTES]).expect("written");
            cache.cut(&mut random);
            random.next_u64()
        };
        assert_eq!(next_choice(1), next_choice(8));
    }

    #[test]
    fn a_lying_disk_does_not_flush() {
        let mut cache = cache();
        cache.set(DiskBehavior::Lying);
        cache.write(0, &[1; 8 * BLOCK_BYTES]).expect("written");
        cache.flush().expect("a lying disk reports success");
        assert_eq!(cache.cut(&mut Random::new(1)), 8);
    }

    #[test]
    fn a_disk_fails_according_to_its_behavior() {
        let check = |behavior, expect: [bool; 3]| {
            let mut cache = cache();
            cache.set(behavior);
            let found = [cache.read(0, 1).is_ok(), cache.write(0, &[1]).is_ok(), cache.flush().is_ok()];
            assert_eq!(found, expect, "{behavior:?}");
        };
        check(DiskBehavior::Healthy, [true, true, true]);
        check(DiskBehavior::FailingReads, [false, true, true]);
        check(DiskBehavior::FailingSyncs, [true, true, false]);
        check(DiskBehavior::FailingWrites, [true, false, false]);
        check(DiskBehavior::Dead, [false, false, false]);
    }
}
