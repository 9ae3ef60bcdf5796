//! The command line.

mod access;
mod bench;
mod graph;
mod key;
mod kv;
mod queue;
mod remote;

use std::path::PathBuf;

use clap::builder::styling::{AnsiColor, Styles};
use clap::{Args, Parser, Subcommand, ValueEnum};

pub(crate) use self::access::*;
pub(crate) use self::bench::*;
pub(crate) use self::graph::*;
pub(crate) use self::key::{KeyText, is_visible};
pub(crate) use self::kv::*;
pub(crate) use self::queue::*;
pub(crate) use self::remote::*;

use crate::config::{Layer, Span};
use crate::demo::{RATE_MAX, Scenario};
use crate::dev::NODES_MAX;

/// Maximum width of help texts, in columns.
const WIDTH: usize = 100;

const STYLES: Styles = Styles::styled()
    .header(AnsiColor::Green.on_default().bold())
    .usage(AnsiColor::Green.on_default().bold())
    .literal(AnsiColor::Cyan.on_default().bold())
    .placeholder(AnsiColor::Cyan.on_default());

/// Run and operate ClusterKit: replicated key-value store, work queues and graph store
#[derive(Debug, Parser)]
#[command(name = "clusterkit", version, styles = STYLES, max_term_width = WIDTH, disable_help_subcommand = true, after_help = "\
Examples:
  clusterkit dev --nodes 3          a test cluster of three nodes on this machine
  clusterkit serve --node-id node-1 --bootstrap
  clusterkit status")]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node
    #[command(after_help = SERVE_HELP)]
    Serve(Box<Serve>),
    /// Run a node for a program in any language that keeps its own data
    #[command(after_help = "\
The program connects to --socket, and uses the gRPC service clusterkit.cluster.v1.OwnerService. The node joins its cluster when \
the program has attached, and ends when the program ends. It has no key-value store, queues or graph store, so their settings have \
no effect. The default cluster name is clusterkit-sidecars. See docs/sidecar.md.

Example:
  clusterkit sidecar --node-id node-1 --socket node-1.sock --in-memory --metadata app=10.0.0.1:9000")]
    Sidecar(Box<Sidecar>),
    /// Run a test cluster of several processes on this machine
    #[command(after_help = "\
Examples:
  clusterkit dev                           three nodes; their data is deleted at exit
  clusterkit dev --nodes 5 --data ./play   five nodes; their data is kept for the next run

Ctrl-C stops all nodes.")]
    Dev(Dev),
    /// Inject faults into a test cluster under load, and check that no acknowledged write is lost
    #[command(after_help = "Without --scenario, a shell takes commands such as kill 2, partition 1|2,3 and heal; help lists them.\n\n".to_owned() + &values::<Scenario>("--scenario") + "\n\n" + &values::<Service>("--service") + "

Exit code: 0 if no acknowledged write was lost or applied twice and, for planned changes (add-remove, drain, move-hot, \
replace, rolling-restart, rotate-credentials), clients saw no error; 1 otherwise.

Examples:
  clusterkit demo
  clusterkit demo --scenario kill-leader --trials 20
  clusterkit demo --scenario rolling-restart --rate 2000 --json
  clusterkit demo --scenario drain --raw-clients --json
  clusterkit demo --service queue --scenario kill-leader")]
    Demo(Demo),
    /// Measure the throughput and latency of a cluster
    #[command(subcommand)]
    Bench(Bench),
    /// Show the health of the cluster, its nodes and its partitions
    #[command(after_help = values::<WaitFor>("--wait") + "

Exit code: 0 healthy, 1 degraded or the request was refused, 2 unavailable, 3 the node could not be reached. With --wait, 0 as soon as the state is reached.

Examples:
  clusterkit status
  clusterkit status --wait healthy --timeout 60s && ./deploy-next
  clusterkit status --watch
  clusterkit status -o json --context prod")]
    Status(Status),
    /// Show a live dashboard of health, requests, nodes and events in the terminal
    #[command(
        after_help = "q or Ctrl-C ends the dashboard. If the node fails, another node continues.\n\nExample:\n  clusterkit top --context prod"
    )]
    Top(Endpoint),
    /// Check whether one node is ready for requests; for health checks of containers
    #[command(after_help = "\
Exit code: 0 ready, 1 not ready, 3 the node could not be reached.

Example:
  clusterkit ready --url http://127.0.0.1:8080")]
    Ready(Endpoint),
    /// Show nodes, drain them and remove them from the cluster
    #[command(subcommand)]
    Node(RemoteCommand<Node, Remote>),
    /// Show partitions, move them, and find the partition of a key
    #[command(subcommand)]
    Partition(RemoteCommand<Partition, Remote>),
    /// Show partitions whose data is on missing disks, and accept the loss
    #[command(subcommand)]
    DataLoss(RemoteCommand<DataLoss, Remote>),
    /// Make a new cluster from one surviving node after the majority of the nodes is lost for good
    #[command(after_help = "\
Stop all nodes of the cluster first, then run this command on the machine of the surviving node. Without --yes it only shows \
which data the node has. With --yes the node becomes the only member of a new cluster. The new cluster refuses nodes of the \
old cluster; start them with empty data directories to add them again.

Examples:
  clusterkit recover --data-dir ./data-3
  clusterkit recover --data-dir ./data-3 --yes")]
    Recover(Recover),
    /// Read, write, watch, export and import keys
    #[command(subcommand)]
    Kv(RemoteCommand<Kv>),
    /// Create, read and query the nodes and edges of a graph
    #[command(subcommand)]
    Graph(RemoteCommand<Graph>),
    /// Add jobs to work queues, process them, and manage queues
    #[command(subcommand)]
    Queue(RemoteCommand<Queue>),
    /// Define which permissions users can have
    #[command(subcommand)]
    Role(RemoteCommand<Role, Remote>),
    /// Create users, and give them roles
    #[command(subcommand)]
    User(RemoteCommand<User, Remote>),
    /// Create and revoke the tokens of users and of joining nodes
    #[command(subcommand)]
    Token(RemoteCommand<Token, Remote>),
    /// Show and replace the certificate authority of the cluster
    #[command(subcommand)]
    Ca(RemoteCommand<Ca, Remote>),
    /// Save the addresses and credentials of clusters, and switch between them
    #[command(subcommand)]
    Context(Context),
    /// Show recent events of the cluster
    #[command(after_help = "\
Examples:
  clusterkit events
  clusterkit events --follow
  clusterkit events --follow -o json | jq .kind")]
    Events(Events),
    /// Print the completion script for a shell
    #[command(after_help = "\
Examples:
  source <(clusterkit completions bash)
  clusterkit completions fish > ~/.config/fish/completions/clusterkit.fish")]
    Completions {
        /// Shell that loads the script
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    #[command(after_help = "Example:\n  clusterkit man ~/.local/share/man/man1")]
    Man {
        /// Directory for the pages; it is created if it is missing
        dir: PathBuf,
    },
    /// Show the version of this program
    #[command(after_help = "Example:\n  clusterkit version -o json")]
    Version(Format),
}

const SERVE_HELP: &str = "\
Options override environment variables, which override the --config file, which overrides the defaults. \
The option --some-name is the variable CK_SOME_NAME in the environment and the key some_name in the file. The older variables \
NODE_ID, NODE_NAME, HTTP_ADDR, RAFT_ADDR, BOOTSTRAP, JOIN_ADDR and DATA_DIR are read, too.

Exit code: 0 after an orderly stop, 1 if the node could not start or failed, 2 if a setting is invalid.

Examples:
  clusterkit serve --node-id node-1 --bootstrap
  clusterkit serve --node-id node-2 --http-addr 127.0.0.1:8081 --listen 127.0.0.1:7001 \\
      --data-dir ./data-2 --seeds 127.0.0.1:8080
  clusterkit serve --node-id node-1 --expect 3 --seeds 10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000 \\
      --listen :7000 --http-addr :8080 --join-token-file founding.token
  CK_NODE_ID=node-1 clusterkit serve --config node.yaml";

#[derive(Debug, Args)]
pub(crate) struct Serve {
    /// Configuration file; the name must end in .yaml, .yml or .toml
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) settings: Layer,
    /// Stop when standard input is closed, which happens when the parent process ends
    #[arg(long, hide = true)]
    pub(crate) parent_pipe: bool,
    /// Inject the network faults that the parent process writes to standard input; used by demo
    #[arg(long, hide = true, requires = "parent_pipe")]
    pub(crate) parent_faults: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Sidecar {
    /// Path of the Unix socket for the program; only the same user can connect
    #[arg(long, value_name = "FILE")]
    pub(crate) socket: PathBuf,
    /// The program loses its data at a restart, so that its replicas must be copied from other nodes
    #[arg(long)]
    pub(crate) in_memory: bool,
    #[command(flatten)]
    pub(crate) node: Serve,
}

#[derive(Debug, Args)]
pub(crate) struct Dev {
    /// Number of nodes, 1 to 9 [default: 3, or as many as the directory of --data has]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    pub(crate) nodes: Option<u32>,
    /// Directory for the data of all nodes; the data stays after exit [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Number of partitions of a new cluster [default: 64]
    #[arg(long, value_name = "N")]
    pub(crate) partitions: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct Demo {
    /// Number of nodes, 1 to 9 [default: 3, or 4 for drain and move-hot]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    pub(crate) nodes: Option<u32>,
    /// Fault or planned change; the values are listed below [default: an interactive shell]
    #[arg(long, value_name = "NAME", hide_possible_values = true)]
    pub(crate) scenario: Option<Scenario>,
    /// Service that the clients use during the test; the values are listed below
    #[arg(
        long,
        default_value = "kv",
        value_name = "NAME",
        hide_possible_values = true,
        requires = "scenario"
    )]
    pub(crate) service: Service,
    /// Use plain HTTP clients without retries; each client uses one node while its /readyz reports ready, as
    /// behind a load balancer
    #[arg(long, requires = "scenario")]
    pub(crate) raw_clients: bool,
    /// Number of runs, each with a new cluster
    #[arg(long, value_name = "N", default_value = "1", requires = "scenario", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) trials: u32,
    /// Load, in writes or jobs per second
    #[arg(long, value_name = "N", default_value = "500", value_parser = clap::value_parser!(u32).range(1..=i64::from(RATE_MAX)))]
    pub(crate) rate: u32,
    /// Seconds that the load continues after the fault
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(u64).range(0..=3600))]
    pub(crate) seconds: u64,
    #[command(flatten)]
    pub(crate) format: Format,
}

/// Service that `demo` tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Service {
    /// Clients set keys and increment counters
    Kv,
    /// Clients create graph nodes and edges between them
    Graph,
    /// Clients enqueue jobs, and workers process them; some workers crash
    Queue,
}

/// Output format of a command.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Format {
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", overrides_with = "json")]
    output: Output,
    /// Print JSON, like -o json
    #[arg(long, overrides_with = "output")]
    json: bool,
}

impl Format {
    pub(crate) fn output(self) -> Output {
        if self.json { Output::Json } else { self.output }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    Table,
    Json,
}

#[derive(Debug, Args)]
pub(crate) struct Status {
    #[command(flatten)]
    pub(crate) remote: Remote,
    /// Wait until the cluster reaches this state; the values are listed below
    #[arg(long, value_name = "STATE", hide_possible_values = true, conflicts_with = "watch")]
    pub(crate) wait: Option<WaitFor>,
    /// Maximum time to wait with --wait, as in 30s or 5m
    #[arg(long, value_name = "TIME", default_value = "60s", requires = "wait")]
    pub(crate) timeout: Span,
    /// Refresh the status every second, until Ctrl-C
    #[arg(long)]
    pub(crate) watch: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum WaitFor {
    /// Every partition has a leader and all its replicas in sync
    Healthy,
    /// All data can be read and written, but replicas or nodes may be missing
    Available,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Node {
    /// List all nodes
    #[command(after_help = "Example:\n  clusterkit node list")]
    List,
    /// Show one node
    #[command(after_help = "Example:\n  clusterkit node show node-2")]
    Show(NodeName),
    /// Move all partitions off a node, then take the node out of the cluster; waits until it has left
    #[command(after_help = "\
Ctrl-C stops this command, but the node continues to drain. Use cancel-drain to stop the drain.

Exit code: 0 the node has left, 1 the drain was refused, cancelled or cannot finish, or the vote of the node is still needed, 130 interrupted while the drain continues.

Examples:
  clusterkit node drain node-2 --dry-run
  clusterkit node drain node-2
  clusterkit node drain node-2 --no-wait
  clusterkit node cancel-drain node-2")]
    Drain(Drain),
    /// Cancel the drain of a node; the node stays in the cluster
    #[command(after_help = "Example:\n  clusterkit node cancel-drain node-2")]
    CancelDrain(NodeName),
    /// Allow a drained node to join again when its process runs, or cancel its unfinished drain
    #[command(after_help = "Example:\n  clusterkit node rejoin node-2")]
    Rejoin(NodeName),
    /// Remove a node from the list of nodes after it has left; with --force, also if it is lost for good
    #[command(after_help = "\
Examples:
  clusterkit node remove node-2
  clusterkit node remove node-2 --force --yes   the machine or its disk is lost for good")]
    Remove {
        /// Node id
        node: String,
        /// Remove the node even if it still has replicas; refused if a partition would lose its last complete
        /// replica, or fall below a configured `min_in_sync`
        #[arg(long, requires = "yes")]
        force: bool,
        /// Confirm the removal
        #[arg(long)]
        yes: bool,
    },
    /// Check whether a node can be stopped now without making any partition unavailable
    #[command(after_help = "\
Exit code: 0 the node can be stopped, 1 it should not be stopped now.

Examples:
  clusterkit node stop-check node-2 && ssh node-2 reboot
  clusterkit node stop-check node-2 --wait 5m && ssh node-2 systemctl restart clusterkit")]
    StopCheck {
        /// Node id [default: the node at --url, CK_URL or the current context]
        node: Option<String>,
        /// Wait at most this long until the node can be stopped, as in 30s or 5m
        #[arg(long, value_name = "TIME")]
        wait: Option<Span>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct NodeName {
    /// Node id
    pub(crate) node: String,
}

#[derive(Debug, Args)]
pub(crate) struct Drain {
    /// Node id
    pub(crate) node: String,
    /// Return as soon as the drain has started
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Show where each partition would move, and change nothing
    #[arg(long, conflicts_with = "no_wait")]
    pub(crate) dry_run: bool,
    /// Succeed if the node is not a member, because it has never joined, or was removed and has no vote
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) ignore_not_found: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Partition {
    /// List all partitions with their leaders and replicas
    #[command(after_help = "Example:\n  clusterkit partition list")]
    List,
    /// Show the leader, replicas, health and epochs of a partition, and its pending hooks
    #[command(after_help = "Example:\n  clusterkit partition explain 17")]
    Explain {
        /// Partition, as 17 or partition-17
        partition: String,
    },
    /// Move the leadership of a partition to a node; the node first copies the partition if it has no replica
    #[command(after_help = "\
The node hands another partition over in exchange, so that the number of partitions per leader stays balanced.

If --keep leaves no partition to exchange, the cluster restores the balance later, and may move a kept partition.

Examples:
  clusterkit partition move 17 --to node-2
  clusterkit partition move 18 --to node-2 --keep 17")]
    Move {
        /// Partition, as 17 or partition-17
        partition: String,
        /// Id of the node that becomes the leader
        #[arg(long, value_name = "NODE")]
        to: String,
        /// Numbers of partitions that the node must not hand over in exchange, separated by commas
        #[arg(long, value_name = "PARTITIONS", value_delimiter = ',')]
        keep: Vec<u32>,
    },
    /// Show the partition of a key and its leader
    #[command(after_help = "Example:\n  clusterkit partition who user:42")]
    Who {
        /// Key, as text or as base64:...
        key: KeyText,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Recover {
    /// Data directory of the surviving node
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Make the new cluster; without this option, nothing is changed
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) format: Format,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DataLoss {
    /// List the partitions that wait for missing replicas or have lost data
    #[command(after_help = "Example:\n  clusterkit data-loss list")]
    List,
    /// Make partitions available again without the acknowledged writes that only missing replicas have
    #[command(after_help = "\
The live replica with the most data becomes the leader of each partition. Acknowledged writes that this replica lacks are lost \
for good, even if a missing disk comes back later. If a disk with a complete replica may still come back, wait for it instead.

Examples:
  clusterkit data-loss accept 17 23 --yes
  clusterkit data-loss accept --yes         all partitions that wait for missing replicas")]
    Accept {
        /// Confirm that writes which only missing replicas have are lost
        #[arg(long, required = true)]
        yes: bool,
        /// Partition numbers [default: all affected partitions]
        #[arg(value_name = "PARTITION")]
        partitions: Vec<u32>,
    },
    /// Acknowledge reported data loss, so that the cluster can be healthy again
    #[command(after_help = "Example:\n  clusterkit data-loss dismiss")]
    Dismiss {
        /// Partition numbers [default: all affected partitions]
        #[arg(value_name = "PARTITION")]
        partitions: Vec<u32>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Events {
    /// Keep printing new events, until Ctrl-C
    #[arg(short, long)]
    pub(crate) follow: bool,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

/// Refuses an empty value, which usually comes from a shell variable that isn't set.
fn not_blank(text: &str) -> Result<String, &'static str> {
    match text.trim() {
        "" => Err("the value is empty; if it comes from a shell variable, set that variable"),
        _ => Ok(text.to_owned()),
    }
}

/// Returns a list of the values of an option with their meanings, for the end of a help text.
///
/// Help texts of values in the list of options would make clap print all options in its long form.
fn values<T: ValueEnum>(option: &str) -> String {
    let values: Vec<_> = T::value_variants().iter().filter_map(ValueEnum::to_possible_value).collect();
    let width = values.iter().map(|value| value.get_name().len()).max().unwrap_or_default();
    let rows = values.iter().map(|value| {
        let meaning = value.get_help().map_or_default(ToString::to_string);
        format!("\n  {:<width$}  {meaning}", value.get_name())
    });
    format!("Values of {option}:{}", rows.collect::<String>())
}

/// Returns the name of a value of an option. Requests have the same names.
pub(crate) fn value_name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is hidden").get_name().to_owned()
}

/// Formats a parse error of the command line as one line.
pub(crate) fn usage_line(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let mut paragraphs = text.split("\n\n");
    let first = paragraphs.next().unwrap_or_default();
    let what = first.lines().map(str::trim).collect::<Vec<_>>().join(" ");
    let tips = paragraphs.flat_map(str::lines).filter_map(|line| line.trim().strip_prefix("tip: "));
    let line = std::iter::once(what.as_str()).chain(tips).collect::<Vec<_>>().join("; ");
    line.strip_prefix("error: ").unwrap_or(&line).to_owned()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    #[cfg_attr(not(debug_assertions), ignore = "clap checks definitions only in debug builds")]
    fn command_definitions_are_valid() {
        Cli::command().debug_assert();
        let check_duplicate = || Cli::command().subcommand(clap::Command::new("serve")).debug_assert();
        assert!(std::panic::catch_unwind(check_duplicate).is_err(), "clap_builder needs debug assertions");
    }

    #[test]
    fn every_command_has_an_example() {
        fn check(command: &clap::Command) {
            let has_example =
                command.get_after_help().is_some_and(|help| help.to_string().contains("Example"));
            assert!(has_example || command.has_subcommands(), "{}", command.get_name());
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }

    #[test]
    fn help_texts_have_no_hard_line_breaks_and_no_long_options() {
        fn check(command: &clap::Command) {
            let help = command.get_after_help().map_or_default(ToString::to_string);
            for paragraph in help.split("\n\n") {
                let mut lines = paragraph.lines();
                let is_list = lines.next().is_some_and(|head| head.ends_with(':'));
                let is_fine = |line: &str| is_list && line.starts_with("  ") && line.len() <= WIDTH;
                assert!(lines.all(is_fine), "{}: {paragraph}", command.get_name());
            }
            // One option with a long help text would make clap print all options in its long form.
            let is_long = |argument: &clap::Arg| {
                let explained = argument.get_possible_values().iter().any(|value| value.get_help().is_some());
                argument.get_long_help().is_some() || explained && !argument.is_hide_possible_values_set()
            };
            assert!(!command.get_arguments().any(is_long), "{}", command.get_name());
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }

    #[test]
    fn usage_errors_are_one_line() {
        let check = |args: &[&str], expect: &str| {
            let line = ["clusterkit"].iter().chain(args);
            let error = Cli::try_parse_from(line).expect_err("refused");
            assert_eq!(usage_line(&error), expect);
        };
        check(
            &["serve", "--nod-id", "a"],
            "unexpected argument '--nod-id' found; a similar argument exists: '--node-id'",
        );
        check(&["stauts"], "unrecognized subcommand 'stauts'; a similar subcommand exists: 'status'");
        check(&["node", "show"], "the following required arguments were not provided: <NODE>");
        check(
            &["serve", "--expect", "x"],
            "invalid value 'x' for '--expect <N>': invalid digit found in string",
        );
        check(&["dev", "--nodes", "10"], "invalid value '10' for '--nodes <N>': 10 is not in 1..=9");
        for line in ["node remove a --force", "queue purge q", "queue delete q", "data-loss accept"] {
            let args: Vec<_> = line.split(' ').collect();
            check(&args, "the following required arguments were not provided: --yes");
        }
        check(
            &["serve", "--key-hash", "x"],
            "invalid value 'x' for '--key-hash <NAME>': unknown key hash; use crc16-slots, fnv1a32, md5-be32, sha256-be32 or xxh3-64",
        );
        check(
            &["status", "-o", "yaml"],
            "invalid value 'yaml' for '--output <FORMAT>' [possible values: table, json]",
        );
    }

    #[test]
    fn every_command_with_output_option_accepts_json_option() {
        let output = |args: &[&str]| {
            let cli = Cli::try_parse_from(["clusterkit", "version"].iter().chain(args)).expect("valid");
            match cli.command {
                Command::Version(format) => format.output(),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(output(&[]), Output::Table);
        assert_eq!((output(&["--json"]), output(&["-o", "json"])), (Output::Json, Output::Json));
        assert_eq!(
            (output(&["-o", "json", "--json"]), output(&["--json", "-o", "table"])),
            (Output::Json, Output::Table)
        );
        fn check(command: &clap::Command) {
            let has = |name| command.get_arguments().any(|argument| argument.get_long() == Some(name));
            assert_eq!(has("json"), has("output"), "{}", command.get_name());
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }

    #[test]
    fn boolean_options_accept_false() {
        let bootstrap = |args: &[&str]| {
            let cli = Cli::try_parse_from(["clusterkit", "serve"].iter().chain(args)).expect("valid");
            match cli.command {
                Command::Serve(serve) => serve.settings.bootstrap,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(bootstrap(&[]), None);
        assert_eq!(bootstrap(&["--bootstrap"]), Some(true));
        assert_eq!(bootstrap(&["--bootstrap=false"]), Some(false));
    }
}
