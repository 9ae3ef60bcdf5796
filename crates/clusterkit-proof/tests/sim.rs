//! Short runs of the simulator: no violations, recovery, repeatability, and detection of planted mistakes.

use std::time::Duration;

use clusterkit_core::replica::Mistake;
use clusterkit_proof::replicas::{Options, find_seed, run};

/// Number of seeds in the short test.
const SEEDS: u64 = 12;
/// Simulated time of each run.
const TIME: Duration = Duration::from_secs(40);
/// Simulated time of a run with a planted mistake.
const MUTANT_TIME: Duration = Duration::from_secs(60);
/// Number of seeds within which a planted mistake must be detected.
const MUTANT_SEEDS: u64 = 12;

fn options(time: Duration) -> Options {
    Options { time, ..Options::default() }
}

#[test]
fn no_seed_violates_an_invariant_and_all_clusters_recover() {
    for seed in 0..SEEDS {
        let report = run(seed, &options(TIME));
        assert!(report.violation.is_none(), "seed {seed}: {:?}", report.violation);
        assert!(report.heals.0 > 0 && report.committed > 0, "seed {seed}: {report:?}");
    }
}

#[test]
fn a_cluster_without_faults_serves_requests() {
    let report = run(1, &Options { without_faults: true, shape: Some((3, 1, 3)), ..options(TIME) });
    assert!(report.violation.is_none(), "{:?}", report.violation);
    assert!(report.committed > 30, "{} committed", report.committed);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let [first, second, other] = [5, 5, 6].map(|seed| run(seed, &options(TIME)));
    assert_eq!((first.hash, first.steps), (second.hash, second.steps));
    assert_ne!(first.hash, other.hash);
}

#[test]
fn planted_mistakes_are_detected() {
    let quick = [
        Mistake::AckBeforeDurable,
        Mistake::ApplyUncommitted,
        Mistake::AttachUnchecked,
        Mistake::CommitByMajority,
        Mistake::CommitOwnUnsynced,
        Mistake::LeaderAckBeforeDurable,
        Mistake::ReplyBeforeCommit,
        Mistake::ResponseOfLaterRequest,
        Mistake::StampBackwards,
        Mistake::TruncateToCommit,
    ];
    for mistake in quick {
        let found = find_seed(mistake, 0, MUTANT_SEEDS, MUTANT_TIME);
        assert!(found.as_ref().is_some_and(|found| found.is_caused), "{}: {found:?}", mistake.name());
    }
}
