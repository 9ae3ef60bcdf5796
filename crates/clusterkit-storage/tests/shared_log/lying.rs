//! A disk that ignores flushes loses synced entries. Still, each stream is reported as damaged or has a state that
//! it once had.

use bytes::Bytes;
use clusterkit_random::Random;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::shared_log::OpenError;

use crate::model::{Model, Step, Streams, contents, open, reopen, take};

const SEED_COUNT: u64 = 400;

/// Opens the log once or twice, runs random steps, and returns the states after them.
/// All records have the same size, so that new entries line up with those of a torn tail.
fn run(disk: &SimDisk, random: &mut Random, stream_count: u64, record_bytes: usize) -> Vec<Streams> {
    if random.one_in(2) {
        drop(open(disk));
    }
    let (mut log, _) = open(disk).expect("a copy of this disk was opened");
    for status in log.streams().into_iter().filter(|status| status.damaged) {
        log.remove(status.stream).unwrap();
    }
    let mut model = Model { now: contents(&log), possible: Vec::new() };
    let mut slot = Some(log);
    for _ in 0..random.between(1, 20) {
        let id = random.below(stream_count);
        let step = match (model.now.get(&id), random.below(20)) {
            (None, _) => Step::Create(id, 0),
            (Some(stream), 0) => Step::Truncate(id, random.between(stream.start, stream.end())),
            (Some(stream), 1) => Step::Release(id, random.between(stream.start, stream.end())),
            (Some(_), 2) => Step::Sync,
            _ => {
                Step::Append(id, vec![Bytes::from(random.next_u64().to_le_bytes().repeat(record_bytes / 8))])
            }
        };
        model.apply(&step);
        assert!(take(disk, &mut slot, &step));
    }
    assert!(take(disk, &mut slot, &Step::Sync));
    model.possible
}

#[test]
fn repeated_power_cuts_never_mix_two_histories_of_a_stream() {
    let mut opened_count = 0;
    for seed in 0..SEED_COUNT {
        let (mut disk, random) = (SimDisk::new(), &mut Random::new(seed));
        let (stream_count, record_bytes) = (random.between(1, 3), [80, 464, 976, 2_000][random.index(4)]);
        drop(reopen(&disk));
        disk.set_ignores_syncs(true);
        let mut history = Vec::new();
        for round in 0..8 {
            history.extend(run(&disk, random, stream_count, record_bytes));
            let mut usable = None;
            for _ in 0..8 {
                let crashed = disk.fork();
                crashed.crash(random.next_u64());
                let found = match open(&crashed.fork()) {
                    Ok((log, _)) => contents(&log),
                    Err(OpenError::Disk(error)) => panic!("seed {seed}, round {round}: {error}"),
                    Err(_) => continue,
                };
                for (id, stream) in &found {
                    let is_known = history.iter().any(|streams| streams.get(id) == Some(stream));
                    assert!(is_known, "seed {seed}, round {round}: stream {id} never had this state");
                }
                usable = Some(crashed);
                opened_count += 1;
            }
            let Some(crashed) = usable else { break };
            disk = crashed;
        }
    }
    assert!(opened_count > 10 * SEED_COUNT, "only {opened_count} logs could be opened");
}
