//! Both implementations of `Disk` pass the same tests. Crashes are tested in `sim_disk`.

use std::assert_matches;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::Path;

use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::checked::{read_checked, write_checked};
use clusterkit_storage::disk::{Disk, DiskFile, LockError, OpenMode, RealDisk};

#[test]
fn the_real_disk_conforms() {
    let dir = tempfile::tempdir().unwrap();
    check_disk(&RealDisk::default(), &dir.path().join("one/two"));
}

#[test]
fn the_simulated_disk_conforms() {
    check_disk(&SimDisk::new(), Path::new("/one/two"));
}

/// Tests a disk below `dir`, which must be empty or missing. The disk must be able to create `dir`.
fn check_disk(disk: &dyn Disk, dir: &Path) {
    let checks: [(&str, Check); 12] = [
        ("bytes", bytes_are_read_as_written),
        ("checked", checked_files_are_replaced_as_a_whole),
        ("dirs", directories_are_created_with_those_above),
        ("gap", a_gap_reads_as_zeros),
        ("handles", an_open_file_outlives_its_name),
        ("length", a_cut_is_not_undone_by_growing),
        ("list", a_list_names_what_lies_directly_inside),
        ("lock", a_lock_has_one_holder),
        ("modes", each_mode_opens_what_it_should),
        ("rename", a_rename_replaces),
        ("rename of a directory", a_directory_is_renamed_with_all_that_is_in_it),
        ("sync", a_sync_of_what_exists_succeeds),
    ];
    for (name, check) in checks {
        let dir = dir.join(name);
        disk.create_dir_all(&dir).expect("a directory is created");
        check(disk, &dir);
    }
    assert!(disk.free_bytes(dir).expect("the free space is returned") > 0);
}

type Check = fn(&dyn Disk, &Path);

fn bytes_are_read_as_written(disk: &dyn Disk, dir: &Path) {
    let file = create(disk, &dir.join("file"), b"abcdef");
    file.write_at(2, b"XY").expect("a write inside the file succeeds");
    file.write_at(6, b"gh").expect("a write at the end succeeds");
    file.write_at(3, b"").expect("an empty write succeeds");
    assert_eq!(file.length().expect("a file has a length"), 8);
    assert_eq!(read(&*file, 0, 100), b"abXYefgh", "a read stops at the end");
    assert_eq!(read(&*file, 3, 2), b"Ye", "a read fills its buffer");
    assert_eq!(read(&*file, 8, 4), b"", "a read at the end returns nothing");
    assert_eq!(read(&*file, 80, 4), b"", "a read after the end returns nothing");
}

fn checked_files_are_replaced_as_a_whole(disk: &dyn Disk, dir: &Path) {
    let path = dir.join("file");
    assert_eq!(read_checked(disk, &path).expect("a missing file is not an error"), None);
    for body in [&b"a longer body"[..], b"short", b""] {
        write_checked(disk, &path, body).expect("a checked file is written");
        let read = read_checked(disk, &path).expect("a checked file is read");
        assert_eq!(read.as_deref(), Some(body));
    }
    assert_eq!(names(disk, dir), ["file"], "no temporary file is left behind");
}

fn directories_are_created_with_those_above(disk: &dyn Disk, dir: &Path) {
    let deep = dir.join("one/two");
    disk.create_dir_all(&deep).expect("directories are created");
    disk.create_dir_all(&deep).expect("creating an existing directory succeeds");
    create(disk, &deep.join("file"), b"x");
    assert!(exists(disk, &dir.join("one")) && exists(disk, &deep));
    assert!(disk.create_dir_all(&deep.join("file/three")).is_err(), "a file is not a directory");
}

fn a_gap_reads_as_zeros(disk: &dyn Disk, dir: &Path) {
    let file = create(disk, &dir.join("file"), b"a");
    file.write_at(3, b"d").expect("a write after the end succeeds");
    assert_eq!(read(&*file, 0, 9), b"a\0\0d");
}

fn an_open_file_outlives_its_name(disk: &dyn Disk, dir: &Path) {
    let path = dir.join("file");
    let first = create(disk, &path, b"old");
    let second = disk.open(&path, OpenMode::Read).expect("a file opens twice");
    first.write_at(0, b"new").expect("a write succeeds");
    assert_eq!(read(&*second, 0, 9), b"new", "both handles refer to the same file");
    disk.remove(&path).expect("a file is removed");
    assert!(!exists(disk, &path));
    create(disk, &path, b"another");
    assert_eq!(read(&*second, 0, 9), b"new", "an open file keeps its contents");
}

fn a_cut_is_not_undone_by_growing(disk: &dyn Disk, dir: &Path) {
    let file = create(disk, &dir.join("file"), b"abcdef");
    file.set_length(2).expect("a file is cut");
    assert_eq!(read(&*file, 0, 9), b"ab");
    file.set_length(4).expect("a file is extended");
    assert_eq!(read(&*file, 0, 9), b"ab\0\0", "truncated bytes don't come back");
    assert_eq!(file.length().expect("a file has a length"), 4);
}

fn a_list_names_what_lies_directly_inside(disk: &dyn Disk, dir: &Path) {
    assert!(names(disk, dir).is_empty());
    create(disk, &dir.join("b"), b"");
    create(disk, &dir.join("a"), b"");
    disk.create_dir_all(&dir.join("c/d")).expect("directories are created");
    assert_eq!(names(disk, dir), ["a", "b", "c"]);
    let missing = disk.list(&dir.join("missing")).expect_err("a missing directory has no list");
    assert_eq!(missing.kind(), ErrorKind::NotFound);
}

fn a_lock_has_one_holder(disk: &dyn Disk, dir: &Path) {
    let path = dir.join("lock");
    let held = disk.lock(&path).expect("a free lock is taken");
    assert_matches!(disk.lock(&path), Err(LockError::Locked { .. }), "a held lock is refused");
    let _other = disk.lock(&dir.join("other")).expect("another lock is free");
    drop(held);
    disk.lock(&path).expect("a lock is free once its guard is dropped");
}

fn each_mode_opens_what_it_should(disk: &dyn Disk, dir: &Path) {
    let path = dir.join("file");
    for mode in [OpenMode::Read, OpenMode::Write] {
        assert_eq!(refusal(disk, &path, mode), ErrorKind::NotFound);
    }
    assert_eq!(refusal(disk, &dir.join("missing/file"), OpenMode::Create), ErrorKind::NotFound);
    assert_eq!(disk.remove(&path).expect_err("the file doesn't exist").kind(), ErrorKind::NotFound);
    create(disk, &path, b"kept");
    for mode in [OpenMode::Create, OpenMode::Read, OpenMode::Write] {
        let file = disk.open(&path, mode).expect("a file that exists opens");
        assert_eq!(read(&*file, 0, 9), b"kept", "opening keeps the contents");
        assert_eq!(file.write_at(0, b"k").is_ok(), mode != OpenMode::Read);
    }
}

fn a_directory_is_renamed_with_all_that_is_in_it(disk: &dyn Disk, dir: &Path) {
    let (source, target) = (dir.join("old"), dir.join("new"));
    disk.create_dir_all(&source.join("deep")).expect("directories are made");
    create(disk, &source.join("deep/file"), b"abc");
    disk.rename(&source, &target).expect("a directory is renamed");
    assert!(!disk.exists(&source).expect("a path is looked up"));
    assert_eq!(contents(disk, &target.join("deep/file")), b"abc");
    disk.create_dir_all(&source).expect("the name is free again");
}

fn a_rename_replaces(disk: &dyn Disk, dir: &Path) {
    let (source, target) = (dir.join("source"), dir.join("target"));
    create(disk, &source, b"new");
    disk.rename(&source, &target).expect("a file is renamed");
    create(disk, &source, b"newer");
    let open = disk.open(&target, OpenMode::Read).expect("a file opens");
    disk.rename(&source, &target).expect("a file is renamed over another");
    assert_eq!(names(disk, dir), ["target"]);
    assert_eq!(contents(disk, &target), b"newer");
    assert_eq!(read(&*open, 0, 9), b"new", "an open file keeps its contents");
    assert_eq!(disk.rename(&source, &target).expect_err("no such file").kind(), ErrorKind::NotFound);
}

fn a_sync_of_what_exists_succeeds(disk: &dyn Disk, dir: &Path) {
    let file = create(disk, &dir.join("file"), b"abc");
    file.sync_data().expect("data is synced");
    file.sync_all().expect("all is synced");
    disk.sync_dir(dir).expect("a directory is synced");
    assert!(disk.sync_dir(&dir.join("missing")).is_err());
    assert_eq!(read(&*file, 0, 9), b"abc");
}

fn create(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Box<dyn DiskFile> {
    let file = disk.open(path, OpenMode::Create).expect("a file is created");
    file.write_at(0, bytes).expect("a write succeeds");
    file
}

fn read(file: &dyn DiskFile, offset: u64, bytes_max: usize) -> Vec<u8> {
    let mut buffer = vec![0xff; bytes_max];
    let count = file.read_at(offset, &mut buffer).expect("a read succeeds");
    buffer.truncate(count);
    buffer
}

fn contents(disk: &dyn Disk, path: &Path) -> Vec<u8> {
    read(&*disk.open(path, OpenMode::Read).expect("a file opens"), 0, 100)
}

fn names(disk: &dyn Disk, dir: &Path) -> Vec<OsString> {
    disk.list(dir).expect("a directory is listed")
}

fn exists(disk: &dyn Disk, path: &Path) -> bool {
    disk.exists(path).expect("a path is looked up")
}

fn refusal(disk: &dyn Disk, path: &Path, mode: OpenMode) -> ErrorKind {
    disk.open(path, mode).expect_err("it must not open").kind()
}
