//! `clusterkit kv export`: writes keys to a file or standard output.
//!
//! If an export is interrupted by Ctrl-C or an error, the error message contains the command that continues it. That
//! command neither skips nor repeats a key.

use clusterkit_api::kv::ScanCursor;
use clusterkit_api::text::Query;
use clusterkit_bulk::transfer::{Page, kv};
use clusterkit_client::Admin;

use super::super::Target;
use super::super::failover::KnownNodes;
use super::super::status::warn_of_stale_export;
use super::super::transfer::{unless_ctrl_c, write_export};
use super::partial::{ExportSubject, PartialFile};
use super::progress::{Plan, Steps, TransferProgress};
use super::resume::{command, resumable};
use crate::cli::{KvExport, KvRemote, ReadMode, value_name};
use crate::failure::Result;

/// Number of keys per page.
const PAGE_KEYS: u32 = 500;

/// The destination of the lines, and how much of the export was written.
#[derive(Default)]
struct Sink {
    /// The file, or `None` for standard output.
    file: Option<PartialFile>,
    /// The cursor of the next page. `None` before the first page and after the last one.
    cursor: Option<String>,
    /// Number of bytes of whole pages on standard output.
    bytes: u64,
    /// Whether a part of the next page may have been written to standard output.
    is_torn: bool,
}

impl Sink {
    fn open(options: &KvExport, to: &KvRemote, cluster: Option<String>) -> Result<Self> {
        let Some(file) = options.file.as_ref().filter(|file| file.as_os_str() != "-") else {
            return Ok(Self { cursor: options.cursor.clone(), ..Self::default() });
        };
        let subject = ExportSubject { cluster, ns: to.ns.clone(), prefix: options.prefix.to_string() };
        let file = PartialFile::open(file, subject, options.resume)?;
        Ok(Self { cursor: file.cursor().map(str::to_owned), file: Some(file), ..Self::default() })
    }

    fn write(&mut self, page: &Page) -> Result {
        let lines = &page.lines;
        match (&mut self.file, &page.next_cursor) {
            (Some(file), Some(next)) => file.add(lines, next)?,
            (Some(file), None) => file.finish(lines)?,
            (None, _) => {
                self.is_torn = true;
                write_export(lines)?;
                self.is_torn = false;
                self.bytes += lines.len() as u64;
            }
        }
        self.cursor.clone_from(&page.next_cursor);
        Ok(())
    }

    /// Describes how to continue the export. `at` returns the command with additional options. Returns `None`
    /// if nothing was written yet.
    fn resume(&self, at: impl Fn(&[&str]) -> String) -> Option<String> {
        // The reader of a pipe may have ended before it stored everything.
        let written =
            format!("the first {} bytes of this output; if you have fewer, start again", self.bytes);
        if let Some(partial) = &self.file {
            let file = partial.file.display().to_string();
            return partial.cursor().map(|_| format!("`{}`", at(&["--file", &file, "--resume"])));
        }
        match self.cursor.as_deref() {
            Some(cursor) => {
                Some(format!("`{}`, and append its output to {written}", at(&["--cursor", cursor])))
            }
            None if self.is_torn => Some(format!("`{}`, from the beginning", at(&[]))),
            None => None,
        }
    }
}

pub(super) async fn export(options: &KvExport, to: &KvRemote) -> Result {
    let target = Target::new(to)?;
    warn_of_stale_export(&target.admin, options.freshness.read).await;
    // Without the status, the export still works.
    let status = target.admin.status().await.ok();
    let total = status.as_ref().map(|status| status.partitions.total.into());
    let mut sink = Sink::open(options, to, status.and_then(|status| Some(status.cluster?.id)))?;
    let done = partitions_done(sink.cursor.as_deref());
    let plan = Plan { verb: "exported", steps: Steps::Partitions, done, total };
    let mut progress = TransferProgress::new(plan, to.remote.output());
    let outcome = unless_ctrl_c(write(&target, options, &mut sink, &mut progress)).await;
    outcome.map_err(|failure| {
        let read = value_name(&options.freshness.read);
        let read =
            if options.freshness.read == ReadMode::Linearizable { vec![] } else { vec!["--read", &read] };
        let resume_command =
            |words: &[&str]| command("export", &options.prefix.to_string(), &[words, &read].concat(), to);
        resumable(failure, |failure| sink.resume(resume_command).filter(|_| !failure.is_invalid_argument()))
    })?;
    match sink.file {
        Some(_) => progress.report()?,
        None => progress.finish(),
    }
    Ok(())
}

/// Returns how many partitions are complete. A scan reads the partitions one after the other.
fn partitions_done(cursor: Option<&str>) -> u64 {
    cursor.and_then(ScanCursor::parse).map_or(0, |cursor| cursor.partition.0.into())
}

/// Writes all pages. While a page is written, the next one is requested.
async fn write(
    target: &Target,
    options: &KvExport,
    sink: &mut Sink,
    progress: &mut TransferProgress,
) -> Result {
    let query = Query::new().bytes("prefix", options.prefix.as_bytes()).set("limit", PAGE_KEYS);
    let query = query.flag("values", true).set("read", value_name(&options.freshness.read));
    let request = |admin: &Admin, cursor: Option<&str>| {
        let path = target.path(&query.clone().option("cursor", cursor).after("/v1/kv"));
        tokio::spawn(kv::export(admin.clone(), path))
    };
    let (mut nodes, mut requested) = (KnownNodes::new(target.admin.clone()), None);
    loop {
        let receive = async |admin: &Admin| {
            let task = requested.take().unwrap_or_else(|| request(admin, sink.cursor.as_deref()));
            task.await.expect("the task does not panic")
        };
        let listing = nodes.request(receive).await?;
        requested = listing.next_cursor.as_deref().map(|next| request(&nodes.current, Some(next)));
        let page = kv::format(listing);
        sink.write(&page)?;
        progress.advance(page.count, partitions_done(page.next_cursor.as_deref()));
        if requested.is_none() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_export_continues_after_the_last_whole_page() {
        let check = |cursor: Option<&str>, is_torn, expect: Option<&str>| {
            let sink = Sink { file: None, cursor: cursor.map(str::to_owned), bytes: 70, is_torn };
            assert_eq!(sink.resume(|words| words.join(" ")).as_deref(), expect);
        };
        check(None, false, None);
        let resume = "`--cursor AA`, and append its output to the first 70 bytes of this output; if you have fewer, start again";
        check(Some("AA"), false, Some(resume));
        check(Some("AA"), true, Some(resume));
        check(None, true, Some("``, from the beginning"));
    }
}
