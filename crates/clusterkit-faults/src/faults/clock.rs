//! Clocks that run at a wrong rate, and wall clocks that jump, separately for each node.
//!
//! A small C library is compiled when this fault is used, and loaded into the process of each node. It
//! changes the time that the kernel reports.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use rustix::time::{ClockId, clock_gettime};

use super::{Fault, FaultContext, FaultTiming};
use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::system::{has, run_words};
use clusterkit_random::Random;

const LIBRARY: &str = include_str!("clock.c");
const LIBRARY_NAME: &str = "clock.so";
/// Maximum deviation of a clock's rate, in millionths: 5 %, which the protocol has to tolerate.
const RATE_MAX: i64 = 50_000;
const MILLION: i64 = 1_000_000;
/// Time for which a leader is suspended while the clocks are wrong.
const PAUSE: Range<Duration> = Duration::from_millis(100)..Duration::from_millis(2_500);
const HOUR: i64 = 3_600 * 1_000_000_000;

/// The clock of a node. The library reads its settings from the file.
#[derive(Debug)]
struct Clock {
    file: File,
    version: i64,
    /// True time of the last change, and how far the clock was ahead then. All times are in nanoseconds.
    since: i64,
    ahead: i64,
    rate: i64,
    wall: i64,
}

fn now() -> i64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}

impl Clock {
    fn new(path: &Path) -> Result<Self, Failure> {
        let clock = Self { file: File::create(path)?, version: 0, since: now(), ahead: 0, rate: 0, wall: 0 };
        clock.write()?;
        Ok(clock)
    }

    fn write(&self) -> Result<(), Failure> {
        let numbers = [self.version, self.since, self.ahead, self.rate, self.wall];
        let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_ne_bytes()).collect();
        self.file.write_all_at(&bytes, 0)?;
        Ok(())
    }

    /// Changes the clock. The version is odd during a change; readers repeat their read if the version is
    /// odd or has changed.
    fn set(&mut self, rate: i64, wall: i64) -> Result<(), Failure> {
        self.version += 1;
        self.write()?;
        let now = now();
        self.ahead += (now - self.since) * self.rate / MILLION;
        (self.since, self.rate, self.wall) = (now, rate, wall);
        self.write()?;
        self.version += 1;
        self.file.write_all_at(&self.version.to_ne_bytes(), 0)?;
        Ok(())
    }
}

/// Changes the clocks of all nodes.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    clocks: Vec<Clock>,
}

fn between(random: &mut Random, most: i64) -> i64 {
    let span = 2 * most.unsigned_abs() + 1;
    i64::try_from(random.below(span)).expect("a small range") - most
}

/// Suspends the node that leads the most partitions for about as long as other nodes need to take over.
/// Then its lease depends on what its clock shows.
fn pause_leader(context: &mut FaultContext<'_>) -> Result<(), Failure> {
    let Some(leader) = context.cluster.leader() else { return Ok(()) };
    context.fault_log.record(format!("suspend {} for a moment", context.cluster.configs[leader].id));
    context.cluster.signal(leader, Signal::STOP)?;
    std::thread::sleep(context.random.duration(&PAUSE));
    context.cluster.signal(leader, Signal::CONT)
}

/// Compiles the library in `directory`, and returns the library's path.
fn compile_library(directory: &Path) -> Result<String, Failure> {
    let (source, library) = (directory.join("clock.c"), directory.join(LIBRARY_NAME).display().to_string());
    fs::write(&source, LIBRARY)?;
    run_words(&["cc", "-std=c23", "-O2", "-shared", "-fPIC", "-o", &library, &source.display().to_string()])?;
    Ok(library)
}

impl Fault for Clocks {
    fn prepare(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
        let is_possible = cfg!(all(target_os = "linux", target_arch = "x86_64")) && has("cc");
        if !is_possible {
            return Err(Failure::Lacking("needs Linux on x86-64 and a C23 compiler named `cc`".to_owned()));
        }
        let home = cluster.home().to_owned();
        let library = compile_library(&home)?;
        for config in &mut cluster.configs {
            let path = home.join(format!("{}.clock", config.id));
            self.clocks.push(Clock::new(&path)?);
            config.environment.push(("CLUSTERKIT_CLOCK".to_owned(), path.display().to_string()));
            config.environment.push(("LD_PRELOAD".to_owned(), library.clone()));
        }
        Ok(())
    }

    fn timing(&self) -> FaultTiming {
        FaultTiming::of(1_000..8_000, 200..2_000)
    }

    /// Each clock gets a random rate. In half of the cases all rates deviate by the maximum.
    fn inject(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        // The loader ignores `LD_PRELOAD` for a static binary, and only warns if it can't load the library.
        if !context.cluster.have_all_mapped(LIBRARY_NAME)? {
            let reason = "the nodes haven't loaded the library that changes their clocks; use a dynamically linked binary, and a --home without spaces that allows programs to run";
            return Err(Failure::Lacking(reason.to_owned()));
        }
        let is_worst = context.random.percent(50);
        for (clock, config) in self.clocks.iter_mut().zip(&context.cluster.configs) {
            let rate = between(context.random, RATE_MAX);
            let rate = if is_worst { rate.signum() * RATE_MAX } else { rate };
            let wall = if context.random.percent(50) { between(context.random, HOUR) } else { clock.wall };
            context.fault_log.record(format!(
                "{}: rate {rate} ppm, wall {} s",
                config.id,
                wall / 1_000_000_000
            ));
            clock.set(rate, wall)?;
        }
        if context.random.percent(70) {
            pause_leader(context)?;
        }
        Ok(())
    }

    /// Restores the rates. Wall clocks keep their offset until the next jump.
    fn lift(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        context.fault_log.record("clock rates are correct again");
        self.clocks.iter_mut().try_for_each(|clock| clock.set(0, clock.wall))
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod tests {
    use std::process::{Command, Stdio};
    use std::{env, thread};

    use super::*;

    /// Enough readings for many interrupts and changes of the rate in the middle of a reading.
    const READINGS: usize = 200_000;

    fn check_clocks() {
        // A reading never ends if the parent dies in the middle of a change.
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).expect("a valid signal");
        assert!(clock_gettime(ClockId::Realtime).tv_sec < 3_600, "the library sets the wall clock");
        for clock in [ClockId::Monotonic, ClockId::Boottime] {
            assert!((0..READINGS).map(|_| clock_gettime(clock)).is_sorted(), "{clock:?} went backwards");
        }
    }

    /// The test starts itself again in a process that has loaded the library.
    #[test]
    fn monotonic_clocks_never_go_backwards() {
        if env::var_os("CLUSTERKIT_CLOCK").is_some() {
            return check_clocks();
        }
        let home = tempfile::tempdir().expect("a directory");
        let path = home.path().join("clock");
        let mut clock = Clock::new(&path).expect("a clock");
        let wall = HOUR / 2 - clock_gettime(ClockId::Realtime).tv_sec * 1_000_000_000;
        clock.set(-RATE_MAX, wall).expect("a slow clock in the year 1970");
        let mut reader = Command::new(env::current_exe().expect("the test program"))
            .arg("monotonic_clocks_never_go_backwards")
            .env("CLUSTERKIT_CLOCK", path)
            .env("LD_PRELOAD", compile_library(home.path()).expect("the library"))
            .stdout(Stdio::piped())
            .spawn()
            .expect("a process");
        while reader.try_wait().expect("the exit status").is_none() {
            clock.set(-clock.rate, wall).expect("the opposite rate");
            thread::yield_now();
        }
        let output = reader.wait_with_output().expect("the output").stdout;
        let output = String::from_utf8_lossy(&output);
        assert!(output.contains("ok. 1 passed"), "{output}");
    }
}
