//! Damage to checkpointed data is reported, and a wrong value is never returned.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use clusterkit_random::Random;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::checked::{read_checked, write_checked};
use clusterkit_storage::disk::{Disk, OpenMode};
use clusterkit_storage::limits::PAGE_BYTES;
use clusterkit_storage::state_store::{
    Change, Damage, DamageKind, OpenError, Options, RedbStore, ReplicaKey, StateError, StateStore,
};
use proptest::prelude::*;

use crate::model::{DIR, Held, contents, open, options, reopen};
use crate::support::bytes;

const CASES: u32 = 200;

#[derive(Clone, Debug)]
enum Corruption {
    /// Flips one bit of one byte.
    Flip(u64, u32),
    /// Truncates the file.
    Cut(u64),
    /// Overwrites a page with zeros.
    Lose(u64),
    /// Swaps two pages.
    Swap(u64, u64),
    /// Replaces a page with its contents before the last checkpoints.
    Stale(u64),
}

/// A disk with a store, an older copy of the disk, and the contents of the store.
pub(crate) struct Sample {
    pub(crate) disk: SimDisk,
    old: SimDisk,
    pub(crate) held: BTreeMap<ReplicaKey, Held>,
}

pub(crate) fn put(key: u64, round: u64) -> Change {
    let length = if key.is_multiple_of(17) { 9_000 } else { 20 + key as usize % 90 };
    let value = format!("{key} {round} ").into_bytes().into_iter().cycle().take(length).collect();
    Change::Put { key: Bytes::from(format!("key {key:05}")), value }
}

pub(crate) fn apply(
    store: &RedbStore,
    model: &mut BTreeMap<ReplicaKey, Held>,
    replica: u64,
    changes: &[Change],
) {
    let held = model.entry(ReplicaKey(replica)).or_default();
    held.applied += 1;
    changes.iter().for_each(|change| held.carry_out(change));
    store.apply(ReplicaKey(replica), changes, held.applied).unwrap();
}

/// Creates a store with several checkpoints and a dropped replica, then cuts the power.
pub(crate) fn sample() -> Sample {
    sample_that(|disk, store| {
        disk.crash_clean();
        drop(store);
    })
}

/// Like [`sample`], but closes the store, which changes its files once more.
fn closed_sample() -> Sample {
    sample_that(|_, store| drop(store.checkpoint().unwrap()))
}

fn sample_that(ends: impl FnOnce(&SimDisk, RedbStore)) -> Sample {
    let disk = SimDisk::new();
    let mut model = BTreeMap::new();
    let store = reopen(&disk);
    for round in 0..3 {
        for replica in 0..5 {
            let changes: Vec<Change> = (0..120).map(|key| put(key * (round + 1), round)).collect();
            apply(&store, &mut model, replica, &changes);
        }
        store.checkpoint().unwrap();
    }
    let old = disk.fork();
    store.drop_replica(ReplicaKey(4)).unwrap();
    model.remove(&ReplicaKey(4));
    while !store.reclaim(50).unwrap().is_complete {}
    store.checkpoint().unwrap();
    let changes: Vec<Change> = (0..60).map(|key| put(key, 9)).collect();
    for replica in 0..3 {
        apply(&store, &mut model, replica, &changes);
        store.checkpoint().unwrap();
    }
    store.checkpoint().unwrap();
    ends(&disk, store);
    assert_eq!(contents(&reopen(&disk.fork())), model);
    Sample { disk, old, held: model }
}

fn files(disk: &SimDisk) -> Vec<PathBuf> {
    disk.list(Path::new(DIR)).unwrap().iter().map(|name| Path::new(DIR).join(name)).collect()
}

fn page_at(page: u64) -> std::ops::Range<usize> {
    page as usize * PAGE_BYTES..(page as usize + 1) * PAGE_BYTES
}

impl Corruption {
    fn happen(&self, sample: &Sample, disk: &SimDisk, path: &Path) {
        let file = disk.open(path, OpenMode::Write).unwrap();
        let now = bytes(disk, path);
        let pages = now.len().div_ceil(PAGE_BYTES) as u64;
        let page_of =
            |bytes: &[u8], page: u64| bytes.get(page_at(page)).map_or_else(Vec::new, <[u8]>::to_vec);
        let write = |page: u64, bytes: &[u8]| file.write_at(page * PAGE_BYTES as u64, bytes).unwrap();
        match self {
            Corruption::Flip(byte, bit) => disk.flip_bit(path, byte % now.len() as u64, *bit).unwrap(),
            Corruption::Cut(length) => file.set_length(length % now.len() as u64).unwrap(),
            Corruption::Lose(page) => disk.lose_page(path, page % pages).unwrap(),
            Corruption::Swap(one, other) => {
                let (one, other) = (one % pages, other % pages);
                write(one, &page_of(&now, other));
                write(other, &page_of(&now, one));
            }
            Corruption::Stale(page) => {
                let old = bytes(&sample.old, path);
                write(page % pages, &page_of(&old, page % pages));
            }
        }
    }
}

/// Checks that every read returns the written value or reports damage. Returns true if damage was reported.
fn check_reads(store: &RedbStore, held: &BTreeMap<ReplicaKey, Held>, context: &str) -> bool {
    let mut is_damaged = false;
    for (replica, expected) in held {
        for (key, value) in &expected.entries {
            match store.get(*replica, key) {
                Ok(found) => assert_eq!(found.as_ref(), Some(value), "{context}, {replica:?} {key:?}"),
                Err(StateError::Damaged(_)) => is_damaged = true,
                Err(other) => panic!("{context}: {other:?}"),
            }
        }
        match store.digest(*replica) {
            Ok(digest) => assert_eq!(digest, Some(crate::model::digest_of(expected)), "{context}"),
            Err(StateError::Damaged(_)) => is_damaged = true,
            Err(other) => panic!("{context}: {other:?}"),
        }
    }
    if !is_damaged {
        assert_eq!(&contents(store), held, "{context}");
    }
    is_damaged
}

fn scrubbed(store: &RedbStore) -> Vec<Damage> {
    let mut damages = Vec::new();
    loop {
        let step = store.scrub(500).unwrap();
        damages.extend(step.damages);
        if step.is_complete {
            return damages;
        }
    }
}

/// Opens the store after damage. Either opening fails, or every read returns the written value or reports
/// damage. Returns true if damage was reported.
fn check(disk: &SimDisk, held: &BTreeMap<ReplicaKey, Held>, context: &str) -> bool {
    match open(disk) {
        Ok(store) => {
            let is_damaged = check_reads(&store, held, context);
            let damages = scrubbed(&store);
            assert!(
                !is_damaged || !damages.is_empty(),
                "{context}: the scrub must find damage that reads find"
            );
            is_damaged || !damages.is_empty()
        }
        Err(
            OpenError::State(StateError::Damaged(_))
            | OpenError::Manifest(_)
            | OpenError::ManifestMissing { .. },
        ) => true,
        Err(other) => panic!("{context}: {other:?}"),
    }
}

fn harm() -> impl Strategy<Value = Corruption> {
    prop_oneof![
        4 => (any::<u64>(), 0_u32..8).prop_map(|(byte, bit)| Corruption::Flip(byte, bit)),
        1 => any::<u64>().prop_map(Corruption::Cut),
        2 => any::<u64>().prop_map(Corruption::Lose),
        2 => (any::<u64>(), any::<u64>()).prop_map(|(one, other)| Corruption::Swap(one, other)),
        2 => any::<u64>().prop_map(Corruption::Stale),
    ]
}

#[test]
fn damage_anywhere_is_reported_or_harmless() {
    let sample = sample();
    let paths = files(&sample.disk);
    let mut reported = 0;
    let config = ProptestConfig { cases: CASES, failure_persistence: None, ..ProptestConfig::default() };
    let mut runner = proptest::test_runner::TestRunner::new(config);
    let count = std::cell::Cell::new(0);
    let strategy = (0..paths.len(), harm());
    runner
        .run(&strategy, |(path, harm)| {
            let disk = sample.disk.fork();
            harm.happen(&sample, &disk, &paths[path]);
            let context = format!("{}, {harm:?}", paths[path].display());
            count.set(count.get() + u32::from(check(&disk, &sample.held, &context)));
            Ok(())
        })
        .unwrap();
    reported += count.get();
    assert!(reported > CASES / 4, "{reported} of {CASES} damages were in data that is in use");
}

#[test]
fn a_flipped_bit_in_a_header_is_reported_or_harmless() {
    for sample in [sample(), closed_sample()] {
        let path = files(&sample.disk).remove(0);
        for byte in (0..4 * PAGE_BYTES as u64).filter(|byte| byte % 8_192 < 44 || byte % 613 == 0) {
            let disk = sample.disk.fork();
            disk.flip_bit(&path, byte, byte as u32).unwrap();
            check(&disk, &sample.held, &format!("byte {byte}"));
        }
    }
}

#[test]
fn a_file_older_than_its_last_checkpoint_is_reported() {
    let sample = sample();
    for path in files(&sample.disk).into_iter().filter(|path| path.extension().is_some()) {
        let disk = sample.disk.fork();
        let old = bytes(&sample.old, &path);
        let file = disk.open(&path, OpenMode::Write).unwrap();
        file.set_length(0).unwrap();
        file.write_at(0, &old).unwrap();
        let refused = open(&disk).expect_err("an old file is refused");
        let OpenError::State(StateError::Damaged(damage)) = refused else { panic!("{refused:?}") };
        assert_eq!((damage.kind, damage.path), (DamageKind::RolledBack, Some(path)));
    }
}

/// A disk that ignores flushes can lose a page together with its checksum, and keep the newer header.
#[test]
fn an_outdated_page_with_its_outdated_checksum_is_reported() {
    // Two slots of two pages come first, then the checksums of the first group.
    const CHECKSUMS_PAGE: u64 = 4;
    let disk = SimDisk::new();
    let store = reopen(&disk);
    let mut model = BTreeMap::new();
    let mut rewrite = |rounds: std::ops::Range<u64>| {
        for round in rounds {
            let changes: Vec<Change> = (0..120).map(|key| put(key, round)).collect();
            apply(&store, &mut model, 0, &changes);
            store.checkpoint().unwrap();
        }
        let copy = disk.fork();
        copy.crash_clean();
        copy
    };
    let (old, new) = (rewrite(0..4), rewrite(4..8));
    let path = files(&new).remove(0);
    let (old_bytes, new_bytes) = (bytes(&old, &path), bytes(&new, &path));
    let mut outdated_count = 0;
    for page in 1..(old_bytes.len().min(new_bytes.len()) / PAGE_BYTES - 5).min(512) {
        // A sector of 512 bytes has the checksums of 64 pages.
        let sector_at = page_at(CHECKSUMS_PAGE).start + page / 64 * 512;
        let lost = [sector_at..sector_at + 512, page_at(CHECKSUMS_PAGE + 1 + page as u64)];
        if lost.iter().any(|range| old_bytes[range.clone()] == new_bytes[range.clone()]) {
            continue;
        }
        let disk = new.fork();
        let file = disk.open(&path, OpenMode::Write).unwrap();
        for range in lost {
            file.write_at(range.start as u64, &old_bytes[range]).unwrap();
        }
        let refused = open(&disk).expect_err("the loss is found before redb reads the page");
        let OpenError::State(StateError::Damaged(damage)) = refused else { panic!("{refused:?}") };
        assert_eq!((damage.kind, damage.path.as_ref()), (DamageKind::Checksums, Some(&path)), "page {page}");
        outdated_count += 1;
    }
    assert!(outdated_count > 20, "{outdated_count} pages were written again");
}

/// Each sector of each file, also of the manifest, can be that of any recent checkpoint.
#[test]
fn a_disk_that_ignores_flushes_leaves_a_checkpoint_or_reported_damage() {
    let disk = SimDisk::new();
    let store = reopen(&disk);
    let mut model = BTreeMap::new();
    let mut checkpoints = Vec::new();
    for round in 0..8 {
        let changes: Vec<Change> = (0..120).map(|key| put(key, round)).collect();
        apply(&store, &mut model, 0, &changes);
        store.checkpoint().unwrap();
        checkpoints.push((disk.fork(), model.clone()));
    }
    let mut opened_count = 0;
    for seed in 0..u64::from(CASES) {
        let mut random = Random::new(seed);
        let recent = &checkpoints[random.between(3, 6) as usize..];
        let (disk, lost_percent) = (disk.fork(), random.below(101));
        let block_bytes = if random.one_in(4) { 512 } else { PAGE_BYTES };
        for path in files(&disk) {
            let copies: Vec<_> = recent.iter().map(|(disk, _)| bytes(disk, &path)).collect();
            let file = disk.open(&path, OpenMode::Write).unwrap();
            for at in (0..copies[0].len()).step_by(block_bytes) {
                if !random.percent(lost_percent) {
                    continue;
                }
                let rest = copies[random.index(copies.len())].get(at..).unwrap_or_default();
                file.write_at(at as u64, &rest[..block_bytes.min(rest.len())]).unwrap();
            }
        }
        let damages = match open(&disk) {
            Err(OpenError::State(StateError::Damaged(damage))) => vec![damage],
            Err(other) => panic!("seed {seed}: {other:?}"),
            Ok(store) => {
                opened_count += 1;
                if let Ok(Some(applied)) = store.applied_offset(ReplicaKey(0)) {
                    check_reads(&store, &checkpoints[applied as usize - 1].1, &format!("seed {seed}"));
                }
                scrubbed(&store)
            }
        };
        let is_late = |damage: &Damage| matches!(damage.kind, DamageKind::Digest | DamageKind::Structure);
        assert!(!damages.iter().any(is_late), "seed {seed}: redb read an outdated page: {damages:?}");
    }
    assert!(opened_count > 10, "{opened_count} of {CASES} stores could be opened");
}

#[test]
fn swapped_files_are_reported() {
    let sample = sample();
    let paths: Vec<PathBuf> =
        files(&sample.disk).into_iter().filter(|path| path.extension().is_some()).collect();
    let aside = Path::new(DIR).join("aside");
    sample.disk.rename(&paths[0], &aside).unwrap();
    sample.disk.rename(&paths[1], &paths[0]).unwrap();
    sample.disk.rename(&aside, &paths[1]).unwrap();
    let refused = open(&sample.disk).expect_err("swapped files are refused");
    let OpenError::State(StateError::Damaged(damage)) = refused else { panic!("{refused:?}") };
    assert_eq!(damage.kind, DamageKind::Header);
}

#[test]
fn a_missing_file_is_reported() {
    let sample = sample();
    for path in files(&sample.disk) {
        let disk = sample.disk.fork();
        disk.remove(&path).unwrap();
        let refused = open(&disk).expect_err("a store without a file is refused");
        let is_manifest = path.extension().is_none();
        match refused {
            OpenError::ManifestMissing { .. } => assert!(is_manifest),
            OpenError::State(StateError::Damaged(damage)) => {
                assert_eq!((damage.kind, damage.path), (DamageKind::Length, Some(path)));
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_scrub_finds_damage_on_disk_despite_the_cache() {
    let sample = sample();
    let options = Options { cache_bytes: 64 << 20, ..options() };
    let store = RedbStore::open(Arc::new(sample.disk.clone()), Path::new(DIR), &options).unwrap();
    assert_eq!(contents(&store), sample.held);
    assert_eq!(scrubbed(&store), []);
    let path = files(&sample.disk).remove(0);
    let pages = bytes(&sample.disk, &path).len() / PAGE_BYTES;
    let mut seen = 0;
    for page in 5..pages as u64 {
        let byte = page * PAGE_BYTES as u64 + page % PAGE_BYTES as u64;
        sample.disk.flip_bit(&path, byte, 1).unwrap();
        assert_eq!(contents(&store), sample.held, "cached data is correct");
        let damages = scrubbed(&store);
        sample.disk.flip_bit(&path, byte, 1).unwrap();
        assert!(damages.len() <= 1);
        for damage in damages {
            // Two slots of two pages come first. Then each group of 513 pages starts with a page of checksums.
            let page = page - 4 - (page - 4).div_ceil(513);
            assert_eq!((damage.kind, damage.path), (DamageKind::Page { page }, Some(path.clone())));
            seen += 1;
        }
    }
    assert!(seen > 20, "{seen} pages are in use");
    assert_eq!(scrubbed(&store), []);
}

#[test]
fn a_scrub_counts_only_checked_pages() {
    let store = reopen(&sample().disk);
    let pages = || {
        let mut pages = 0;
        loop {
            let step = store.scrub(500).unwrap();
            pages += step.pages;
            if step.is_complete {
                return pages;
            }
        }
    };
    let (first, second) = (pages(), pages());
    assert!(
        0 < first && first < second,
        "pages read by one scrub are checked by the next: {first}, {second}"
    );
}

#[test]
fn a_damaged_page_is_reported_with_file_replica_and_key() {
    let sample = sample();
    let path = files(&sample.disk).remove(0);
    let pages = bytes(&sample.disk, &path).len() / PAGE_BYTES;
    let mut named = 0;
    for page in 5..pages as u64 {
        let disk = sample.disk.fork();
        disk.flip_bit(&path, page * PAGE_BYTES as u64 + 2_000, 1).unwrap();
        let Ok(store) = open(&disk) else { continue };
        let replica = ReplicaKey(0);
        for key in sample.held[&replica].entries.keys() {
            if let Err(StateError::Damaged(damage)) = store.get(replica, key) {
                assert_eq!(damage.path.as_ref(), Some(&path));
                assert_eq!((damage.replica, damage.key.as_ref()), (Some(replica), Some(key)));
                named += 1;
                assert!(store.get(ReplicaKey(1), b"key 00000").is_ok(), "other files are not affected");
                assert!(store.apply(replica, &[], 1_000).is_err(), "the file is out of service");
                break;
            }
        }
    }
    assert!(named > 10, "{named} pages have entries");
}

/// An earlier build would take the checksums of new pages for damage.
#[test]
fn opening_a_store_of_an_earlier_version_marks_it_as_current() {
    let (Sample { disk, held, .. }, path) = (sample(), Path::new(DIR).join("manifest"));
    let current = read_checked(&disk, &path).unwrap().unwrap();
    assert_eq!(current[..2], [3, 0]);
    for version in [1, 2] {
        let disk = disk.fork();
        write_checked(&disk, &path, &[&[version, 0], &current[2..]].concat()).unwrap();
        let store = reopen(&disk);
        assert_eq!(read_checked(&disk, &path).unwrap().unwrap(), current);
        assert_eq!(contents(&store), held);
    }
}
