//! Measures the CPU time and memory of an idle cluster: a development cluster of the release binary, by the
//! figures in `/proc`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, BufReader};
use std::ops::{AddAssign, SubAssign};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Number of nodes. Each partition has a replica on every node.
const NODES: &str = "3";
const PARTITIONS: &str = "1024";
/// Time between the start of the cluster and the measurement.
const SETTLE: Duration = Duration::from_secs(20);
/// Duration of the measurement.
const MEASURED: Duration = Duration::from_secs(60);
/// Maximum CPU time of all processes together, in percent of one core.
const CPU_PERCENT_MAX: f64 = 3.0;
/// Maximum resident memory of all processes together, in bytes.
const MEMORY_BYTES_MAX: u64 = 300 << 20;

/// CPU time and wake-ups of all threads with the same name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Usage {
    cpu: Duration,
    wakeups: u64,
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.cpu += other.cpu;
        self.wakeups += other.wakeups;
    }
}

impl SubAssign for Usage {
    fn sub_assign(&mut self, other: Self) {
        self.cpu = self.cpu.saturating_sub(other.cpu);
        self.wakeups = self.wakeups.saturating_sub(other.wakeups);
    }
}

/// Measures an idle cluster of `program` and prints the result. Returns true if it is within the limits.
///
/// Fails if the cluster does not start, or if `/proc` cannot be read.
pub fn measure(program: &Path) -> io::Result<bool> {
    let mut cluster = Command::new(program)
        .args(["dev", "--nodes", NODES, "--partitions", PARTITIONS])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;
    let outcome = wait_until_formed(&mut cluster).and_then(|()| observe(cluster.id()));
    // On SIGTERM the cluster stops its nodes and deletes their data.
    Command::new("kill").args(["-TERM", &cluster.id().to_string()]).status()?;
    cluster.wait()?;
    outcome
}

/// Waits for the last line that the cluster prints when it has started.
fn wait_until_formed(cluster: &mut Child) -> io::Result<()> {
    let output = cluster.stdout.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
    for line in BufReader::new(output).lines() {
        if line?.contains("Ctrl-C stops") {
            return Ok(());
        }
    }
    Err(io::Error::other("the cluster did not form"))
}

fn observe(parent: u32) -> io::Result<bool> {
    sleep(SETTLE);
    let nodes = children(parent)?;
    let (begun, before) = (Instant::now(), usage(&nodes)?);
    sleep(MEASURED);
    let (seconds, mut used) = (begun.elapsed().as_secs_f64(), usage(&nodes)?);
    for (name, before) in before {
        *used.entry(name).or_default() -= before;
    }
    let percent = |usage: &Usage| 100.0 * usage.cpu.as_secs_f64() / seconds;
    let mut total = Usage::default();
    println!("{:<20}{:>14}{:>14}", "threads", "% of a core", "wake-ups/s");
    for (name, usage) in &used {
        total += *usage;
        println!("{name:<20}{:>14.2}{:>14.1}", percent(usage), usage.wakeups as f64 / seconds);
    }
    let (memory, files) = (sum(&nodes, resident_bytes)?, sum(&nodes, open_files)?);
    let cpu = percent(&total);
    println!("{:<20}{cpu:>14.2}{:>14.1}", "all", total.wakeups as f64 / seconds);
    println!("{} MiB resident, {files} descriptors, in {} processes", memory >> 20, nodes.len());
    println!("allowed: {CPU_PERCENT_MAX} % of a core, {} MiB", MEMORY_BYTES_MAX >> 20);
    Ok(cpu < CPU_PERCENT_MAX && memory < MEMORY_BYTES_MAX)
}

fn children(parent: u32) -> io::Result<Vec<u32>> {
    let processes = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let is_child =
        |pid: &u32| field(&format!("/proc/{pid}/status"), "PPid:").is_ok_and(|of| of == u64::from(parent));
    Ok(processes.filter(is_child).collect())
}

/// Returns the usage of all processes together, by thread name.
fn usage(processes: &[u32]) -> io::Result<BTreeMap<String, Usage>> {
    let mut usages = BTreeMap::<String, Usage>::new();
    for pid in processes {
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let thread = thread?.path();
            let name = fs::read_to_string(thread.join("comm"))?.trim().to_owned();
            let schedule = fs::read_to_string(thread.join("schedstat"))?;
            let nanos = schedule.split(' ').next().and_then(|nanos| nanos.parse().ok());
            let cpu = Duration::from_nanos(nanos.ok_or(io::ErrorKind::InvalidData)?);
            let wakeups = field(&thread.join("status").to_string_lossy(), "voluntary_ctxt_switches:")?;
            *usages.entry(name).or_default() += Usage { cpu, wakeups };
        }
    }
    Ok(usages)
}

fn sum(processes: &[u32], count: fn(u32) -> io::Result<u64>) -> io::Result<u64> {
    processes.iter().map(|pid| count(*pid)).sum()
}

fn resident_bytes(pid: u32) -> io::Result<u64> {
    Ok(field(&format!("/proc/{pid}/status"), "VmRSS:")? << 10)
}

fn open_files(pid: u32) -> io::Result<u64> {
    Ok(fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64)
}

/// Returns the number after `name` in a file that has one field per line.
pub(crate) fn field(path: &str, name: &str) -> io::Result<u64> {
    let text = fs::read_to_string(path)?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)).and_then(number);
    value.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("{path} has no field {name}")))
}

fn number(text: &str) -> Option<u64> {
    text.split_whitespace().next()?.parse().ok()
}
