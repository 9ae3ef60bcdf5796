//! `clusterkit top` on a pseudoterminal.

use std::fs::File;
use std::io::{BufRead, BufReader};

use rustix::fs::{Mode, OFlags, open};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::harness::{Running, clusterkit};
use crate::http::single;

#[test]
fn the_dashboard_ends_without_a_panic_when_its_terminal_is_closed() {
    let home = tempfile::tempdir().expect("a directory");
    let (node, _running) = single(&home);
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).expect("a terminal");
    grantpt(&master).and_then(|()| unlockpt(&master)).expect("unlocked");
    let path = ptsname(&master, Vec::new()).expect("a path");
    let terminal =
        || open(&path, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty()).expect("opened");
    let mut top =
        Running::start_with(clusterkit(&["top", "--url", &node.http]), home.path(), "top", |command| {
            command.stdin(terminal()).stdout(terminal()).stderr(terminal());
        });

    // Each frame ends with the sequence that hides the cursor.
    let mut sequences = BufReader::new(File::from(master)).split(b'l');
    assert!(sequences.any(|sequence| sequence.expect("a frame").ends_with(b"\x1b[?25")));
    drop(sequences);
    let status = top.wait();
    assert!(matches!(status.code(), Some(0 | 1)), "{status}");
}
