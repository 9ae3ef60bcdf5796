//! A single run: starts a cluster and clients, injects faults of one kind, and checks the result.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Instant;

use clusterkit_sim::linearizability::{
    History, Limits, Register, RegisterInput, RegisterOutput, Verdict as Order, check,
};

use crate::cluster::Cluster;
use crate::disk::FileSystem;
use crate::failure::Failure;
use crate::fault_log::FaultLog;
use crate::faults::{self, Fault, FaultContext, FaultKind};
use crate::limits::{FAULTS_FOR_EFFECT_MIN, IDLE_MEASURED, IDLE_PERCENT_MAX, IDLE_TIMEOUT};
use crate::load::{LedgerResult, Load, LoadConfig, LoadState, Operation, RecordedResponses, WriteGap};
use crate::report::{Report, Verdict};
use clusterkit_random::Random;

type RegisterHistory = History<RegisterInput, RegisterOutput>;

/// Settings of a run.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) binary: PathBuf,
    pub(crate) kind: FaultKind,
    pub(crate) fault_count: u32,
    pub(crate) nodes: u32,
    pub(crate) partitions: u32,
    pub(crate) file_system: FileSystem,
    pub(crate) load: LoadConfig,
    /// Minimum number of writes per second. With fewer, the run is invalid.
    pub(crate) floor: f64,
    pub(crate) seed: u64,
    /// Directory for the files of runs that did not pass.
    pub(crate) home: PathBuf,
    pub(crate) prints_trace: bool,
}

/// Executes a run. Its files are kept if it does not pass.
pub(crate) fn run(plan: &Plan) -> Report {
    let mut report = Report::new(plan.kind, plan.seed, plan.nodes);
    let home = match tempfile::Builder::new().prefix("clusterkit-faults-").tempdir_in(&plan.home) {
        Ok(home) => home,
        Err(error) => {
            report.set_worse_verdict(
                Verdict::Invalid,
                format!("cannot create a directory for the run: {error}"),
            );
            return report;
        }
    };
    report.verdict = Verdict::Skipped;
    match attempt(plan, home.path(), &mut report) {
        Ok(()) => report.verdict = report.verdict.max(Verdict::Passed),
        Err(Failure::Lacking(reason)) => report.notes.push(reason),
        Err(failure) if failure.is_finding() => {
            report.set_worse_verdict(Verdict::Failed, failure.to_string());
        }
        Err(failure) => {
            report.set_worse_verdict(Verdict::Invalid, format!("the test suite failed: {failure}"));
        }
    }
    if report.verdict > Verdict::Passed {
        report.notes.push(format!("logs, data and histories are in {}", home.keep().display()));
    }
    report
}

fn attempt(plan: &Plan, home: &Path, report: &mut Report) -> Result<(), Failure> {
    let mut fault = plan.kind.fault();
    let mut cluster = Cluster::plan(&plan.binary, home, plan.nodes, plan.partitions)?;
    cluster.file_system = plan.file_system;
    let mut fault_log = FaultLog::new(&home.join("faults.txt"), plan.prints_trace)?;
    faults::prepare(fault.as_mut(), &mut cluster)?;
    cluster.start_all()?;
    cluster.wait_until_recovered()?;
    let mut random = Random::new(plan.seed);
    let addrs: Vec<_> = cluster.configs.iter().map(|config| config.http).collect();
    let load = Load::start(&addrs, &plan.load, &mut random)?;
    let (traffic, begun) = (load.traffic.clone(), Instant::now());
    fault_log.begin(traffic.origin());
    let mut context = FaultContext {
        cluster: &mut cluster,
        random: &mut random,
        traffic: &traffic,
        fault_log: &mut fault_log,
    };
    let injected = inject(plan.fault_count, fault.as_mut(), &mut context, report);
    (report.seconds, report.writes) = (begun.elapsed().as_secs_f64(), traffic.answered().0);
    report.direct = traffic.all_answered_directly();
    let mut recorded = load.stop();
    report.notes.extend(fault.remarks());
    let mut sum = LedgerResult::default();
    let settled =
        injected.and_then(|()| settle(&mut cluster, &mut fault_log, &mut recorded, &mut sum, report));
    let emptied = cluster.emptied.iter();
    report
        .notes
        .extend(emptied.map(|(id, error)| format!("emptied the data directory of {id} after {error}")));
    // Findings and histories also count if the run has stopped early.
    check_findings(sum, &traffic, report);
    let history = check_histories(recorded.operations, report);
    // A few faults may have had no effect by chance.
    if let Some(why) = fault
        .reason_without_effect()
        .filter(|_| settled.is_ok() && report.fault_count >= FAULTS_FOR_EFFECT_MIN)
    {
        report.set_worse_verdict(Verdict::Invalid, why);
    }
    let checked = settled.and_then(|()| check_idle_nodes(&mut cluster, report));
    for alarm in cluster.alarms(plan.kind.damages_files()) {
        report.set_worse_verdict(Verdict::Failed, alarm);
    }
    if checked.is_ok() {
        check_throughput(plan.floor, report);
    }
    if checked.is_err() || report.verdict > Verdict::Passed {
        let text = history.map_or_default(|history| history.text::<Register>());
        let written = fs::write(home.join("history.txt"), text);
        // A violation is more important than a history that could not be written.
        return checked.and(written.map_err(Failure::from));
    }
    checked
}

/// Injects the fault the given number of times. Each fault is always lifted again.
fn inject(
    fault_count: u32,
    fault: &mut dyn Fault,
    context: &mut FaultContext<'_>,
    report: &mut Report,
) -> Result<(), Failure> {
    let timing = fault.timing();
    thread::sleep(timing.pause_range.end);
    report.quiet_gap = context.traffic.take_gap().length.as_secs_f64();
    // The variant of the fault during which the last gap began.
    let mut cause = None;
    for _ in 0..fault_count {
        let begun = Instant::now();
        let injected = fault.inject(context);
        thread::sleep(context.random.duration(&timing.duration_range));
        // Lifting a fault that wasn't injected can fail too, which must not hide a finding.
        let failures = [injected.err(), fault.lift(context).err()].into_iter().flatten();
        if let Some(failure) = failures.min_by_key(|failure| !failure.is_finding()) {
            return Err(failure);
        }
        report.fault_count += 1;
        let (lifted, gap_max) = (Instant::now(), fault.write_gap_max(context.cluster.configs.len()));
        thread::sleep(context.random.duration(&timing.pause_range));
        // Most faults and their pauses are shorter than the limit, so a gap that is still open can't be judged yet.
        context.traffic.wait_for_writes(lifted, gap_max.unwrap_or_default());
        let WriteGap { length, age } = context.traffic.take_gap();
        let gap = length.as_secs_f64();
        context
            .fault_log
            .record(format!("longest time without an acknowledged write in a partition: {gap:.2} s"));
        // An older gap began during an earlier fault.
        let is_own = age.as_secs_f64() <= begun.elapsed().as_secs_f64() + 1.0;
        cause = cause.filter(|_| !is_own).or(fault.variant());
        report.note_gap(cause, gap);
        if let Some(longest) = gap_max.filter(|longest| is_own && length > *longest) {
            let what = fault.variant().map_or_default(|shape| format!(" ({shape})"));
            let reason = format!(
                "no failover within {longest:?}: a partition acknowledged no write for {gap:.1} s{what}"
            );
            report.set_worse_verdict(Verdict::Failed, reason);
        }
        context.cluster.check_alive()?;
    }
    Ok(())
}

/// Waits until the cluster has recovered, and compares its data with the ledger.
fn settle(
    cluster: &mut Cluster,
    fault_log: &mut FaultLog,
    recorded: &mut RecordedResponses,
    sum: &mut LedgerResult,
    report: &mut Report,
) -> Result<(), Failure> {
    report.healed_seconds = cluster.wait_until_recovered()?.as_secs_f64();
    fault_log.record("all replicas are in sync");
    recorded.check_ledger(report.fault.damages_files(), sum)?;
    if recorded.has_idle_client() {
        report.set_worse_verdict(Verdict::Invalid, "a client of the ledger has no acknowledged write");
    }
    Ok(())
}

/// Reports the comparison with the ledger, and the violations that clients and faults have noted.
fn check_findings(mut sum: LedgerResult, traffic: &LoadState, report: &mut Report) {
    sum.findings.extend(traffic.take_findings());
    // Clients use their sessions all the time, so only a jump of the clocks can let a session expire.
    if sum.expired_sessions > 0 && !matches!(report.fault, FaultKind::Clock | FaultKind::Mixture) {
        sum.findings.add(format!("{} sessions expired while they were in use", sum.expired_sessions));
    }
    report.copies = sum.copies;
    report.acknowledged = sum.acknowledged;
    report.refused = sum.refused;
    report.unknown = sum.unknown;
    (report.lost, report.duplicated, report.written_though_refused) =
        (sum.lost, sum.duplicated, sum.written_though_refused);
    report.wrong = sum.wrong;
    if sum.findings.count > 0 {
        report.findings += sum.findings.count;
        report.verdict = Verdict::Failed;
        report.notes.extend(sum.findings.texts);
    }
}

/// Checks the operations on each register for linearizability, and returns them as a history.
fn check_histories(operations: Vec<Operation>, report: &mut Report) -> Option<RegisterHistory> {
    let history = match History::new(operations) {
        Ok(history) => history,
        Err(error) => {
            report.set_worse_verdict(
                Verdict::Invalid,
                format!("the recorded operations are not a valid history: {error}"),
            );
            return None;
        }
    };
    let order = check(&Register::default(), &history, Limits::default());
    (report.operations, report.registers) = (order.counts.known, order.key_count);
    report.linearizable = order.is_linearizable();
    if !report.linearizable {
        let is_broken = matches!(order.verdict, Order::Broken(_));
        report
            .set_worse_verdict(if is_broken { Verdict::Failed } else { Verdict::Invalid }, order.to_string());
    }
    Some(history)
}

/// Checks that the nodes have survived the final reads, and use little CPU without load.
fn check_idle_nodes(cluster: &mut Cluster, report: &mut Report) -> Result<(), Failure> {
    let begun = Instant::now();
    loop {
        report.idle_percent = cluster.busiest(IDLE_MEASURED)?;
        cluster.check_alive()?;
        if report.idle_percent <= IDLE_PERCENT_MAX {
            return Ok(());
        }
        if begun.elapsed() > IDLE_TIMEOUT {
            let used = format!("a node without load uses {:.0} % of a core", report.idle_percent);
            report.set_worse_verdict(Verdict::Failed, used);
            return Ok(());
        }
    }
}

/// Checks that there were enough writes for the run to be meaningful.
fn check_throughput(floor: f64, report: &mut Report) {
    report.writes_per_second = report.writes as f64 / report.seconds;
    if report.writes_per_second < floor {
        let reason = format!(
            "only {:.0} writes per second; a valid run needs at least {floor:.0}",
            report.writes_per_second
        );
        report.set_worse_verdict(Verdict::Invalid, reason);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use super::*;
    use crate::faults::FaultTiming;

    /// A fault that fails with the first of its errors when it is injected, and with the second when it is lifted.
    struct FailsTwice(Vec<Failure>);

    impl Fault for FailsTwice {
        fn timing(&self) -> FaultTiming {
            let brief = Duration::ZERO..Duration::from_millis(1);
            FaultTiming { duration_range: brief.clone(), pause_range: brief }
        }

        fn inject(&mut self, _: &mut FaultContext<'_>) -> Result<(), Failure> {
            Err(self.0.remove(0))
        }

        fn lift(&mut self, _: &mut FaultContext<'_>) -> Result<(), Failure> {
            Err(self.0.remove(0))
        }
    }

    /// A brief fault after which the partition never acknowledges a write again.
    struct EndlessOutage;

    impl Fault for EndlessOutage {
        fn timing(&self) -> FaultTiming {
            FailsTwice(Vec::new()).timing()
        }

        fn inject(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
            context.traffic.end_gap(0);
            Ok(())
        }

        fn lift(&mut self, _: &mut FaultContext<'_>) -> Result<(), Failure> {
            Ok(())
        }

        fn write_gap_max(&self, _: usize) -> Option<Duration> {
            Some(Duration::from_millis(200))
        }
    }

    /// Injects a fault once, into a cluster without processes.
    fn inject_once(fault: &mut dyn Fault) -> Result<Report, Failure> {
        let home = tempfile::tempdir().expect("a folder");
        let mut context = FaultContext {
            cluster: &mut Cluster::plan(Path::new("none"), home.path(), 1, 1).expect("planned"),
            random: &mut Random::new(1),
            traffic: &LoadState::new(&[], 1),
            fault_log: &mut FaultLog::new(&home.path().join("faults.txt"), false).expect("a file"),
        };
        let mut report = Report::new(FaultKind::Crash, 1, 1);
        inject(1, fault, &mut context, &mut report).map(|()| report)
    }

    #[test]
    fn an_outage_that_outlasts_its_fault_fails_the_run() {
        let report = inject_once(&mut EndlessOutage).expect("a report");
        assert_eq!(report.verdict, Verdict::Failed);
        assert!(report.notes[0].starts_with("no failover within 200ms"), "{:?}", report.notes);
    }

    #[test]
    fn a_node_that_ends_after_the_recovery_fails_the_run() {
        let home = tempfile::tempdir().expect("a folder");
        let mut cluster = Cluster::plan(Path::new("none"), home.path(), 1, 1).expect("planned");
        cluster.configs[0].command_prefix = vec!["true".to_owned()];
        cluster.start(0).expect("started");
        let mut report = Report::new(FaultKind::Crash, 1, 1);
        let failure = (0..30).find_map(|_| check_idle_nodes(&mut cluster, &mut report).err());
        assert_matches!(failure, Some(Failure::Ended { .. }));
    }

    #[test]
    fn only_wrong_clocks_may_let_a_session_expire() {
        for (kind, findings) in [(FaultKind::Kill, 1), (FaultKind::Clock, 0)] {
            let mut report = Report::new(kind, 1, 1);
            let sum = LedgerResult { expired_sessions: 1, ..LedgerResult::default() };
            check_findings(sum, &LoadState::new(&[], 1), &mut report);
            assert_eq!(report.findings, findings, "{kind}");
        }
    }

    #[test]
    fn a_failed_command_does_not_hide_a_finding() {
        let finding = || Failure::Ended { node: "node-1".to_owned(), words: "a panic".to_owned() };
        let command =
            || Failure::Command { command: "umount".to_owned(), stderr_text: "target is busy".to_owned() };
        for failures in [vec![finding(), command()], vec![command(), finding()]] {
            assert_matches!(inject_once(&mut FailsTwice(failures)), Err(Failure::Ended { .. }));
        }
    }
}
