//! `clusterkit kv watch`: prints changes of keys.

use axum::http::Request;
use bytes::Bytes;
use clusterkit_api::kv::json::{KvChange, WatchPositions};
use clusterkit_api::text::Query;
use clusterkit_client::EventStream;
use serde_json::json;

use super::super::failover::KnownNodes;
use super::super::transfer::unless_ctrl_c;
use super::super::{Target, print_event};
use super::resume::{command, resumable};
use super::{name, shown};
use crate::cli::{KvRemote, KvWatch, Output};
use crate::failure::{Failure, Result};
use crate::terminal::note;

/// Maximum length of a position in a command that the user is to run, in bytes: enough for about 1,000 partitions.
const AFTER_BYTES_MAX: usize = 16 << 10;

/// A watch that survives the failure of a node.
struct Watch<'a> {
    to: &'a KvRemote,
    path: String,
    /// The options that select the keys.
    selection: Vec<String>,
    /// The position after the last change that was shown.
    positions: WatchPositions,
    nodes: KnownNodes,
}

pub(super) async fn watch(options: &KvWatch, to: &KvRemote) -> Result {
    let mut watch = Watch::new(options, to)?;
    let Err(failure) = unless_ctrl_c(watch.follow()).await;
    Err(resumable(failure, |failure| watch.resume().filter(|_| !failure.is_invalid_argument())))
}

impl<'a> Watch<'a> {
    fn new(options: &KvWatch, to: &'a KvRemote) -> Result<Self> {
        let target = Target::new(to)?;
        let (name, keys) = match (&options.key, &options.prefix) {
            (Some(key), _) => ("key", key),
            (None, prefix) => ("prefix", prefix.as_ref().expect("one of the two options is required")),
        };
        let mut selection = vec![format!("--{name}={keys}")];
        selection.extend(options.partition.map(|partition| format!("--partition={partition}")));
        let query = Query::new().bytes(name, keys.as_bytes()).option("partition", options.partition);
        let mut positions = WatchPositions::default();
        positions.update(options.after.as_deref().unwrap_or_default());
        let path = target.path(&query.after("/v1/kv/watch"));
        Ok(Self { to, path, selection, positions, nodes: KnownNodes::new(target.admin) })
    }

    /// Prints changes until an error occurs.
    async fn follow(&mut self) -> Result<!> {
        let mut stream = self.nodes.current.stream(self.request()).await?;
        loop {
            let printing = print_changes(stream, &mut self.positions, self.to.remote.output());
            self.nodes.discover_during(printing).await?;
            stream = self.nodes.reopen(&self.request()).await?;
            note(&format!("the watch continues at {}", self.nodes.current.url()));
        }
    }

    fn request(&self) -> Request<Bytes> {
        Request::post(&self.path).body(self.positions.to_string().into()).expect("an escaped path is valid")
    }

    /// Returns the command that continues the watch after the last change, if it isn't too long.
    fn resume(&self) -> Option<String> {
        let after = self.positions.to_string();
        if after.is_empty() || after.len() > AFTER_BYTES_MAX {
            return None;
        }
        let mut words: Vec<_> = self.selection.iter().map(String::as_str).collect();
        words.extend(["--after", &after]);
        if self.to.remote.output() == Output::Json {
            words.push("--json");
        }
        let mut to = self.to.clone();
        to.remote.endpoint = to.remote.endpoint.at(self.nodes.current.url());
        Some(format!("`{}`", command("watch", "", &words, &to)))
    }
}

/// Prints changes until the stream ends, and keeps `positions` up to date.
async fn print_changes(mut stream: EventStream, positions: &mut WatchPositions, output: Output) -> Result {
    while let Some(event) = stream.next().await {
        let (has_id, mut position) = (event.id.is_some(), event.id);
        if let Some(data) = event.data {
            let change: KvChange = serde_json::from_str(&data).map_err(Failure::Event)?;
            let mut printed = json!(change);
            if let Some(id) = &position {
                printed["id"] = id.as_str().into();
            }
            print_event(output, &printed, |_| sentence(&change))?;
            position = position.or(change.position);
        }
        // An id replaces everything, including the position `lost`.
        if has_id {
            *positions = WatchPositions::default();
        }
        positions.update(&position.unwrap_or_default());
    }
    Ok(())
}

fn sentence(change: &KvChange) -> String {
    if change.kind == "lost" {
        return format!("lost     changes of partition-{}; read its keys again", change.partition);
    }
    let key = name(change.key.as_deref(), change.key_base64.as_deref());
    let value = match (&change.value_base64, change.value_bytes) {
        (Some(value), _) => format!("  {}", shown(value)),
        (None, Some(bytes)) => format!("  {bytes} bytes"),
        (None, None) => String::new(),
    };
    format!("{:<7}  {key}  version {}{value}", change.kind, change.version.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command, Kv, RemoteCommand};

    #[test]
    fn the_command_that_continues_a_watch_keeps_its_partition() {
        let typed = ["clusterkit", "kv", "watch", "--prefix=a", "--partition=7", "--after", "7:1:1"];
        let Command::Kv(RemoteCommand { command: Kv::Watch(options), to }) = Cli::parse_from(typed).command
        else {
            panic!("a watch")
        };
        let watch = Watch::new(&options, &to).expect("a URL");
        assert_eq!(
            watch.resume(),
            Some(format!("`{} --url {}`", typed.join(" "), watch.nodes.current.url()))
        );
    }

    #[test]
    fn a_change_is_printed_as_one_line() {
        let check = |json: &str, expect: &str| {
            assert_eq!(sentence(&serde_json::from_str(json).expect("a change")), expect);
        };
        check(
            r#"{"kind":"put","partition":1,"key":"a","version":3,"value_base64":"aGk=","value_bytes":2}"#,
            "put      a  version 3  hi",
        );
        check(
            r#"{"kind":"put","partition":1,"key":"a","version":3,"value_bytes":70000}"#,
            "put      a  version 3  70000 bytes",
        );
        check(
            r#"{"kind":"deleted","partition":1,"key_base64":"/w==","version":4}"#,
            "deleted  base64:/w==  version 4",
        );
        check(r#"{"kind":"lost","partition":5}"#, "lost     changes of partition-5; read its keys again");
    }
}
