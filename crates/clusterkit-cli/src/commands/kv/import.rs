//! `clusterkit kv import`: sets the keys of an export.

use std::path::Path;

use clusterkit_api::code;
use clusterkit_bulk::transfer::kv::{Line, put};
use clusterkit_client::Admin;

use super::super::Target;
use super::super::failover::KnownNodes;
use super::super::transfer::{LineReader, unless_ctrl_c};
use super::name;
use super::progress::{Plan, Steps, TransferProgress};
use super::resume::{command, resumable};
use crate::cli::KvRemote;
use crate::failure::{Failure, Result};

/// Maximum number of keys per batch.
const BATCH_KEYS_MAX: usize = 256;

pub(super) async fn import(file: &Path, offset: u64, to: &KvRemote) -> Result {
    let target = Target::new(to)?;
    let (path, mut nodes) = (target.path("/v1/kv/batch"), KnownNodes::new(target.admin));
    let (mut input, total) = LineReader::open(file, "a valid line of an export").await?;
    let plan = Plan { verb: "imported", steps: Steps::Bytes, done: offset, total };
    let mut progress = TransferProgress::new(plan, to.remote.output());
    // All keys before this offset are set, now or by an earlier run.
    let mut done = 0;
    let importing = async {
        input.skip(offset).await?;
        loop {
            done = input.offset;
            let lines = input.batch(BATCH_KEYS_MAX, Line::parse).await?;
            if lines.is_empty() {
                return Ok(());
            }
            nodes.request(async |admin| send(admin, &path, &lines, input.line).await).await?;
            progress.advance(lines.len(), input.offset);
        }
    };
    let outcome = unless_ctrl_c(importing).await;
    outcome.map_err(|failure| resumable(failure, |failure| resume(file, to, done, failure)))?;
    progress.report()
}

/// Describes how to continue the import after the acknowledged bytes.
fn resume(file: &Path, to: &KvRemote, offset: u64, failure: &Failure) -> Option<String> {
    let input = if file == Path::new("-") { " and the same input" } else { "" };
    let at = |offset: u64| {
        let offset = offset.to_string();
        let words = if offset == "0" { vec![] } else { vec!["--offset", &offset] };
        format!("`{}`{input}", command("import", &file.display().to_string(), &words, to))
    };
    match failure {
        Failure::ImportLine { behind, .. } => {
            Some(format!("{} after the line is corrected, or skip the line with {}", at(offset), at(*behind)))
        }
        _ => (offset > 0).then(|| at(offset)),
    }
}

/// Sends a batch whose last line has the number `line`.
async fn send(admin: &Admin, path: &str, lines: &[Line], line: u64) -> Result {
    let results = lines.iter().zip(put(admin, path, lines).await?.results);
    let mut failed = results.filter_map(|(line, result)| Some((line, result.error?)));
    let Some((first, error)) = failed.next() else { return Ok(()) };
    let key = name(first.key.as_deref(), first.key_base64.as_deref()).to_string();
    let count = 1 + failed.count();
    let is_invalid = [code::INVALID_VALUE, code::TOO_LARGE].iter().any(|code| code.name() == error.code);
    Err(Failure::ImportRefused { line, count, key, detail: error.detail, is_invalid })
}
