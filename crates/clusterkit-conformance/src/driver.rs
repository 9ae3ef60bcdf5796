//! Starts the driver of a client, and sends commands to it.

use std::collections::HashMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::oneshot;

use crate::{Options, Selection};

/// A client, or a variant of one.
#[derive(Debug, Clone)]
pub(crate) struct Language {
    pub(crate) name: &'static str,
    /// The program that builds or runs the client. `None` for Rust, whose driver is part of the suite.
    program: Option<&'static str>,
    /// Argument that selects a variant of the driver.
    variant: Option<&'static str>,
    directory: PathBuf,
    build_dir: PathBuf,
    server: PathBuf,
}

impl Language {
    pub(crate) fn selected(options: &Options) -> Vec<Self> {
        let all = [
            (Selection::Rust, "rust", None, None),
            (Selection::Go, "go", Some("go"), None),
            (Selection::Node, "node", Some("npm"), None),
            (Selection::Python, "python", Some("python3"), None),
            (Selection::Python, "python-sync", Some("python3"), Some("sync")),
        ];
        let selected =
            all.into_iter().filter(|(client, ..)| [*client, Selection::All].contains(&options.client));
        selected
            .map(|(_, name, program, variant)| Self { variant, ..Self::new(options, name, program) })
            .collect()
    }

    /// Returns the client whose directory is the start of its name.
    pub(crate) fn new(options: &Options, name: &'static str, program: Option<&'static str>) -> Self {
        let directory = name.split('-').next().unwrap_or(name);
        let [build_dir, server] = [&options.build_dir.join(directory), &options.server]
            .map(|path| std::path::absolute(path).unwrap());
        Self { name, program, variant: None, directory: options.clients.join(directory), build_dir, server }
    }

    pub(crate) fn missing_program(&self) -> Option<&'static str> {
        self.program.filter(|program| std::process::Command::new(program).arg("--help").output().is_err())
    }

    /// Returns true if the client has a script that no other variant runs.
    pub(crate) fn has_script(&self) -> bool {
        self.program.is_some() && !self.is_variant()
    }

    pub(crate) fn is_variant(&self) -> bool {
        self.variant.is_some()
    }

    /// Runs a task of the client's script. Panics with its output if it fails.
    pub(crate) async fn run_script(&self, task: &str, url: &str) {
        let output = self.script(task).env("CK_URL", url).stdin(Stdio::null()).output().await.unwrap();
        let text = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{task} failed:\n{}", String::from_utf8_lossy(&text));
    }

    pub(crate) fn script(&self, task: &str) -> Command {
        std::fs::create_dir_all(&self.build_dir).unwrap();
        let mut command = Command::new("sh");
        command.args(["conformance.sh", task]).current_dir(&self.directory).env("BUILD_DIR", &self.build_dir);
        command.env("CLUSTERKIT", &self.server).env_remove("CK_TOKEN").env_remove("CK_CA").kill_on_drop(true);
        command
    }

    pub(crate) fn driver(&self) -> Driver {
        let mut command = match self.program {
            Some(_) => self.script("driver"),
            None => {
                let mut command = Command::new(std::env::current_exe().unwrap());
                command.arg("driver").kill_on_drop(true);
                command
            }
        };
        // Node.js makes its output non-blocking, and doesn't undo that if it is killed. In a shared pipe, later writes of
        // other processes would then fail.
        command.args(self.variant).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let mut errors = BufReader::new(process.stderr.take().unwrap()).split(b'\n');
        tokio::spawn(async move {
            while let Ok(Some(line)) = errors.next_segment().await {
                eprintln!("{}", String::from_utf8_lossy(&line));
            }
        });
        let (input, output) = (process.stdin.take().unwrap(), process.stdout.take().unwrap());
        let waiting = Arc::new(Mutex::new(Some(HashMap::<u64, oneshot::Sender<Value>>::new())));
        let callers = waiting.clone();
        tokio::spawn(async move {
            let mut lines = BufReader::new(output).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                let Ok(response) = serde_json::from_str::<Value>(&line) else { break };
                let id = response["id"].as_u64().unwrap_or_default();
                if let Some(caller) = callers.lock().unwrap().as_mut().and_then(|all| all.remove(&id)) {
                    drop(caller.send(response));
                }
            }
            callers.lock().unwrap().take();
        });
        Driver { _process: process, input: input.into(), waiting, id_next: AtomicU64::new(1) }
    }
}

/// The commands without a response, by id. `None` once the driver has ended.
type Waiting = Mutex<Option<HashMap<u64, oneshot::Sender<Value>>>>;

/// A running driver, which is killed when this is dropped.
pub(crate) struct Driver {
    _process: Child,
    input: tokio::sync::Mutex<ChildStdin>,
    waiting: Arc<Waiting>,
    id_next: AtomicU64,
}

impl Driver {
    /// Sends a command, and returns its result or its error.
    pub(crate) async fn call(&self, op: &str, mut fields: Value) -> Result<Value, Value> {
        let (id, (sender, response)) = (self.id_next.fetch_add(1, Ordering::Relaxed), oneshot::channel());
        (fields["id"], fields["op"]) = (json!(id), json!(op));
        self.waiting.lock().unwrap().as_mut().expect("the driver has ended").insert(id, sender);
        self.input.lock().await.write_all(format!("{fields}\n").as_bytes()).await.unwrap();
        let mut response =
            response.await.expect("the driver has ended, or has written something else than JSON");
        if response["error"].is_null() { Ok(response["ok"].take()) } else { Err(response["error"].take()) }
    }

    /// Sends a command that must succeed, and returns its result.
    pub(crate) async fn ok(&self, op: &str, fields: Value) -> Value {
        self.call(op, fields).await.unwrap_or_else(|error| panic!("{op} failed: {error}"))
    }

    /// Sends a command that must fail with an error of this kind, and returns the error.
    pub(crate) async fn fails(&self, op: &str, fields: Value, kind: &str) -> Value {
        match self.call(op, fields).await {
            Err(error) if error["kind"] == kind => error,
            other => panic!("{op} should fail with {kind}, but returned {other:?}"),
        }
    }
}

/// Returns bytes as drivers write them: one character for each byte.
pub(crate) fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn a_driver_does_not_share_the_standard_error_of_the_suite() {
        let home = tempfile::tempdir().unwrap();
        let script = r#"read -r command; echo '{"id": 1, "ok": "'"$(readlink /proc/$$/fd/2)"'"}'"#;
        fs::write(home.path().join("conformance.sh"), script).unwrap();
        let language = Language {
            name: "shell",
            program: Some("sh"),
            variant: None,
            directory: home.path().to_owned(),
            build_dir: home.path().to_owned(),
            server: PathBuf::new(),
        };
        let of_driver = language.driver().ok("stderr", json!({})).await;
        assert_ne!(of_driver, json!(fs::read_link("/proc/self/fd/2").unwrap()));
    }
}
