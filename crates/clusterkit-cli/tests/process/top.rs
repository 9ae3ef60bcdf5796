//! `clusterkit top` on a pseudoterminal.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::Instant;

use rustix::fs::{Mode, OFlags, open};
use rustix::process::Signal;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::harness::{DEADLINE, NodePlan, Running, clusterkit, signal};
use crate::http::single;

/// Ends each frame.
const HIDE_CURSOR: &[u8] = b"\x1b[?25l";
const LEAVE_ALTERNATE_SCREEN: &[u8] = b"\x1b[?1049l";

/// Starts the dashboard, and waits for its first frame. Also returns the master end of the terminal.
fn dashboard(node: &NodePlan, home: &Path) -> (Running, BufReader<File>) {
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).expect("a terminal");
    grantpt(&master).and_then(|()| unlockpt(&master)).expect("unlocked");
    let path = ptsname(&master, Vec::new()).expect("a path");
    let terminal =
        || open(&path, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty()).expect("opened");
    let top = Running::start_with(clusterkit(&["top", "--url", &node.http]), home, "top", |command| {
        command.stdin(terminal()).stdout(terminal()).stderr(terminal());
    });
    let mut screen = BufReader::new(File::from(master));
    read_up_to(&mut screen, HIDE_CURSOR);
    (top, screen)
}

/// Reads up to an escape sequence that ends with `l`.
fn read_up_to(screen: &mut impl BufRead, sequence: &[u8]) {
    let (mut output, begun) = (Vec::new(), Instant::now());
    while !output.ends_with(sequence) {
        assert!(begun.elapsed() < DEADLINE, "no {sequence:?} in {output:?}");
        assert_ne!(screen.read_until(b'l', &mut output).expect("more output"), 0);
    }
}

#[test]
fn the_dashboard_ends_without_a_panic_when_its_terminal_is_closed() {
    let home = tempfile::tempdir().expect("a directory");
    let (node, _running) = single(&home);
    let (mut top, screen) = dashboard(&node, home.path());
    drop(screen);
    let status = top.wait();
    assert!(matches!(status.code(), Some(0 | 1)), "{status}");
}

#[test]
fn the_dashboard_restores_its_terminal_at_sigterm() {
    let home = tempfile::tempdir().expect("a directory");
    let (node, _running) = single(&home);
    let (mut top, mut screen) = dashboard(&node, home.path());
    signal(top.pid(), Signal::TERM);
    read_up_to(&mut screen, LEAVE_ALTERNATE_SCREEN);
    assert_eq!(top.wait().code(), Some(130));
}
