//! Starts and stops server processes, and reads their CPU time.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::Error;

/// Number of nodes of each system.
pub(crate) const NODE_COUNT: usize = 3;
/// Maximum time until a system serves requests.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Time between two checks whether a system serves requests.
const START_PAUSE: Duration = Duration::from_millis(200);
/// Number of log lines that are shown if a server fails.
const LOG_LINES_MAX: usize = 5;
/// Clock ticks per second in `/proc`. The same on all platforms that Rust supports.
const TICKS_PER_S: u32 = 100;

/// The processes of one system and their data.
///
/// When the value is dropped, the processes are killed and the data is deleted. The processes also end if
/// this program is killed.
#[derive(Debug)]
pub(crate) struct Servers {
    program: PathBuf,
    directory: TempDir,
    processes: Vec<(String, Child)>,
}

impl Servers {
    /// Prepares to start `program`, with its data in a new directory in `parent`.
    pub(crate) fn new(program: &Path, parent: &Path) -> Result<Self, Error> {
        let directory = tempfile::Builder::new().prefix("peers-").tempdir_in(parent)?;
        Ok(Self { program: program.to_owned(), directory, processes: Vec::new() })
    }

    /// Returns a command that runs the program of the system, or `name` from the same directory or from PATH.
    /// The process is killed when this program ends.
    pub(crate) fn command(&self, name: Option<&str>) -> Command {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let own = self.program.parent().map(Path::to_owned);
        let places = own.into_iter().chain(std::env::split_paths(&path));
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "--"]).arg(name.map_or(self.program.as_os_str(), OsStr::new));
        // Fails only if a directory has a separator in its name.
        command.env("PATH", std::env::join_paths(places).unwrap_or(path));
        command
    }

    /// Returns a path in the data directory of the system.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts a process of the system's program.
    pub(crate) fn start<A: AsRef<OsStr>>(
        &mut self,
        name: &str,
        arguments: impl IntoIterator<Item = A>,
    ) -> Result<(), Error> {
        let mut command = self.command(None);
        command.args(arguments);
        self.start_command(name, command)
    }

    /// Starts a process from a command that [`Servers::command`] returned.
    pub(crate) fn start_command(&mut self, name: &str, mut command: Command) -> Result<(), Error> {
        let log = File::create(self.log(name))?;
        command.current_dir(self.directory.path()).stdin(Stdio::null());
        let process = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        self.processes.push((name.to_owned(), process));
        Ok(())
    }

    /// Repeats `attempt` until it succeeds, and returns its result.
    ///
    /// Fails if a process ends, or if the system does not serve requests in time.
    pub(crate) async fn ready<T>(&mut self, attempt: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let error = match attempt().await {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            self.check_running()?;
            if Instant::now() > deadline {
                return Err(format!("not ready after {START_TIMEOUT:?}: {error}").into());
            }
            sleep(START_PAUSE).await;
        }
    }

    /// Fails if a process has ended. The other two may still serve all requests, with less work than three.
    pub(crate) fn check_running(&mut self) -> Result<(), Error> {
        for (name, process) in &mut self.processes {
            if let Some(status) = process.try_wait()? {
                let log = last_lines(&fs::read_to_string(self.directory.path().join(format!("{name}.log")))?);
                return Err(format!("{name} ended ({status}): {log}").into());
            }
        }
        Ok(())
    }

    /// Returns the CPU time that all processes have used so far.
    pub(crate) fn cpu_time(&self) -> Result<Duration, Error> {
        let stat = |process: &Child| fs::read_to_string(format!("/proc/{}/stat", process.id()));
        self.processes.iter().map(|(_, process)| cpu_time(&stat(process)?)).sum()
    }

    /// Kills all processes. Their data stays.
    pub(crate) fn kill(&mut self) {
        for (_, mut process) in self.processes.drain(..) {
            // Fails only if the process has already ended.
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    fn log(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.log"))
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns `N` different ports that are free now.
pub(crate) fn free_ports<const N: usize>() -> Result<[u16; N], Error> {
    let listeners: Vec<_> = (0..N).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let mut ports = [0; N];
    for (port, listener) in ports.iter_mut().zip(&listeners) {
        *port = listener.local_addr()?.port();
    }
    Ok(ports)
}

/// Returns the user and system time in the text of `/proc/PID/stat`.
pub(crate) fn cpu_time(stat: &str) -> Result<Duration, Error> {
    // The second field is the program's name in parentheses, which may contain spaces.
    let (_, fields) = stat.rsplit_once(')').ok_or("invalid /proc/PID/stat")?;
    let ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<u32>).sum::<Result<u32, _>>()?;
    Ok(Duration::from_secs(1) * ticks / TICKS_PER_S)
}

fn last_lines(log: &str) -> String {
    let lines: Vec<&str> = log.lines().filter(|line| !line.trim().is_empty()).collect();
    lines[lines.len().saturating_sub(LOG_LINES_MAX)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_has_ended_is_reported_with_its_log() {
        let mut servers = Servers::new(Path::new("sh"), &std::env::temp_dir()).expect("a directory");
        servers.start("node-1", ["-c", "echo out of memory"]).expect("a process");
        servers.processes[0].1.wait().expect("the process ends");
        let error = servers.check_running().expect_err("the process has ended");
        assert!(error.to_string().ends_with("out of memory"), "{error}");
    }

    #[test]
    fn cpu_time_is_user_time_plus_system_time() {
        let stat = "7 (a (b) c) S 1 7 7 0 -1 4194560 90 0 0 0 150 75 0 0 20 0 4 0 100 0 0";
        assert_eq!(cpu_time(stat).expect("valid"), Duration::from_millis(2250));
        assert!(cpu_time("7 a S 1").is_err());
    }
}
