//! Exports and imports that are interrupted, and continued later.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use clusterkit_api::cluster::{Cluster, NodeStatus, Reason, Status, StopCheck};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::{
    DEADLINE, Finished, NodePlan, Running, clusterkit, eventually, formed, plans, run, signal, without_reader,
};
use crate::http::single;
use crate::queue::call;

/// Number of keys: enough for more than two pages of an export and four batches of an import.
const KEYS: usize = 1_200;
const BATCHES: usize = 5;

/// A proxy in front of a node. It withholds a single response to the requests that start with `wanted`.
struct WithholdingProxy {
    addr: String,
    held: Receiver<()>,
    count: Arc<AtomicUsize>,
}

/// Settings of the proxy, for each connection.
#[derive(Clone)]
struct Rule {
    node: String,
    wanted: &'static str,
    /// Number of responses that are passed on before one is withheld.
    answered: usize,
    held: SyncSender<()>,
    count: Arc<AtomicUsize>,
}

impl WithholdingProxy {
    fn new(node: &str, wanted: &'static str, answered: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = listener.local_addr().expect("an address").to_string();
        let (sender, held) = sync_channel(1);
        let count = Arc::new(AtomicUsize::new(0));
        let rule = Rule { node: node.to_owned(), wanted, answered, held: sender, count: Arc::clone(&count) };
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let rule = rule.clone();
                // Errors are ignored, since a connection may end at any time.
                thread::spawn(move || rule.pass_on(stream).ok());
            }
        });
        Self { addr, held, count }
    }

    /// Waits until the node has executed the request whose response is withheld.
    fn wait_until_held(&self) {
        self.held.recv_timeout(DEADLINE).expect("a request whose response is withheld");
    }

    fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }
}

impl Rule {
    /// Forwards one request and its response.
    fn pass_on(&self, mut stream: TcpStream) -> io::Result<()> {
        let (head, body) = request(&stream)?;
        let mut node = TcpStream::connect(&self.node)?;
        node.write_all(format!("{head}connection: close\r\n\r\n").as_bytes())?;
        node.write_all(&body)?;
        let mut answer = Vec::new();
        node.read_to_end(&mut answer)?;
        let is_held =
            head.starts_with(self.wanted) && self.count.fetch_add(1, Ordering::SeqCst) == self.answered;
        if is_held {
            self.held.send(()).expect("the test waits");
            // Waits until the client closes the connection.
            return stream.read(&mut [0]).map(drop);
        }
        stream.write_all(&answer)
    }
}

/// Reads a request, and returns the lines of its head and its body.
pub(crate) fn request(stream: &TcpStream) -> io::Result<(String, Vec<u8>)> {
    let (mut reader, mut head, mut bytes) = (BufReader::new(stream), String::new(), 0);
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        if line.trim().is_empty() {
            break;
        }
        if let Some(length) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            bytes = length.trim().parse().expect("a number");
        }
        head.push_str(&line);
    }
    let mut body = vec![0; bytes];
    reader.read_exact(&mut body)?;
    Ok((head, body))
}

/// Responds in place of a node.
fn respond(mut stream: &TcpStream, status: u16, body: &str) -> io::Result<()> {
    let headers = format!("ck-topology: 1\r\nconnection: close\r\ncontent-length: {}", body.len());
    write!(stream, "HTTP/1.1 {status} \r\n{headers}\r\n\r\n{body}")
}

/// Starts a node with many keys, and returns them as lines of an export.
fn filled(home: &tempfile::TempDir) -> (NodePlan, Running, String) {
    let (plan, node) = single(home);
    let lines = (0..KEYS).map(|number| format!("{{\"key\":\"k{number}\",\"value_base64\":\"aGk=\"}}\n"));
    let file = home.path().join("made.ndjson");
    std::fs::write(&file, lines.collect::<String>()).expect("written");
    assert_eq!(plan.ask(&["kv", "import", &file.display().to_string()]).code, Some(0));
    let all = plan.ask(&["kv", "export"]).stdout;
    assert_eq!(all.lines().count(), KEYS);
    (plan, node, all)
}

/// Stops a command with the signal `how` while it waits for the withheld response.
fn break_off(between: &WithholdingProxy, args: &[&str], home: &Path, how: Signal) -> Running {
    let command = clusterkit(&[args, &["--url", &between.addr]].concat());
    let mut running = Running::start(command, home, "broken-off");
    between.wait_until_held();
    signal(running.pid(), how);
    running.wait();
    running
}

/// Runs the command that an error message recommends.
fn go_on(error: &str) -> Finished {
    let command = error.split('`').nth(1).unwrap_or_else(|| panic!("no command in {error:?}"));
    let words: Vec<_> = command.split(' ').collect();
    assert_eq!(words[0], "clusterkit", "{error}");
    let finished = run(&words[1..]);
    assert_eq!((finished.code, finished.stderr.as_str()), (Some(0), ""), "{command}");
    finished
}

#[test]
fn an_export_to_standard_output_continues_after_ctrl_c() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node, all) = filled(&home);
    let between = WithholdingProxy::new(&plan.http, "GET /v1/kv?", 2);
    let mut first = break_off(&between, &["kv", "export", "k"], home.path(), Signal::INT);
    assert_eq!(first.wait().code(), Some(130));
    assert!(first.stderr().starts_with("error: interrupted; continue with `"), "{}", first.stderr());
    assert!(!first.stdout().is_empty() && first.stdout().len() < all.len());
    assert_eq!(first.stdout() + &go_on(&first.stderr()).stdout, all);
}

#[test]
fn the_command_that_continues_names_the_context_of_the_environment() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node, _) = filled(&home);
    let between = WithholdingProxy::new(&plan.http, "GET /v1/kv?", 2);
    let command = |args: &[&str]| {
        let mut command = clusterkit(args);
        command.env("XDG_CONFIG_HOME", home.path());
        command
    };
    let added = crate::harness::finish(command(&["context", "add", "stage", "--url", &between.addr]));
    assert_eq!(added.code, Some(0), "{added:?}");
    let mut export = command(&["kv", "export", "k"]);
    export.env("CK_CONTEXT", "stage");
    let mut export = Running::start(export, home.path(), "export");
    between.wait_until_held();
    signal(export.pid(), Signal::INT);
    export.wait();
    assert!(export.stderr().contains("--context stage"), "{}", export.stderr());
}

#[test]
fn an_export_to_a_file_continues_after_ctrl_c() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node, all) = filled(&home);
    let file = home.path().join("all.ndjson");
    let args = ["kv", "export", "--file", &file.display().to_string()];
    let whole = WithholdingProxy::new(&plan.http, "GET /v1/kv?", usize::MAX);
    assert_eq!(run(&[&args[..], &["--url", &whole.addr]].concat()).code, Some(0));
    std::fs::remove_file(&file).expect("the export is complete");

    let between = WithholdingProxy::new(&plan.http, "GET /v1/kv?", 2);
    let mut first = break_off(&between, &args, home.path(), Signal::INT);
    assert_eq!(first.wait().code(), Some(130));
    assert!(!file.exists(), "the export is not complete");
    go_on(&first.stderr());
    assert_eq!(std::fs::read_to_string(&file).expect("the export is complete"), all);
    assert_eq!(between.count(), whole.count() + 1, "only the withheld page is requested again");
}

#[test]
fn an_export_to_a_file_continues_after_its_process_was_killed() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node, all) = filled(&home);
    let file = home.path().join("all.ndjson");
    let args = ["kv", "export", "--file", &file.display().to_string()];
    let between = WithholdingProxy::new(&plan.http, "GET /v1/kv?", 2);
    break_off(&between, &args, home.path(), Signal::KILL);
    assert!(!file.exists(), "the export is not complete");
    let resume = [&args[..], &["--resume"]].concat();
    let other_home = tempfile::tempdir().expect("a directory");
    let (other, _other_node) = single(&other_home);
    other.ask(&resume).assert_refused(1, "is of another cluster");
    assert_eq!(plan.ask(&resume).code, Some(0));
    assert_eq!(std::fs::read_to_string(&file).expect("the export is complete"), all);
}

#[test]
fn an_import_continues_after_the_last_acknowledged_batch() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node, all) = filled(&home);
    let file = home.path().join("all.ndjson");
    std::fs::write(&file, &all).expect("written");
    let between = WithholdingProxy::new(&plan.http, "POST /v1/kv/batch", 2);
    let args = ["kv", "import", &file.display().to_string(), "--ns", "copy"];
    let mut first = break_off(&between, &args, home.path(), Signal::INT);
    assert_eq!(first.wait().code(), Some(130));
    go_on(&first.stderr());
    assert_eq!(between.count(), BATCHES + 1, "only the batch without a response is sent again");
    assert_eq!(plan.ask(&["kv", "export", "--ns", "copy"]).stdout, all);
}

#[test]
fn imports_and_exports_continue_at_another_node() {
    const LINES: usize = 2_100;
    // A page doesn't fit into a pipe, so an export can't end before the test reads it.
    let text = "x".repeat(300);
    let job =
        r#""state":"ready","at_ms":0,"headers":{},"priority":0,"tries":0,"max_retries":1,"enqueued_at_ms":0"#;
    let services = [
        ("kv import -", "kv export", format!(r#"{{"key":"N","value_base64":"{text}"}}"#)),
        ("queue import q -", "queue export q", format!(r#"{{"id":"N","payload":"{text}",{job}}}"#)),
        (
            "graph import -",
            "graph export",
            format!(r#"{{"node":{{"id":"N","properties":{{"a":"{text}"}}}}}}"#),
        ),
    ];
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &["--partitions", "4"]);
    let mut nodes = formed(&plans);
    let start = |line: &str, plan: &NodePlan| {
        let mut command = clusterkit(&[]);
        command.args(line.split(' ')).args(["--url", &plan.http]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("started")
    };

    let imports = services.each_ref().map(|(import, export, line)| {
        let mut lines = (0..LINES).map(|number| line.replace('N', &number.to_string()) + "\n");
        let mut import = start(import, &plans[0]);
        let first: String = lines.by_ref().take(600).collect();
        import.stdin.as_ref().expect("a pipe").write_all(first.as_bytes()).expect("written");
        eventually("the first lines", || {
            assert_eq!(import.try_wait().expect("a child"), None);
            start(export, &plans[1]).wait_with_output().expect("ended").stdout.first().copied()
        });
        (import, lines.collect::<String>())
    });
    nodes[0].kill();
    for (mut import, rest) in imports {
        drop(import.stdin.take().expect("a pipe").write_all(rest.as_bytes()));
        assert_eq!(import.wait().expect("ended").code(), Some(0));
    }

    nodes[0] = plans[0].start();
    plans[0].wait_until("healthy");
    let exports = services.each_ref().map(|(_, export, _)| {
        let mut export = start(export, &plans[0]);
        let mut lines = BufReader::new(export.stdout.take().expect("a pipe")).lines().peekable();
        assert!(lines.peek().is_some());
        (export, lines)
    });
    nodes[0].kill();
    for (mut export, lines) in exports {
        assert_eq!((lines.count(), export.wait().expect("ended").code()), (LINES, Some(0)));
    }
}

#[test]
fn an_import_can_skip_an_invalid_line() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let file = home.path().join("all.ndjson");
    let line = |key: &str| format!("{{\"key\":\"{key}\",\"value_base64\":\"aGk=\"}}\n");
    std::fs::write(&file, format!("{}{}no line\n{}", line("a"), line("b"), line("c"))).expect("written");
    let import = plan.ask(&["kv", "import", &file.display().to_string()]);
    import.assert_refused(1, "line 3 is not a valid line of an export");
    let keys = || plan.ask(&["kv", "scan", "--json"]).stdout.matches("\"key\"").count();
    assert_eq!(keys(), 2, "the lines before the invalid one are imported");
    let without = import.stderr.split('`').nth(3).expect("a second command").to_owned();
    assert_eq!(go_on(&format!("`{without}`")).stdout, "1 key imported\n");
    assert_eq!(keys(), 3);
    let beyond = ["kv", "import", &file.display().to_string(), "--offset", "100000"];
    plan.ask(&beyond).assert_refused(2, "no line starts at --offset 100000");
}

#[test]
fn an_export_to_a_full_disk_says_how_to_continue() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    assert_eq!(plan.ask(&["kv", "put", "k", "v"]).code, Some(0));
    let mut export = clusterkit(&["kv", "export", "--url", &plan.http]);
    let full = File::options().write(true).open("/dev/full").expect("a device");
    let output = export.stdout(full).stderr(Stdio::piped()).output().expect("ran");
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert!(error.contains("continue with `clusterkit kv export --url"), "{error}");
}

#[test]
fn an_export_to_a_closed_pipe_fails() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    assert_eq!(plan.ask(&["kv", "put", "k", "v"]).code, Some(0));
    assert_eq!(plan.ask(&["queue", "push", "q", "1"]).code, Some(0));
    for export in ["kv export", "queue export q"] {
        assert_eq!(without_reader(&plan, export).wait().expect("ended").code(), Some(1), "{export}");
    }
}

#[test]
fn a_graph_query_above_the_limit_is_too_large() {
    let home = tempfile::tempdir().expect("a directory");
    let file = home.path().join("query");
    std::fs::write(&file, format!("\"{}\"", "x".repeat(2 << 20))).expect("a file");
    let mut query = clusterkit(&["graph", "query"]);
    let output =
        query.stdin(File::open(&file).expect("a file")).stderr(Stdio::piped()).output().expect("ran");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("the query is too large"), "{error}");
}

#[test]
fn an_export_keeps_the_permissions_of_its_file_and_replaces_no_link() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let export = |file: &Path| plan.ask(&["kv", "export", "--file", file.to_str().expect("text")]);
    let (file, link) = (home.path().join("private"), home.path().join("link"));
    File::options().write(true).create_new(true).mode(0o600).open(&file).expect("a file");
    // An interrupted export has left this file.
    File::create(home.path().join("private.part")).expect("a file");
    assert_eq!(export(&file).code, Some(0));
    assert_eq!(file.metadata().expect("a file").mode() & 0o777, 0o600);
    std::os::unix::fs::symlink(&file, &link).expect("a link");
    export(&link).assert_refused(1, "not a regular file");
}

#[test]
fn a_graph_node_with_more_json_than_its_route_accepts_is_imported() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let file = home.path().join("graph.ndjson");
    let line = json!({"node": {"id": "a", "properties": {"flags": vec![false; 200_000]}}});
    std::fs::write(&file, format!("{line}\n")).expect("a file");
    let import = plan.ask(&["graph", "import", file.to_str().expect("text")]);
    assert_eq!(import.stdout.trim(), "1 line imported", "{import:?}");
}

#[test]
fn a_graph_import_names_an_oversized_node_and_stores_the_other_lines() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let file = home.path().join("graph.ndjson");
    let large = json!({"node": {"id": "large", "properties": {"maps": vec![json!({}); 90_000]}}});
    let small = json!({"node": {"id": "small", "properties": {}}});
    std::fs::write(&file, format!("{large}\n{small}\n")).expect("a file");
    let import = plan.ask(&["graph", "import", file.to_str().expect("text")]);
    assert_eq!((import.code, import.stdout.trim()), (Some(1), "1 line imported"), "{import:?}");
    assert!(import.stderr.contains("such as large"), "{import:?}");
}

#[test]
fn a_write_without_a_response_may_have_taken_effect() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("an address").to_string();
    thread::spawn(move || request(&listener.accept()?.0));
    run(&["kv", "incr", "k", "--url", &addr]).assert_refused(3, "may have taken effect");
}

#[test]
fn a_long_request_waits_as_long_as_its_node_responds() {
    let home = tempfile::tempdir().expect("a directory");
    let start = |name| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = listener.local_addr().expect("an address").to_string();
        let command =
            Running::start(clusterkit(&["kv", "del", "--prefix", "k", "--url", &addr]), home.path(), name);
        let (stream, _) = listener.accept().expect("a connection");
        request(&stream).expect("a request");
        (command, stream, listener)
    };
    let (mut busy, busy_stream, listener) = start("busy");
    thread::spawn(move || {
        for probe in listener.incoming().map_while(Result::ok).filter(|probe| request(probe).is_ok()) {
            drop(respond(&probe, 200, "ok"));
        }
    });
    let (refused, _refused_stream, _) = start("refused");
    let (hung, _hung_stream, _listener) = start("hung");
    for mut command in [refused, hung] {
        assert_eq!(command.wait().code(), Some(3));
        assert!(command.stderr().contains("may be incomplete"), "{}", command.stderr());
    }
    respond(&busy_stream, 200, r#"{"deleted": 7}"#).expect("the command still waits");
    assert_eq!(busy.wait().code(), Some(0), "{}", busy.stderr());
}

/// Status with which a scripted node doesn't respond until the client closes the connection.
const HANGS: u16 = 1;

/// Starts a node that sends these responses, and returns its address. For status 0, the node closes the connection instead.
fn scripted_node(responses: Vec<(u16, Value)>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("an address").to_string();
    thread::spawn(move || {
        for (status, body) in responses {
            let (stream, _) = listener.accept()?;
            request(&stream)?;
            match status {
                0 => {}
                HANGS => drop(io::copy(&mut &stream, &mut io::sink())),
                _ => respond(&stream, status, &body.to_string())?,
            }
        }
        io::Result::Ok(())
    });
    addr
}

fn run_at_scripted_node(command: &str, responses: Vec<(u16, Value)>) -> Finished {
    let line = format!("{command} --url {}", scripted_node(responses));
    run(&line.split(' ').collect::<Vec<_>>())
}

/// New data that is written after a check of the result could still be deleted.
#[test]
fn a_deletion_with_a_lost_response_warns_that_it_may_continue() {
    for command in ["kv del --prefix k", "queue purge q --yes", "queue delete q --yes"] {
        run_at_scripted_node(command, vec![(0, Value::Null)]).assert_refused(3, "or still under way");
    }
}

#[test]
fn a_data_loss_is_accepted_only_for_the_named_partitions() {
    let responses = vec![(200, json!({"changed": true})), (200, json!({"partitions": []}))];
    let accepted = run_at_scripted_node("data-loss accept 0 --yes", responses);
    assert!(accepted.stdout.starts_with("1 partition will"), "{accepted:?}");
}

#[test]
fn a_watched_status_in_json_reports_an_outage_on_standard_error() {
    let responses = vec![
        (503, json!({"code": "no_controller", "detail": "an outage"})),
        (403, json!({"code": "forbidden"})),
    ];
    let watched = run_at_scripted_node("status --watch --json", responses);
    assert!(watched.stdout.is_empty() && watched.stderr.contains("an outage"), "{watched:?}");
}

#[test]
fn a_token_that_nobody_receives_is_a_failure() {
    let (_, writer) = io::pipe().expect("a pipe");
    let ended = clusterkit(&["token", "create", "--founding"]).stdout(writer).output().expect("started");
    assert_eq!(ended.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&ended.stderr).contains("cannot write the token"), "{ended:?}");
}

#[test]
fn a_stop_check_keeps_waiting_after_a_failed_request() {
    let check = |safe| (200, json!(StopCheck { safe, ..StopCheck::default() }));
    let starting = (503, json!({"code": "node_starting", "retryable": true}));
    let responses = vec![check(false), (0, Value::Null), starting, check(true)];
    let checked = run_at_scripted_node("node stop-check node-1 --wait 1m", responses);
    assert_eq!(checked.code, Some(0), "{checked:?}");
}

#[test]
fn a_stop_check_waits_for_a_busy_node_but_not_for_a_silent_one() {
    let busy = || (503, json!({"code": "too_busy", "retryable": true}));
    let status = || (200, json!(Status { node: "node-1".into(), ..Status::default() }));
    let safe = || (200, json!(StopCheck { safe: true, ..StopCheck::default() }));
    for (responses, code) in [
        (vec![busy(), status(), safe()], 0),
        (vec![status(), busy(), safe()], 0),
        (vec![status(), (0, Value::Null)], 3),
    ] {
        let checked = run_at_scripted_node("node stop-check --wait 1m", responses);
        assert_eq!(checked.code, Some(code), "{checked:?}");
    }
}

/// A command that waited for the second request would report its timeout, with exit code 3.
#[test]
fn a_wait_does_not_outlast_its_timeout_at_a_node_that_hangs() {
    let mut degraded = Status::default();
    degraded.health.state = "degraded".into();
    for (command, first) in [
        ("status --wait healthy --timeout 2s", json!(degraded)),
        ("node stop-check node-1 --wait 2s", json!(StopCheck::default())),
    ] {
        let waited = run_at_scripted_node(command, vec![(200, first), (HANGS, Value::Null)]);
        assert_eq!(waited.code, Some(1), "{command}: {waited:?}");
    }
}

#[test]
fn a_drain_does_not_end_because_of_an_outdated_status() {
    let status = |version, ready, state: Option<&str>| {
        let node =
            state.map(|state| NodeStatus { id: "a".into(), status: state.into(), ..Default::default() });
        let cluster = (version > 0).then(Default::default);
        (200, json!(Status { cluster, version, ready, nodes: Vec::from_iter(node), ..Status::default() }))
    };
    let check = |statuses: &[(u16, Value)], expect: &str| {
        let responses = [&[(200, json!({"changed": true}))], statuses].concat();
        let drained = run_at_scripted_node("node drain a", responses);
        assert!(drained.stdout.contains(expect), "{drained:?}");
    };
    let leaving = || status(5, true, Some("leaving"));
    check(
        &[status(2, false, None), leaving(), status(0, false, None), status(6, true, Some("alive"))],
        "cancelled",
    );
    check(&[leaving(), status(4, true, Some("alive")), status(6, true, None)], "has left");
    let mut lagging = status(2, true, None);
    lagging.1["health"]["reasons"] = json!([{"code": "node_lags", "severity": "degraded", "message": ""}]);
    check(&[lagging, leaving(), status(6, true, Some("alive"))], "cancelled");
    // The node was drained once before, and has joined again.
    for code in ["node_lags", "no_controller"] {
        let mut outdated = status(2, true, Some("left"));
        outdated.1["health"]["reasons"] = json!([{"code": code, "severity": "degraded", "message": ""}]);
        check(&[outdated, leaving(), status(6, true, Some("alive"))], "cancelled");
    }
    let mut foreign = status(9, true, None);
    foreign.1["cluster"]["id"] = json!("another");
    check(&[leaving(), foreign, status(6, true, Some("alive"))], "cancelled");
}

#[test]
fn a_drain_keeps_waiting_while_the_node_has_a_vote() {
    let status = |state: &str, waits_for| {
        let node = NodeStatus {
            id: "a".into(),
            status: state.into(),
            raft: "voter".into(),
            waits_for,
            ..Default::default()
        };
        let cluster = Some(Cluster::default());
        (200, json!(Status { cluster, ready: true, nodes: vec![node], ..Status::default() }))
    };
    let responses = vec![
        (200, json!({"changed": true})),
        status("leaving", None),
        status("left", None),
        status("left", Some("b is down".into())),
        // Only a command that is still waiting reports this cancellation.
        status("alive", None),
    ];
    let drained = run_at_scripted_node("node drain a", responses);
    assert!(drained.stdout.contains("cancelled"), "{drained:?}");
}

#[test]
fn a_drain_asks_other_nodes_if_an_outdated_node_still_shows_the_vote() {
    let node =
        |id: &str, status: &str| NodeStatus { id: id.into(), status: status.into(), ..Default::default() };
    let nodes = vec![node("a", "left"), node("b", "alive"), node("c", "alive")];
    let mut current = Status { cluster: Some(Cluster::default()), ready: true, nodes, ..Status::default() };
    current.control_plane.voters = vec!["c".into()];
    let mut outdated = current.clone();
    outdated.nodes[0].raft = "voter".into();
    outdated.control_plane.voters.push("a".into());
    outdated.health.reasons.push(Reason { code: "no_controller".into(), ..Reason::default() });
    outdated.nodes[1].public_addr = scripted_node(vec![(200, json!(outdated))]);
    outdated.nodes[2].public_addr = scripted_node(vec![(200, json!(current))]);
    let mut responses = vec![(200, json!({"changed": true}))];
    // The node responds for longer than the command waits for the vote.
    responses.resize(100, (200, json!(outdated)));
    let drained = run_at_scripted_node("node drain a", responses);
    assert_eq!(drained.code, Some(0), "{drained:?}");
}

/// Returns a response that ends the command, and shows that the command has sent another request to the node.
fn asked_again() -> (u16, Value) {
    (403, json!({"code": "permission_denied", "detail": "asked again"}))
}

#[test]
fn a_drain_keeps_waiting_while_a_removed_node_has_a_vote() {
    let mut removed = Status { cluster: Some(Cluster::default()), ready: true, ..Status::default() };
    removed.control_plane.voters = vec!["a".into(), "b".into()];
    for response in [(200, json!({"changed": true})), (404, json!({"code": "unknown_node"}))] {
        let responses = vec![response, (200, json!(removed)), (200, json!(removed)), asked_again()];
        run_at_scripted_node("node drain a --ignore-not-found", responses).assert_refused(1, "asked again");
    }
}

/// Returns the status of a node without a controller, in which node `a` is leaving.
fn status_without_controller() -> Status {
    let node = NodeStatus { id: "a".into(), status: "leaving".into(), ..Default::default() };
    let mut status =
        Status { cluster: Some(Cluster::default()), ready: true, nodes: vec![node], ..Status::default() };
    status.health.reasons.push(Reason { code: "no_controller".into(), ..Reason::default() });
    status
}

#[test]
fn a_drain_asks_another_node_if_the_first_one_has_no_controller() {
    let mut cut_off = status_without_controller();
    let finished = Status { cluster: Some(Cluster::default()), ready: true, ..Status::default() };
    let public_addr = scripted_node(vec![(200, json!(finished))]);
    let other = NodeStatus { id: "b".into(), status: "alive".into(), public_addr, ..Default::default() };
    cut_off.nodes.push(other);
    let responses = vec![(200, json!({"changed": true})), (200, json!(cut_off)), asked_again()];
    let drained = run_at_scripted_node("node drain a", responses);
    assert_eq!(drained.code, Some(0), "{drained:?}");
}

#[test]
fn a_drain_does_not_alternate_between_two_nodes_without_a_controller() {
    let alive = |id: &str, public_addr| NodeStatus {
        id: id.into(),
        status: "alive".into(),
        public_addr,
        ..Default::default()
    };
    let finished = Status { cluster: Some(Cluster::default()), ready: true, ..Status::default() };
    let current = alive("d", scripted_node(vec![(200, json!(finished))]));
    let mut of_c = Status { node: "c".into(), ..status_without_controller() };
    of_c.nodes.extend([alive("b", scripted_node(vec![asked_again()])), current.clone()]);
    let mut of_b = Status { node: "b".into(), ..status_without_controller() };
    of_b.nodes.extend([alive("c", scripted_node(vec![(200, json!(of_c))])), current]);
    let responses = vec![(200, json!({"changed": true})), (200, json!(of_b))];
    let drained = run_at_scripted_node("node drain a", responses);
    assert_eq!(drained.code, Some(0), "{drained:?}");
}

#[test]
fn a_drain_keeps_waiting_if_a_node_cannot_check_the_token() {
    let no_controller = (503, json!({"code": "no_controller", "retryable": true}));
    let responses = vec![(200, json!({"changed": true})), no_controller, asked_again()];
    run_at_scripted_node("node drain a", responses).assert_refused(1, "asked again");
}

#[test]
fn a_drain_stops_waiting_if_no_node_has_a_controller() {
    let mut responses = vec![(200, json!({"changed": true}))];
    // The node responds for longer than the command waits.
    responses.resize(100, (200, json!(status_without_controller())));
    let drained = run_at_scripted_node("node drain a", responses);
    assert_eq!(drained.code, Some(1), "{drained:?}");
    assert!(drained.stderr.contains("doesn't know the current state"), "{drained:?}");
}

#[test]
fn a_loss_that_was_just_accepted_is_dismissed() {
    let listed = |state| {
        (200, json!({"partitions": [{"partition": 0, "state": state, "copies": [], "incomplete": []}]}))
    };
    let responses =
        vec![listed("accepted"), listed("suffered"), listed("suffered"), (200, json!({"changed": true}))];
    let dismissed = run_at_scripted_node("data-loss dismiss", responses);
    assert!(dismissed.stdout.contains("1 partition is dismissed"), "{dismissed:?}");
}

#[test]
fn dismissing_nothing_does_not_claim_that_all_partitions_are_available() {
    let responses = vec![(200, json!({"partitions": []})), (200, json!({"changed": false}))];
    let dismissed = run_at_scripted_node("data-loss dismiss 0", responses);
    assert!(dismissed.stdout.contains("whether partitions still wait"), "{dismissed:?}");
}

#[test]
fn an_outdated_node_does_not_confirm_that_no_partition_has_lost_data() {
    let responses = vec![(200, json!({"partitions": []})), (200, json!(Status::default()))];
    run_at_scripted_node("data-loss accept --yes", responses).assert_refused(1, "ask another node");
}

#[test]
fn credentials_are_listed_with_a_warning_at_an_outdated_node() {
    for command in ["role list", "user list", "token list"] {
        let responses = vec![(200, json!({"items": []})), (200, json!(Status::default()))];
        let listed = run_at_scripted_node(command, responses);
        assert!(listed.stderr.contains("may be outdated"), "{listed:?}");
    }
}

/// Imports `line` at a node that sends these `responses`, and returns the output.
fn import_at_scripted_node(service: &str, line: &str, responses: [(u16, &'static str); 2]) -> String {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let topology = call(&plan.http, "GET", "/v1/topology", &Value::Null).json().to_string();
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("an address").to_string();
    thread::spawn(move || {
        let mut responses = responses.into_iter();
        while responses.len() > 0 {
            let (stream, _) = listener.accept()?;
            let is_topology = request(&stream)?.0.starts_with("GET /v1/topology");
            let (status, body) =
                if is_topology { (200, &*topology) } else { responses.next().expect("a response") };
            respond(&stream, status, body)?;
        }
        io::Result::Ok(())
    });
    let file = home.path().join("lines.ndjson");
    std::fs::write(&file, line).expect("a file");
    run(&[service, "import", file.to_str().expect("text"), "--url", &addr]).stdout
}

#[test]
fn a_graph_import_repeats_a_request_that_the_node_is_too_busy_for() {
    let (line, busy) = (r#"{"node": {"id": "a", "properties": {}}}"#, r#"{"code": "too_busy"}"#);
    assert_eq!(import_at_scripted_node("graph", line, [(429, busy), (200, "{}")]), "1 line imported\n");
}

#[test]
fn an_import_does_not_repeat_an_invalid_key() {
    let refused = r#"{"results": [{"error": {"code": "invalid_value", "detail": ""}}], "places": []}"#;
    let responses = [(200, refused), (200, r#"{"results": [{}], "places": []}"#)];
    assert_eq!(import_at_scripted_node("kv", r#"{"key": "k", "value_base64": ""}"#, responses), "");
}

#[test]
fn an_import_repeats_keys_whose_partition_was_unavailable() {
    let refused = r#"{"results": [{"error": {"code": "unavailable", "detail": ""}}], "places": []}"#;
    let responses = [(200, refused), (200, r#"{"results": [{}], "places": []}"#)];
    assert_eq!(
        import_at_scripted_node("kv", r#"{"key": "k", "value_base64": ""}"#, responses),
        "1 key imported\n"
    );
}

#[test]
fn a_graph_is_imported_in_batches_and_existing_nodes_stop_no_others() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let proxy = WithholdingProxy::new(&plan.http, "POST /v1/graph/operations", usize::MAX);
    let file = home.path().join("graph.ndjson");
    let import = |count: usize| {
        let node =
            |number: usize| json!({"node": {"id": format!("{{{}}}{number}", number % 2), "properties": {}}});
        std::fs::write(&file, (0..count).map(|number| format!("{}\n", node(number))).collect::<String>())
            .expect("a file");
        run(&["graph", "import", file.to_str().expect("text"), "--url", &proxy.addr]).stdout
    };
    assert_eq!(import(20), "20 lines imported\n");
    assert!(proxy.count() <= 2, "{} requests for two tags", proxy.count());
    assert_eq!(import(30), "10 lines imported, 20 already existed\n");
}
