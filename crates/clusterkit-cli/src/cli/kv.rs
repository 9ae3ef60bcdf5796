//! The command line of `kv`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use super::{KeyText, values};
use crate::config::Span;

#[derive(Debug, Subcommand)]
pub(crate) enum Kv {
    /// Print the value of a key, byte for byte
    #[command(after_help = values::<ReadMode>("--read") + "

Exit code: 0 the key exists, 1 it does not.

Examples:
  clusterkit kv get user:1
  clusterkit kv get base64:/wA=     a binary key, as scan shows it
  clusterkit kv get picture > picture.png
  clusterkit kv get user:1 --read any -o json")]
    Get {
        /// Key, as text or as base64:...
        key: KeyText,
        #[command(flatten)]
        freshness: Freshness,
    },
    /// Set the value of a key, from the command line or from standard input
    #[command(after_help = values::<AckMode>("--ack") + "

Examples:
  clusterkit kv put user:1 Ada
  clusterkit kv put picture < picture.png
  clusterkit kv put session:1 x --ttl 30m
  clusterkit kv put lock me --if-absent")]
    Put(KvPut),
    /// Delete a key, all keys with a prefix, or all keys of a namespace
    #[command(after_help = "\
Examples:
  clusterkit kv del user:1
  clusterkit kv del --prefix session:
  clusterkit kv del --all --ns test")]
    #[command(group = ArgGroup::new("what").required(true))]
    Del {
        /// Key, as text or as base64:...
        #[arg(group = "what")]
        key: Option<KeyText>,
        /// Delete all keys with this prefix
        #[arg(long, group = "what", allow_hyphen_values = true, value_parser = KeyText::prefix_of_some())]
        prefix: Option<KeyText>,
        /// Delete all keys of the namespace
        #[arg(long, group = "what")]
        all: bool,
        /// Delete the key only if it has this version
        #[arg(long, value_name = "VERSION", value_parser = version, conflicts_with_all = ["prefix", "all"])]
        if_version: Option<u64>,
    },
    /// List keys, optionally only those with a prefix
    #[command(after_help = "\
Examples:
  clusterkit kv scan
  clusterkit kv scan user: --limit 20 --values")]
    Scan {
        /// Prefix of the keys [default: all keys of the namespace]
        #[arg(default_value = "", hide_default_value = true, value_parser = KeyText::prefix())]
        prefix: KeyText,
        /// Maximum number of keys, 1 to 1000
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1_000))]
        limit: u32,
        /// Continue after an earlier page, with the cursor that it printed
        #[arg(long)]
        cursor: Option<String>,
        /// Show the values, too
        #[arg(long)]
        values: bool,
    },
    /// Add to the integer value of a key, and print the result
    #[command(after_help = "Examples:\n  clusterkit kv incr visits\n  clusterkit kv incr stock --by -3")]
    Incr {
        /// Key, as text or as base64:...
        key: KeyText,
        /// Number to add; may be negative
        #[arg(long, value_name = "N", default_value = "1", allow_negative_numbers = true, value_parser = whole_number)]
        by: i64,
    },
    /// Set the value of a key, and print the old value
    #[command(after_help = "Example:\n  clusterkit kv getset token new-secret")]
    Getset {
        /// Key, as text or as base64:...
        key: KeyText,
        /// New value, as text
        value: String,
    },
    /// Show the remaining time to live of a key
    #[command(after_help = "Example:\n  clusterkit kv ttl session:1")]
    Ttl {
        /// Key, as text or as base64:...
        key: KeyText,
    },
    /// Print the changes of a key, or of all keys with a prefix, until Ctrl-C
    #[command(after_help = "\
Any node reports the changes of all keys. If the node stops, the watch continues at another node. Changes that no node still \
has are reported as lost. If the watch ends, the error message contains the command that continues it.

Examples:
  clusterkit kv watch --key user:1
  clusterkit kv watch --prefix user: -o json | jq .key")]
    Watch(KvWatch),
    /// Write keys and values to a file or standard output, one JSON object per line
    #[command(after_help = "\
An export is not a consistent snapshot: it has the old or the new value of keys that change during the export. \
If the export is interrupted, by Ctrl-C too, the error message contains the command that continues it.

Examples:
  clusterkit kv export --file all.ndjson
  clusterkit kv export --file all.ndjson --resume
  clusterkit kv export user: | gzip > users.ndjson.gz")]
    Export(KvExport),
    /// Set the keys of an export
    #[command(after_help = "\
Existing keys are overwritten; keys that are not in the export stay unchanged. If the import is interrupted, by Ctrl-C too, the \
error message contains the command that continues it.

Examples:
  clusterkit kv import all.ndjson
  gunzip -c users.ndjson.gz | clusterkit kv import -")]
    Import {
        /// File written by kv export; - reads standard input
        file: PathBuf,
        /// Number of bytes to skip, to continue an interrupted import
        #[arg(long, value_name = "BYTES", default_value_t = 0)]
        offset: u64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReadMode {
    /// Any replica responds; the result can be stale
    Any,
    /// The leader responds; the result can be stale during a change of leader
    Leader,
    /// The result includes all acknowledged writes, except those with `--ack leader`
    Linearizable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum AckMode {
    /// Do not wait for replication; the write is lost if the leader fails soon
    Leader,
    /// All in-sync replicas have the write on disk; it survives as long as one of them does
    Quorum,
    /// Every replica has the write on disk; refused while a replica is unavailable
    All,
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Freshness {
    /// Consistency of the read: any, leader or linearizable. With any, a node answers even without a majority
    #[arg(long, default_value = "linearizable", value_name = "MODE", hide_possible_values = true)]
    pub(crate) read: ReadMode,
}

#[derive(Debug, Args)]
pub(crate) struct KvPut {
    /// Key, as text or as base64:...
    pub(crate) key: KeyText,
    /// Value, as text [default: read from standard input]
    pub(crate) value: Option<String>,
    /// Time to live, as in 30s, 5m or 2h [default: the key does not expire]
    #[arg(long, value_name = "TIME", conflicts_with = "keep_ttl")]
    pub(crate) ttl: Option<Span>,
    /// Keep the expiry time of the value that is replaced
    #[arg(long)]
    pub(crate) keep_ttl: bool,
    /// Set the key only if it has this version
    #[arg(long, value_name = "VERSION", value_parser = version, conflicts_with = "if_absent")]
    pub(crate) if_version: Option<u64>,
    /// Set the key only if it does not exist
    #[arg(long)]
    pub(crate) if_absent: bool,
    /// When the write is acknowledged; the values are listed below
    #[arg(long, default_value = "quorum", value_name = "MODE", hide_possible_values = true)]
    pub(crate) ack: AckMode,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("what").required(true))]
pub(crate) struct KvWatch {
    /// Watch one key
    #[arg(long, group = "what", allow_hyphen_values = true)]
    pub(crate) key: Option<KeyText>,
    /// Watch all keys with this prefix; an empty prefix means all keys
    #[arg(long, group = "what", allow_hyphen_values = true, value_parser = KeyText::prefix())]
    pub(crate) prefix: Option<KeyText>,
    /// With --prefix: watch only the keys of this partition
    #[arg(long, value_name = "N", conflicts_with = "key")]
    pub(crate) partition: Option<u32>,
    /// Continue after the change with this id, as shown by -o json
    #[arg(long, value_name = "ID")]
    pub(crate) after: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct KvExport {
    /// Prefix of the keys [default: all keys of the namespace]
    #[arg(default_value = "", hide_default_value = true, value_parser = KeyText::prefix())]
    pub(crate) prefix: KeyText,
    /// Output file; it appears once the export is complete [default: standard output]
    #[arg(long)]
    pub(crate) file: Option<PathBuf>,
    /// Continue an interrupted export to the same file, if there is one
    #[arg(long, requires = "file")]
    pub(crate) resume: bool,
    /// Continue an interrupted export to standard output, with the cursor from its error message
    #[arg(long, conflicts_with = "file")]
    pub(crate) cursor: Option<String>,
    #[command(flatten)]
    pub(crate) freshness: Freshness,
}

fn version(text: &str) -> Result<u64, &'static str> {
    text.parse().map_err(|_| "a version is a number, as shown by put and scan")
}

fn whole_number(text: &str) -> Result<i64, &'static str> {
    text.parse().map_err(|_| "expected an integer, as in 3 or -3")
}
