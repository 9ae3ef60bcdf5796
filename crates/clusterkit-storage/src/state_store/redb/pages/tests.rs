//! Tests of the page file without redb.

use std::assert_matches;
use std::collections::BTreeMap;

use ::redb::StorageBackend;
use clusterkit_random::Random;

use super::super::record::{Generation, Row};
use super::*;
use crate::limits::SECTOR_BYTES;
use crate::sim_disk::SimDisk;
use crate::state_store::{Digest, ReplicaKey};

const PATH: &str = "/state/000.pages";
const IDENTITY: Identity = Identity { store: 0, file: 0 };
const PAGE: u64 = PAGE_BYTES as u64;

pub(in super::super) fn open_pages(disk: &SimDisk) -> Result<Backend, OpenError> {
    Ok(Backend(Arc::new(Pages::open(disk, Path::new(PATH), IDENTITY, 1, Arc::default())?)))
}

/// Creates a file without written pages, and syncs it once.
fn create(page_count: u64) -> (SimDisk, Backend) {
    let (disk, dir) = (SimDisk::new(), Path::new("/state"));
    disk.create_dir_all(dir).unwrap();
    let backend = Backend(Arc::new(Pages::create(&disk, Path::new(PATH), IDENTITY, Arc::default()).unwrap()));
    disk.sync_dir(dir).unwrap();
    backend.set_len(page_count * PAGE).unwrap();
    backend.sync_data().unwrap();
    (disk, backend)
}

/// Fills pages with a byte, and syncs the file.
fn write(backend: &Backend, pages: impl IntoIterator<Item = u64>, byte: u8) {
    for page in pages {
        backend.write(page * PAGE, &[byte; PAGE_BYTES]).unwrap();
    }
    backend.sync_data().unwrap();
}

fn read(backend: &Backend, page: u64) -> Result<u8, BackendError> {
    let mut contents = [0; PAGE_BYTES];
    backend.read(page * PAGE, &mut contents).map(|()| contents[0])
}

/// Replaces bytes of the file with those of an earlier copy of the disk, as if the writes since then were lost.
fn lose(disk: &SimDisk, earlier: &SimDisk, offset: u64, count: usize) {
    let mut bytes = vec![0; count];
    earlier.open(Path::new(PATH), OpenMode::Read).unwrap().read_at(offset, &mut bytes).unwrap();
    disk.open(Path::new(PATH), OpenMode::Write).unwrap().write_at(offset, &bytes).unwrap();
}

#[track_caller]
fn assert_checksums_damaged(disk: &SimDisk) {
    assert_matches!(
        open_pages(disk),
        Err(OpenError::State(StateError::Damaged(Damage { kind: DamageKind::Checksums, .. })))
    );
}

#[test]
fn reading_a_page_that_was_never_written_fails() {
    read(&create(4).1, 2).unwrap_err();
}

#[test]
fn a_page_newer_than_the_valid_header_slot_is_damage() {
    let (disk, backend) = create(4);
    write(&backend, [1], 1);
    write(&backend, [1], 2);
    disk.kill();
    assert_eq!(read(&open_pages(&disk).unwrap(), 1).unwrap(), 2);
    disk.flip_bit(Path::new(PATH), header::slot_offset(3) + 25, 0).unwrap();
    let backend = open_pages(&disk).unwrap();
    read(&backend, 1).unwrap_err();
    assert_matches!(backend.0.check(), Err(StateError::Damaged(_)));
}

#[test]
fn a_void_entry_stays_void_after_later_syncs() {
    let (disk, backend) = create(4);
    let earlier = disk.fork();
    write(&backend, [1], 1);
    lose(&disk, &earlier, 0, HEADERS_BYTES as usize);
    open_pages(&disk).unwrap().sync_data().unwrap();
    read(&open_pages(&disk).unwrap(), 1).unwrap_err();
}

#[test]
fn two_lost_header_slots_are_damage() {
    let (disk, backend) = create(4);
    let earlier = disk.fork();
    write(&backend, [1], 1);
    write(&backend, [1], 2);
    lose(&disk, &earlier, 0, HEADERS_BYTES as usize);
    assert_checksums_damaged(&disk);
}

#[test]
fn sectors_of_an_unfinished_sync_do_not_hide_a_lost_sector() {
    let (disk, backend) = create(1_024);
    write(&backend, [1, 100, 600], 1);
    let first = disk.fork();
    write(&backend, [1], 2);
    let second = disk.fork();
    write(&backend, [100, 600], 3);
    lose(&disk, &second, 0, HEADERS_BYTES as usize);
    assert_eq!(read(&open_pages(&disk.fork()).unwrap(), 1).unwrap(), 2);
    lose(&disk, &first, group_offset(0), SECTOR_BYTES);
    assert_checksums_damaged(&disk);
}

#[test]
fn a_lost_truncation_does_not_hide_a_lost_sector() {
    let (disk, backend) = create(1_024);
    write(&backend, [600, 700, 800], 1);
    let earlier = disk.fork();
    for page_count in [4, 1_024] {
        backend.set_len(page_count * PAGE).unwrap();
        backend.sync_data().unwrap();
    }
    write(&backend, [600], 2);
    lose(&disk, &earlier, group_offset(1), GROUP_BYTES as usize);
    assert_checksums_damaged(&disk);
}

#[test]
fn a_page_of_an_unfinished_sync_does_not_pass_for_a_later_one() {
    let (disk, backend) = create(4);
    let earlier = disk.fork();
    write(&backend, [1], 1);
    lose(&disk, &earlier, 0, HEADERS_BYTES as usize);
    let crashed = disk.fork();
    write(&open_pages(&disk).unwrap(), [1], 2);
    lose(&disk, &crashed, group_offset(0), 3 * PAGE_BYTES);
    assert_checksums_damaged(&disk);
}

#[test]
fn a_page_of_an_unfinished_sync_beyond_the_end_does_not_pass_for_a_later_one() {
    let grow_and_write = |backend: &Backend, byte| {
        backend.set_len(1_024 * PAGE).unwrap();
        write(backend, [600], byte);
    };
    let (disk, backend) = create(4);
    let earlier = disk.fork();
    grow_and_write(&backend, 1);
    lose(&disk, &earlier, 0, HEADERS_BYTES as usize);
    let crashed = disk.fork();
    grow_and_write(&open_pages(&disk).unwrap(), 2);
    lose(&disk, &crashed, group_offset(1), GROUP_BYTES as usize);
    assert_checksums_damaged(&disk);
}

#[test]
fn two_torn_writes_of_a_header_slot_are_not_damage() {
    let (disk, backend) = create(4);
    write(&backend, [0], 1);
    let earlier = disk.fork();
    write(&backend, [0], 2);
    lose(&disk, &earlier, header::slot_offset(backend.0.synced()) + PAGE, PAGE_BYTES);
    let backend = open_pages(&disk).unwrap();
    let earlier = disk.fork();
    write(&backend, [0, 1], 2);
    lose(&disk, &earlier, header::slot_offset(backend.0.synced()), PAGE_BYTES);
    open_pages(&disk).unwrap();
}

#[test]
fn a_truncated_file_is_damage_only_if_it_lacks_written_pages() {
    for written in [511, 600] {
        let (disk, backend) = create(1_024);
        write(&backend, [written], 1);
        disk.open(Path::new(PATH), OpenMode::Write).unwrap().set_length(group_offset(1)).unwrap();
        if written == 600 {
            assert_checksums_damaged(&disk);
        } else {
            open_pages(&disk).unwrap().write(600 * PAGE, &[2; 100]).expect("part of a new page is written");
        }
    }
}

#[test]
fn shrinking_a_file_that_a_crash_left_short_keeps_its_pages_until_the_sync() {
    let (disk, _) = create(2_048);
    disk.open(Path::new(PATH), OpenMode::Write).unwrap().set_length(HEADERS_BYTES).unwrap();
    let backend = open_pages(&disk).unwrap();
    write(&backend, [2_000], 1);
    backend.set_len(600 * PAGE).unwrap();
    disk.kill();
    assert_eq!(read(&open_pages(&disk).unwrap(), 2_000).unwrap(), 1);
}

#[test]
fn a_failed_sync_beyond_the_end_of_the_file_causes_no_damage_after_it_grows() {
    for seed in 0..16 {
        let (disk, backend) = create(4);
        backend.set_len(1_024 * PAGE).unwrap();
        backend.write(600 * PAGE, &[1; PAGE_BYTES]).unwrap();
        disk.set_fault_seed(seed);
        disk.fail(Operation::Sync, 0);
        backend.sync_data().unwrap_err();
        let backend = open_pages(&disk).unwrap();
        backend.set_len(1_024 * PAGE).unwrap();
        backend.sync_data().unwrap();
        open_pages(&disk).unwrap().sync_data().unwrap();
        disk.crash_clean();
        open_pages(&disk).unwrap_or_else(|error| panic!("seed {seed}: {error:?}"));
    }
}

/// With some file systems, a crash during the first write to a hole exposes the earlier contents of its block.
#[test]
fn growing_writes_the_new_checksum_pages() {
    let (disk, backend) = create(4);
    backend.set_len(2_048 * PAGE).unwrap();
    backend.sync_data().unwrap();
    disk.set_capacity_bytes(Some(0));
    let file = disk.open(Path::new(PATH), OpenMode::Write).unwrap();
    for group in 0..4 {
        file.write_at(group_offset(group), &[0; PAGE_BYTES]).expect("only a hole needs space");
    }
}

#[test]
fn a_file_without_versions_is_read_and_gets_versions() {
    let (disk, _) = create(4);
    let file = disk.open(Path::new(PATH), OpenMode::Write).unwrap();
    let entry = 1 << 32 | u64::from(checksum(IDENTITY, 1, 1, &[7; PAGE_BYTES]));
    file.write_at(group_offset(0) + 8, &entry.to_le_bytes()).unwrap();
    file.write_at(physical(1), &[7; PAGE_BYTES]).unwrap();
    let earlier = disk.fork();
    write(&open_pages(&disk).unwrap(), [2], 8);
    assert_eq!(read(&open_pages(&disk).unwrap(), 1).unwrap(), 7);
    lose(&disk, &earlier, group_offset(0), SECTOR_BYTES);
    assert_checksums_damaged(&disk);
}

/// Writes, resizes and syncs at random until the disk fails. Keeps in `durable` the pages that were synced, and
/// not changed since.
fn use_until_failure(disk: &SimDisk, random: &mut Random, durable: &mut BTreeMap<u64, u8>) -> Option<!> {
    let backend = open_pages(disk).ok()?;
    let mut written = BTreeMap::new();
    loop {
        match random.below(6) {
            0 => {
                let page_count = random.between(2, 1_600);
                durable.retain(|page, _| *page < page_count);
                written.retain(|page, _| *page < page_count);
                backend.set_len(page_count * PAGE).ok()?;
            }
            1 => {
                backend.sync_data().ok()?;
                durable.append(&mut written);
            }
            _ => {
                let (page, byte) = (1 + random.below(backend.0.page_count() - 1), random.next_u64() as u8);
                durable.remove(&page);
                written.insert(page, byte);
                backend.write(page * PAGE, &[byte; PAGE_BYTES]).ok()?;
            }
        }
    }
}

#[test]
fn crashes_and_disk_errors_are_never_mistaken_for_damage() {
    for seed in 0..1_000 {
        let (random, (disk, _), mut durable) = (&mut Random::new(seed), create(1_024), BTreeMap::new());
        for round in 0..12 {
            disk.set_fault_seed(random.next_u64());
            if random.one_in(3) {
                let operation = if random.one_in(2) { Operation::Sync } else { Operation::Write };
                disk.fail(operation, random.below(12));
            } else {
                disk.stop_after(random.below(40));
            }
            use_until_failure(&disk, random, &mut durable);
            if random.one_in(2) {
                disk.kill();
            } else {
                disk.crash(random.next_u64());
            }
            let context = format!("seed {seed}, round {round}");
            let backend = open_pages(&disk.fork()).unwrap_or_else(|error| panic!("{context}: {error:?}"));
            for (page, byte) in &durable {
                assert_eq!(read(&backend, *page).ok(), Some(*byte), "{context}, page {page}");
            }
        }
    }
}

fn page_with_row(applied_offset: u64) -> Vec<u8> {
    let row = Row { generation: Generation(1), digest: Digest { applied_offset, entries: 0, sum: 0 } };
    let mut page = row.encode(ReplicaKey(1)).to_vec();
    page.resize(PAGE_BYTES, 0);
    page
}

fn state_with(sum: u32) -> PagesState {
    let mut state = PagesState::of(Header { length: 2 * PAGE_BYTES as u64, ..Header::empty() }, 0);
    state.checksums.set(1, PageChecksum { sum, epoch: 1 });
    state
}

#[test]
fn a_page_with_an_outdated_row_is_damaged() {
    let state = state_with(checksum(IDENTITY, 1, 1, &page_with_row(4)));
    assert!(state.matches(IDENTITY, 1, &page_with_row(4)));
    assert!(!state.matches(IDENTITY, 1, &page_with_row(2)));
}

/// Otherwise existing files would count as damaged.
#[test]
fn the_checksums_never_change() {
    let identity = Identity { store: 1, file: 2 };
    assert_eq!(checksum_v1(identity, 3, 4, &[5; PAGE_BYTES]), 0xab14_e70c);
    assert_eq!(checksum(identity, 3, 4, &[5; PAGE_BYTES]), 0x7f52_b978);
}

#[test]
fn a_page_of_version_1_is_still_read() {
    let page = page_with_row(4);
    assert!(state_with(checksum_v1(IDENTITY, 1, 1, &page)).matches(IDENTITY, 1, &page));
}
