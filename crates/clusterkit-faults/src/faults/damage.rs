//! Damaged files: a node is killed, and before it starts again, bits of one of its files are flipped or the
//! end of the file is removed. Any file of the node can be affected. The next node follows only after the
//! cluster has recovered.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::{Fault, FaultContext, FaultTiming};
use crate::cluster::UnexpectedEnd;
use crate::failure::Failure;
use clusterkit_random::Random;

/// Maximum number of flipped bits in a file.
const FLIPS_MAX: u64 = 8;
/// Percentage of files that are truncated.
const TRUNCATE_PERCENT: u64 = 30;

/// Damages a file of a node.
#[derive(Debug, Default)]
pub(super) struct Damage {
    victim: usize,
}

/// Part of the name of damaged files that a node has set aside.
const SET_ASIDE: &str = ".damaged-";

/// Returns all files in a directory that contain data. Files that were set aside are deleted, as an
/// operator would do after an inspection.
fn files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let (path, about) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?)))?;
        if path.to_string_lossy().contains(SET_ASIDE) {
            if about.is_dir() { fs::remove_dir_all(&path)? } else { fs::remove_file(&path)? }
        } else if about.is_dir() {
            found.extend(files(&path)?);
        } else if about.len() > 0 && !is_blank(&path)? {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Returns true if a file contains only zeros, as files do that are prepared for later use.
fn is_blank(path: &Path) -> io::Result<bool> {
    Ok(written_bytes(path)? == 0)
}

/// Returns the offset after the last byte that isn't zero.
fn written_bytes(path: &Path) -> io::Result<u64> {
    Ok(fs::read(path)?.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1))
}

fn damage_file(path: &Path, random: &mut Random) -> io::Result<String> {
    let written = written_bytes(path)?;
    let file = File::options().read(true).write(true).open(path)?;
    if random.percent(TRUNCATE_PERCENT) {
        let left = random.below(written);
        file.set_len(left)?;
        return Ok(format!("truncated from {written} to {left} bytes"));
    }
    let flips = 1 + random.below(FLIPS_MAX);
    (0..flips).try_for_each(|_| flip(&file, random.below(written), random.below(8)))?;
    Ok(format!("{flips} bits flipped"))
}

fn flip(file: &File, place: u64, bit: u64) -> io::Result<()> {
    let mut byte = [0];
    file.read_exact_at(&mut byte, place)?;
    file.write_all_at(&[byte[0] ^ 1 << bit], place)
}

impl Fault for Damage {
    fn timing(&self) -> FaultTiming {
        FaultTiming::of(0..1_500, 500..2_000)
    }

    fn inject(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        self.victim = context.random.index(context.cluster.configs.len());
        context.cluster.allow_end(self.victim, UnexpectedEnd::RestartEmpty);
        context.cluster.kill(self.victim)?;
        let config = &context.cluster.configs[self.victim];
        let files = files(&config.dir)?;
        let file = &files[context.random.index(files.len())];
        let done = damage_file(file, context.random)?;
        let name = file.strip_prefix(&config.dir).unwrap_or(file);
        context.fault_log.record(format!("{}: {}: {done}", config.id, name.display()));
        Ok(())
    }

    fn lift(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        context.cluster.start(self.victim)?;
        let healed = context.cluster.wait_until_recovered()?;
        context.fault_log.record(format!("recovered after {:.1} s", healed.as_secs_f64()));
        Ok(())
    }
}
