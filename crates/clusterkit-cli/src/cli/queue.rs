//! The command line of `queue`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use clusterkit_api::queue::{JobHandle, QueueName, RateLimit};

use super::Freshness;
use crate::config::Span;

#[derive(Debug, Subcommand)]
pub(crate) enum Queue {
    /// List all queues
    #[command(after_help = "Example:\n  clusterkit queue list")]
    List,
    /// Show the settings of a queue and the number of its jobs in each state
    #[command(after_help = "Example:\n  clusterkit queue stats emails -o json")]
    Stats(QueueOnly),
    /// Change the settings of a queue; creates the queue if it does not exist
    #[command(after_help = "\
A queue can have several lanes, each in a different partition, to process more jobs than a single partition can. Jobs with the \
same --group use the same lane and keep their order. The number of lanes can be set once, while the queue is empty. It stays \
the same even if the queue is deleted and created again.

Examples:
  clusterkit queue set emails --max-retries 10 --visibility 5m
  clusterkit queue set clicks --lanes 8")]
    #[command(group = ArgGroup::new("setting").required(true).multiple(true))]
    Set {
        /// Name of the queue
        queue: QueueName,
        /// Number of lanes, 1 to 64; each lane is in a different partition
        #[arg(long, value_name = "N", group = "setting", value_parser = clap::value_parser!(u32).range(1..=64))]
        lanes: Option<u32>,
        /// Maximum number of retries of jobs that are added from now on, unless a job has its own
        #[arg(long, value_name = "N", group = "setting")]
        max_retries: Option<u32>,
        /// Duration of leases, as in 30s or 5m, unless the lease request has its own; workers have their own
        #[arg(long, value_name = "TIME", group = "setting")]
        visibility: Option<Span>,
    },
    /// Add a job to a queue; creates the queue if it does not exist
    #[command(
        visible_alias = "push",
        after_help = "\
Examples:
  clusterkit queue enqueue emails '{\"to\": \"ann@example.com\"}'
  clusterkit queue enqueue emails < job.json
  clusterkit queue enqueue emails hello --priority 9 --delay 10m
  clusterkit queue enqueue bills '{\"order\": 17}' --key order-17     adds the job only once"
    )]
    Enqueue(Enqueue),
    /// Lease jobs from a queue, to acknowledge them with ack or return them with nack
    #[command(after_help = "\
Exit code: 0 at least one job was leased, 1 no job was ready.

Examples:
  clusterkit queue lease emails
  clusterkit queue lease emails --jobs 10 --wait 20s --visibility 5m -o json")]
    Lease(Lease),
    /// Remove the next job from a queue, and print its payload
    #[command(after_help = "\
The job is removed before its payload is printed: if this command is killed in between, the job is lost. Use lease or worker \
if jobs must not be lost.

Exit code: 0 a job was printed, 1 no job was ready.

Example:
  clusterkit queue pop emails --wait 20s")]
    Pop {
        /// Name of the queue
        queue: QueueName,
        /// Maximum time to wait for a job, as in 20s [default: do not wait]
        #[arg(long, value_name = "TIME")]
        wait: Option<Span>,
    },
    /// Acknowledge a leased job: it is done, and will not be delivered again
    #[command(after_help = "Example:\n  clusterkit queue ack 12-7-120-0 121")]
    Ack(HeldJob),
    /// Report that a leased job failed: it is retried later, or moved to the dead-letter queue after its last
    /// retry
    #[command(after_help = "Example:\n  clusterkit queue nack 12-7-120-0 121 --reason 'no such address'")]
    Nack {
        /// Reason of the failure, for the dead-letter queue [default: none]
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        reason: String,
        /// Time until the job is retried, as in 30s [default: 100 ms, doubled after each failure]
        #[arg(long, value_name = "TIME")]
        delay: Option<Span>,
        #[command(flatten)]
        held: HeldJob,
    },
    /// Remove a job, even if it is leased
    #[command(after_help = "Example:\n  clusterkit queue cancel 12-7-120-0")]
    Cancel {
        /// Job id, as shown by enqueue and lease
        #[arg(value_parser = job)]
        job: JobHandle,
    },
    /// Show the next jobs of a queue without leasing them
    #[command(after_help = "Example:\n  clusterkit queue peek emails --limit 3")]
    Peek(Peek),
    /// List, retry or remove jobs in the dead-letter queue, which have used up their retries
    #[command(subcommand)]
    Dlq(Dlq),
    /// Remove all jobs of a queue, even leased ones
    #[command(after_help = "Example:\n  clusterkit queue purge emails --yes")]
    Purge(ConfirmedQueue),
    /// Delete a queue and all its jobs
    #[command(after_help = "Example:\n  clusterkit queue delete emails --yes")]
    Delete(ConfirmedQueue),
    /// Move the leadership of the partitions of a queue to a node
    #[command(after_help = "\
For each partition, the node hands another one over in exchange, so that the number of partitions per leader stays balanced. Clients are not interrupted.

Example:
  clusterkit queue move emails --to node-2")]
    Move {
        /// Name of the queue
        queue: QueueName,
        /// Id of the node that becomes the leader
        #[arg(long = "to")]
        node: String,
    },
    /// Write the jobs of a queue to standard output, one JSON object per line
    #[command(after_help = "\
The jobs stay in the queue and are not leased. Pause the queue first, so that its jobs do not change during the export. Jobs in \
the dead-letter queue are exported only with --dead.

Examples:
  clusterkit queue export emails > emails.ndjson
  clusterkit queue export emails --dead > dead.ndjson")]
    Export {
        /// Name of the queue
        queue: QueueName,
        /// Export only the jobs in the dead-letter queue
        #[arg(long)]
        dead: bool,
        #[command(flatten)]
        freshness: Freshness,
    },
    /// Add the jobs of an export to a queue
    #[command(after_help = "\
All jobs are added as new jobs, even if they were leased or dead when they were exported. If the import fails, run it again: within 24 hours, no job is added twice.

Groups are restored in the order in which their jobs were added, and a pending retry in a group is due at once. Delayed jobs of a group are due later by as long as the import has run, so a repeated import can change their order. An import keeps to the rate limit of the queue, so set the limit afterwards to import faster.

Examples:
  clusterkit queue import emails emails.ndjson
  clusterkit queue export emails | clusterkit queue import emails - --url http://other:8080")]
    Import {
        /// Name of the queue
        queue: QueueName,
        /// File written by queue export; - reads standard input
        file: PathBuf,
    },
    /// Stop the delivery of the jobs of a queue; new jobs can still be added
    #[command(after_help = "Example:\n  clusterkit queue pause emails")]
    Pause(QueueOnly),
    /// Continue the delivery of the jobs of a paused queue
    #[command(after_help = "Example:\n  clusterkit queue resume emails")]
    Resume(QueueOnly),
    /// Limit the rate at which jobs can be added to a queue
    #[command(after_help = "\
Examples:
  clusterkit queue rate-limit emails --per-second 5 --burst 100
  clusterkit queue rate-limit emails --off")]
    #[command(group = ArgGroup::new("what").required(true))]
    RateLimit {
        /// Name of the queue
        queue: QueueName,
        /// Average number of jobs per second that can be added
        #[arg(long, value_name = "N", group = "what", requires = "burst", value_parser = refill_rate)]
        per_second: Option<f64>,
        /// Maximum number of jobs that can be added at once after an idle time
        #[arg(long, value_name = "N", conflicts_with = "off")]
        burst: Option<u32>,
        /// Remove the rate limit
        #[arg(long, group = "what")]
        off: bool,
    },
    /// Run a command for each job of a queue, until Ctrl-C
    #[command(after_help = "\
The command runs in sh, with the payload as standard input and the variables CK_QUEUE, CK_JOB_ID, CK_JOB_TRIES and \
CK_JOB_LEASE in its environment. Exit code 0 acknowledges the job. After any other exit code the job is retried later, with the \
last line of standard error as the reason. The worker extends the lease of a job while its command runs. After Ctrl-C, SIGTERM or SIGHUP, \
running commands are finished first. A second Ctrl-C kills them.

Examples:
  clusterkit queue worker emails --exec ./send-email
  clusterkit queue worker thumbnails --exec 'jq -r .file | xargs resize' --concurrency 4")]
    Worker(Worker),
}

/// A queue, and the node that the command sends its request to.
#[derive(Debug, Args)]
pub(crate) struct QueueOnly {
    /// Name of the queue
    pub(crate) queue: QueueName,
}

#[derive(Debug, Args)]
pub(crate) struct Enqueue {
    /// Name of the queue
    pub(crate) queue: QueueName,
    /// Payload, as JSON or any text [default: read from standard input, without a final line break]
    pub(crate) payload: Option<String>,
    /// Priority, 0 to 9; jobs with a higher priority are delivered first
    #[arg(long, value_name = "N", default_value = "0", value_parser = clap::value_parser!(u8).range(0..=9))]
    pub(crate) priority: u8,
    /// Deliver the job only after this time, as in 30s or 10m [default: at once]
    #[arg(long, value_name = "TIME")]
    pub(crate) delay: Option<Span>,
    /// Maximum number of retries after a failure [default: the setting of the queue, initially 3]
    #[arg(long, value_name = "N")]
    pub(crate) max_retries: Option<u32>,
    /// Idempotency key: the job is not added if a job with this key was added in the last 24 hours
    #[arg(long)]
    pub(crate) key: Option<String>,
    /// Group; jobs of the same group are delivered one at a time, in order [default: no group]
    #[arg(long, value_name = "NAME")]
    pub(crate) group: Option<String>,
    /// Header that is delivered with the payload; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = header)]
    pub(crate) header: Vec<(String, String)>,
}

#[derive(Debug, Args)]
pub(crate) struct Lease {
    /// Name of the queue
    pub(crate) queue: QueueName,
    /// Maximum number of jobs to lease, 1 to 1024
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub(crate) jobs: u32,
    /// Maximum time to wait for a job, as in 20s [default: do not wait]
    #[arg(long, value_name = "TIME")]
    pub(crate) wait: Option<Span>,
    /// Duration of the lease, as in 5m [default: the setting of the queue, initially 30s]
    #[arg(long, value_name = "TIME")]
    pub(crate) visibility: Option<Span>,
}

#[derive(Debug, Args)]
pub(crate) struct HeldJob {
    /// Job id, as shown by enqueue and lease
    #[arg(value_parser = job)]
    pub(crate) job: JobHandle,
    /// Lease id, as shown by lease
    pub(crate) lease: u64,
}

#[derive(Debug, Args)]
pub(crate) struct Peek {
    /// Name of the queue
    pub(crate) queue: QueueName,
    /// Maximum number of jobs to show, 1 to 256
    #[arg(long, value_name = "N", default_value = "10", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) limit: u32,
    /// Continue after an earlier page, with the cursor that it printed
    #[arg(long)]
    pub(crate) cursor: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Dlq {
    /// List the jobs in the dead-letter queue, with the reason of their last failure
    #[command(after_help = "Example:\n  clusterkit queue dlq list emails")]
    List(Peek),
    /// Move jobs from the dead-letter queue back to the queue, with all their retries
    #[command(after_help = "Example:\n  clusterkit queue dlq replay emails --jobs 10")]
    Replay(DeadJobs),
    /// Remove jobs from the dead-letter queue
    #[command(after_help = "Example:\n  clusterkit queue dlq purge emails")]
    Purge(DeadJobs),
}

#[derive(Debug, Args)]
pub(crate) struct DeadJobs {
    /// Name of the queue
    pub(crate) queue: QueueName,
    /// Maximum number of jobs, lane by lane and oldest first [default: all jobs]
    #[arg(long, value_name = "N")]
    pub(crate) jobs: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct ConfirmedQueue {
    /// Name of the queue
    pub(crate) queue: QueueName,
    /// Confirm that jobs are removed
    #[arg(long, required = true)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Worker {
    /// Name of the queue
    pub(crate) queue: QueueName,
    /// Shell command to run for each job
    #[arg(long, value_name = "COMMAND", value_parser = super::not_blank)]
    pub(crate) exec: String,
    /// Maximum number of jobs processed at the same time, 1 to 1024
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u16).range(1..=1_024))]
    pub(crate) concurrency: u16,
    /// Duration of leases; other workers get the jobs of a crashed worker after this time
    #[arg(long, value_name = "TIME", default_value = "30s")]
    pub(crate) visibility: Span,
}

fn job(text: &str) -> Result<JobHandle, &'static str> {
    text.parse().map_err(|_| "invalid job id; use an id as shown by enqueue and lease, as in 12-7-120-0")
}

fn header(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, as in user=ann")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn refill_rate(text: &str) -> Result<f64, &'static str> {
    let rate = text.parse().ok().filter(|rate| RateLimit::REFILL_RATES.contains(rate));
    rate.ok_or("use a number from 0.001 to 1e15")
}
