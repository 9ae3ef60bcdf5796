//! After a crash at any moment, all synced data is there, and removed data doesn't come back.

use bytes::Bytes;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::shared_log::{SharedLog, StreamId};
use proptest::prelude::*;
use proptest::sample::Index;

use crate::model::{Model, Step, Streams, contents, open, reopen, run, script};
use crate::support::{Ending, cut_at, cut_at_every_operation, cut_every_recovery, operations};

/// Checks that the log recovered one of the possible states, and that this state is durable from then on.
pub(crate) fn check_recovered(disk: &SimDisk, model: &Model, context: &str) -> Streams {
    let found = contents(&reopen(disk));
    assert!(model.possible.contains(&found), "{context}\npossible {:?}\nfound {found:?}", model.possible);
    disk.crash_clean();
    assert_eq!(contents(&reopen(disk)), found, "{context}: the recovered state survives another crash");
    found
}

/// Checks that removed or unsynced records don't reappear after later changes.
fn check_goes_on(disk: &SimDisk, found: Streams, context: &str) {
    let mut model = Model { possible: Vec::new(), now: found };
    for round in 0..2_u64 {
        let mut log = reopen(disk);
        let payload = Bytes::from(format!("later {round}"));
        for (id, stream) in model.now.clone() {
            let batch = [payload.clone(), payload.clone()];
            log.append(StreamId(id), stream.end(), &batch).unwrap();
            log.truncate(StreamId(id), stream.end() + 1).unwrap();
            model.apply(&Step::Append(id, vec![payload.clone()]));
        }
        log.sync().unwrap();
        for (id, stream) in &model.now {
            log.append(StreamId(*id), stream.end(), &[Bytes::from("unsynced")]).unwrap();
        }
        disk.crash_clean();
        assert_eq!(contents(&reopen(disk)), model.now, "{context}, round {round}");
    }
}

fn check_every_point(seed: u64, endings: &[Ending]) {
    let script = script(seed, 60);
    cut_at_every_operation(
        endings,
        |disk| run(disk, &script),
        |disk, model, context| {
            let context = format!("script {seed}, {context}");
            let found = check_recovered(disk, model, &context);
            check_goes_on(disk, found, &context);
        },
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    // A shorter script is a prefix of a longer one with the same seed, so a failure shrinks to its last step.
    #[test]
    fn random_steps_agree_with_the_model(seed in any::<u64>(), steps in 1..160_usize) {
        run(&SimDisk::new(), &script(seed, steps)).expect("the script runs through");
    }

    #[test]
    fn a_crash_leaves_a_possible_state(seed in any::<u64>(), steps in 1..160_usize, cut in any::<Index>()) {
        let script = script(seed, steps);
        let operations = operations(|disk| run(disk, &script));
        let count = cut.index(operations as usize) as u64;
        let (disk, model) = cut_at(count, |disk| run(disk, &script));
        disk.crash(seed);
        let found = check_recovered(&disk, &model, "random");
        check_goes_on(&disk, found, "random");
    }
}

#[test]
fn a_crash_at_any_operation_keeps_synced_data() {
    for seed in 0..4 {
        check_every_point(seed, &[Ending::Crash(seed), Ending::Crash(seed + 1_000)]);
    }
}

#[test]
fn a_crash_that_loses_all_unsynced_data_keeps_synced_data() {
    for seed in 100..102 {
        check_every_point(seed, &[Ending::CrashClean]);
    }
}

#[test]
fn the_log_survives_the_end_of_the_process_and_a_later_crash() {
    for seed in 200..202 {
        check_every_point(seed, &[Ending::Kill]);
    }
}

#[test]
fn a_crash_during_recovery_leaves_a_possible_state() {
    let script = script(300, 40);
    cut_every_recovery(
        1,
        |disk| run(disk, &script),
        open,
        |disk, model, context| {
            check_recovered(disk, model, context);
        },
    );
}

#[test]
fn a_run_is_repeatable() {
    let outcome = |seed| {
        let (disk, _) = cut_at(60, |disk| run(disk, &script(400, 40)));
        disk.crash(seed);
        contents(&reopen(&disk))
    };
    (0..20).for_each(|seed| assert_eq!(outcome(seed), outcome(seed)));
}

#[test]
fn a_segment_that_was_prepared_too_late_is_not_a_hole() {
    let disk = SimDisk::new();
    let mut log = reopen(&disk);
    log.create(StreamId(1), 0).unwrap();
    log.prepare_next().unwrap();
    let fill = |log: &mut SharedLog, count| {
        while log.segment_count() < count {
            let end = log.stream(StreamId(1)).unwrap().records.end;
            log.append(StreamId(1), end, &[Bytes::from(vec![1; 900])]).unwrap();
        }
    };
    fill(&mut log, 2);
    let late = log.begin_upkeep().expect("a segment is missing");
    fill(&mut log, 3);
    log.finish_upkeep(late.run()).unwrap();
    fill(&mut log, 4);
    // The table of the last segment is not written yet.
    drop(log);
    disk.kill();
    let found = contents(&reopen(&disk));
    assert!(found[&1].records.len() > 40, "{}", found[&1].records.len());
}
