//! Invalid settings and data directories are refused with one error line and an exit code, and nothing
//! changes. A running node warns if a member refuses its connections.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::thread;

use bytes::BytesMut;
use clusterkit_wire::frame::{Frame, MessageType, kind};
use clusterkit_wire::hello::{Hello, PREFACE, Refusal, Refused};
use clusterkit_wire::limits::HELLO_BYTES_MAX;

use crate::harness::{NodePlan, clusterkit, finish, formed, free_addr, plans, run};

/// Directory of the replicated partitions in a data directory.
const PARTITIONS: &str = "/partitions/";

/// Returns a command that runs `clusterkit` under a limit, such as `-n 64`.
fn with_ulimit(limit: &str) -> std::process::Command {
    let mut command = std::process::Command::new("/bin/sh");
    command.env_clear().args(["-c", &format!("ulimit {limit} && exec \"$@\""), "sh"]);
    command.arg(env!("CARGO_BIN_EXE_clusterkit"));
    command
}

/// Returns every file below `dir` with its content. For files of partitions, which are large, it returns
/// the modification time instead.
fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = path.display().to_string();
        if path.is_dir() {
            found.extend(files(&path));
        } else if name.contains(PARTITIONS) {
            let changed = entry.metadata().and_then(|metadata| metadata.modified()).expect("asked");
            found.insert(name, format!("{changed:?}").into_bytes());
        } else {
            found.insert(name, fs::read(&path).expect("read"));
        }
    }
    found
}

/// Checks that no file has changed. The message names only the changed files, since their contents are
/// long.
fn assert_same(before: &BTreeMap<String, Vec<u8>>, after: &BTreeMap<String, Vec<u8>>) {
    let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let changed: Vec<_> = names.into_iter().filter(|name| before.get(*name) != after.get(*name)).collect();
    assert!(changed.is_empty(), "{changed:?}");
}

#[test]
fn invalid_settings_are_refused_before_the_data_directory_is_created() {
    let home = tempfile::tempdir().expect("a directory");
    let data = home.path().join("data");
    let file = |name: &str, text: &str| {
        let path = home.path().join(name);
        fs::write(&path, text).expect("written");
        path.display().to_string()
    };
    let unknown = file("unknown.yaml", "zone: a\nseed: [\"127.0.0.1:1\"]\n");
    let malformed = file("malformed.yaml", "seeds: [\"127.0.0.1:1\"\n");
    let value = file("value.toml", "expect = 'three'\n");
    let check = |args: &[&str], part: &str| {
        let dir = data.display().to_string();
        let given = ["serve", "--node-id", "node-1", "--data-dir", &dir, "--http-addr", "127.0.0.1:0"];
        let args: Vec<&str> = given.iter().chain(args).copied().collect();
        run(&args).assert_refused(2, part);
        assert!(!data.exists(), "{args:?} made the data directory");
    };
    check(
        &["--seed", "127.0.0.1:1"],
        "unexpected argument '--seed' found; a similar argument exists: '--seeds'",
    );
    check(&["--expect", "three"], "invalid value 'three' for '--expect <N>'");
    check(&["--expect", "0"], "invalid expect 0; use 1 to 64");
    check(&["--expect", "3"], "several nodes are expected, but no seeds are set");
    check(&["--expect", "3", "--bootstrap"], "use only one of the two");
    check(&["--config", &unknown], "unknown.yaml:2: unknown key \"seed\"; did you mean \"seeds\"?");
    check(&["--config", &malformed], "malformed.yaml:");
    check(
        &["--config", &value],
        "value.toml:1: invalid type: string \"three\", expected a small positive whole number, in \"expect = 'three'\"",
    );
    check(&["--config", "no-such-file.yaml"], "cannot read no-such-file.yaml: ");
    check(&["--listen", "127.0.0.1"], "invalid --listen \"127.0.0.1\"; use host:port, as in 127.0.0.1:7000");
    check(&["--seeds", "10.0.0.1"], "invalid --seeds \"10.0.0.1\"; use host:port");
    check(&["--allowed-hosts", "https://kv.example.com"], "invalid allowed host \"https://kv.example.com\"");
    check(&["--tls-cert", "node.pem"], "--tls-cert, --tls-key or --tls-ca is missing");
    check(&["--join-token-file", &unknown], "invalid join token");
    check(&["--join-token", "ckj_secret"], "unexpected argument '--join-token'");
    check(&["--cluster-name", ""], "invalid cluster name; use 1 to 64 bytes");
    check(&["--partitions", "0"], "invalid partitions 0; use 1 to 16384");
    check(&["--heartbeat", "2s"], "invalid --heartbeat or --dead-after");
    check(&["--log-level", "loud"], "--log-level \"loud\": use error, warn, info");
    run(&["serve"]).assert_refused(2, "missing node id; set --node-id, CK_NODE_ID");
    run(&["serve", "--node-id", "-x"]).assert_refused(2, "'-x'");
    run(&["serve", "--node-id", "a b", "--http-addr", "127.0.0.1:0"]).assert_refused(2, "node id \"a b\"");
    let mut command = clusterkit(&["serve", "--node-id", "node-1"]);
    command.env("CK_EXPECT", "many");
    finish(command).assert_refused(2, "CK_EXPECT=many: ");
}

#[test]
fn a_start_with_an_address_in_use_fails() {
    let home = tempfile::tempdir().expect("a directory");
    let held = TcpListener::bind("127.0.0.1:0").expect("bound");
    let taken = held.local_addr().expect("an address").to_string();
    let mut plan = NodePlan::new(home.path(), "node-1", &["--bootstrap"]);
    plan.http.clone_from(&taken);
    finish(plan.command()).assert_refused(1, &format!("cannot listen for clients on {taken}: "));
    assert!(!plan.dir.exists());
    plan.http = free_addr();
    plan.node.clone_from(&taken);
    finish(plan.command()).assert_refused(1, &format!("cannot listen for other nodes on {taken}: "));
}

#[test]
fn a_data_directory_cannot_be_used_by_another_process_or_node() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--bootstrap", "--replication-factor", "1"]);
    let mut node = plan.start();
    plan.wait_until("healthy");
    let mut again = NodePlan::new(home.path(), "node-1", &["--bootstrap"]);
    finish(again.command()).assert_refused(1, "is in use by another process");
    node.terminate();
    let before = files(&plan.dir);
    again.id = "node-9".to_owned();
    finish(again.command())
        .assert_refused(1, "belongs to node node-1, not node-9; choose another --data-dir");
    assert_same(&before, &files(&plan.dir));
}

#[test]
fn an_unusable_data_directory_is_reported_with_the_cause() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--bootstrap"]);
    let check = |part: &str| {
        let before = files(home.path());
        let part = part.replace("DIR", &plan.dir.display().to_string());
        finish(plan.command()).assert_refused(1, &part);
        assert_same(&before, &files(home.path()));
    };
    fs::write(&plan.dir, "a file").expect("written");
    check("cannot use the data directory DIR: cannot create the directory DIR: File exists");
    fs::remove_file(&plan.dir).expect("removed");
    fs::create_dir_all(plan.dir.join("identity")).expect("made");
    fs::write(plan.dir.join("lock"), "").expect("written");
    check("cannot use the data directory DIR: cannot read DIR/identity: Is a directory");
    fs::remove_dir(plan.dir.join("identity")).expect("removed");
    fs::write(plan.dir.join("identity"), "what an editor left").expect("written");
    check("DIR/identity is damaged: ");
}

#[test]
fn missing_files_of_a_data_directory_are_reported() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--bootstrap", "--replication-factor", "1"]);
    let mut node = plan.start();
    plan.wait_until("healthy");
    assert_eq!(node.terminate().code(), Some(0));
    let (raft, aside) = (plan.dir.join("raft"), home.path().join("aside"));
    let check = |part: &str| {
        // The partitions are opened, and possibly changed, before the control plane.
        let kept = || -> BTreeMap<_, _> {
            files(&plan.dir).into_iter().filter(|(name, _)| !name.contains(PARTITIONS)).collect()
        };
        let before = kept();
        let part = part.replace("DIR", &plan.dir.display().to_string());
        finish(plan.command()).assert_refused(1, &part);
        assert_same(&before, &kept());
    };
    fs::rename(&raft, &aside).expect("moved");
    check("the control-plane log in DIR/raft is gone; start with an empty --data-dir");
    fs::rename(&aside, &raft).expect("moved");
    fs::rename(raft.join("log"), &aside).expect("moved");
    check("the control-plane log in DIR/raft is gone; start with an empty --data-dir");
    fs::rename(&aside, raft.join("log")).expect("moved");
    fs::rename(plan.dir.join("identity"), &aside).expect("moved");
    check("DIR/identity is gone, and the control-plane log in DIR/raft cannot be used without it");
    fs::rename(&aside, plan.dir.join("identity")).expect("moved");
    let _node = plan.start();
    plan.wait_until("healthy");
}

/// Starts a web server that responds to every request with the same page. Returns its address.
fn web_server() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
    let addr = listener.local_addr().expect("an address").to_string();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { continue };
            let mut request = [0; 1024];
            // The client may close the connection before the response.
            drop(stream.read(&mut request));
            drop(stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nhi"));
        }
    });
    addr
}

#[test]
fn a_seed_that_is_not_a_clusterkit_node_is_reported() {
    let home = tempfile::tempdir().expect("a directory");
    let stranger = web_server();
    let plan = NodePlan::new(home.path(), "node-1", &["--seeds", &stranger, "--join-timeout", "2s"]);
    let part = format!("found no cluster within 2 s: the service at {stranger} is not a ClusterKit node");
    finish(plan.command()).assert_refused(1, &part);
    let part = format!("the server at {stranger} is not a ClusterKit node");
    run(&["status", "--url", &stranger]).assert_refused(3, &part);
}

#[test]
fn an_unreachable_seed_is_reported() {
    let home = tempfile::tempdir().expect("a directory");
    let nobody = free_addr();
    let plan = NodePlan::new(home.path(), "node-1", &["--seeds", &nobody, "--join-timeout", "1s"]);
    let part = format!("found no cluster within 1 s: {nobody}: nothing listens there");
    finish(plan.command()).assert_refused(1, &part);
}

#[test]
fn a_second_node_with_the_same_id_cannot_join() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--bootstrap", "--replication-factor", "1"]);
    let _node = plan.start();
    let before = plan.wait_until("healthy");
    let other = tempfile::tempdir().expect("a directory");
    let twin = NodePlan::new(other.path(), "node-1", &["--seeds", &plan.node]);
    finish(twin.command()).assert_refused(1, "cannot join the cluster: ");
    let stranger = NodePlan::new(other.path(), "node-2", &["--seeds", &plan.node, "--partitions", "7"]);
    finish(stranger.command()).assert_refused(1, "the cluster has 64 partitions, which is fixed");
    let after = plan.wait_until("healthy");
    assert_eq!(after["nodes"], before["nodes"]);
}

/// Refuses a hello for lack of a common protocol version. The identity in the refusal is that of the hello.
/// Returns `None` if the connection breaks.
fn refuse_as_newer_release(mut connection: TcpStream) -> Option<()> {
    connection.read_exact(&mut [0; PREFACE.len()]).ok()?;
    let (mut received, mut byte) = (BytesMut::new(), [0]);
    let hello = loop {
        connection.read_exact(&mut byte).ok()?;
        received.extend(byte);
        if let Some(frame) = Frame::take_from(&mut received, HELLO_BYTES_MAX).ok()? {
            break frame;
        }
    };
    let identity = Hello::decode(&hello.body).ok()?.identity;
    let body = Refused { reason: Refusal::ProtocolUnknown { min: 100, max: 101 }, identity }.encode().into();
    let refusal = Frame { kind: kind::REFUSED, exchange: MessageType::ErrorResponse, body, ..hello };
    connection.write_all(&[&PREFACE[..], &refusal.encode(HELLO_BYTES_MAX).ok()?].concat()).ok()
}

#[test]
fn a_node_warns_if_a_member_runs_an_incompatible_release() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 2, &["--replication-factor=2"]);
    let mut nodes = formed(&plans);
    nodes[1].kill();
    let listener = TcpListener::bind(&plans[1].node).expect("the address of the killed node");
    thread::spawn(move || {
        for connection in listener.incoming().flatten() {
            refuse_as_newer_release(connection);
        }
    });
    let log = nodes[0].wait_for("handshakes with a node keep failing");
    assert!(log.contains("the node supports 100 to 101; run compatible releases"), "{log}");
}

#[test]
fn a_node_that_the_controller_cannot_reach_does_not_join() {
    let home = tempfile::tempdir().expect("a directory");
    let (first, _node) = crate::http::single(&home);
    let options = ["--seeds", &first.node, "--advertise=127.0.0.1:1", "--join-timeout=5s"];
    let finished = finish(NodePlan::new(home.path(), "node-2", &options).command());
    finished.assert_refused(1, "can't reach this node at 127.0.0.1:1");
    assert!(!first.ask(&["node", "list"]).stdout.contains("node-2"));
}

#[test]
fn idle_clients_do_not_use_up_a_low_limit_of_open_files() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    const FILES_MAX: usize = 800;
    // Leaves descriptors for the tests that run at the same time.
    let own = getrlimit(Resource::Nofile);
    let current = own.current.max(own.maximum.map(|maximum| maximum.min(4_096)));
    setrlimit(Resource::Nofile, Rlimit { current, ..own }).expect("within the hard limit");
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--bootstrap", "--partitions", "1"]);
    let mut limited = with_ulimit(&format!("-n {FILES_MAX}"));
    limited.args(plan.args());
    let mut node = crate::harness::Running::start(limited, home.path(), "node-1");
    plan.wait_until("healthy");
    let _idle: Vec<_> =
        (0..FILES_MAX).map(|_| std::net::TcpStream::connect(&plan.http).expect("a connection")).collect();
    assert_eq!(plan.ask(&["status"]).code, Some(0));
    let log = node.wait_for("the limit of open files is low") + &node.stderr();
    assert!(!log.contains("cannot accept"), "{log}");
}

#[test]
fn a_low_hard_limit_of_open_files_is_refused_with_the_required_number() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--bootstrap"]);
    let mut limited = with_ulimit("-n 64");
    limited.args(plan.args());
    let refusal =
        format!("needs {} open files, but the limit of this process is 64", clusterkit_data::FILES_MAX + 256);
    let stderr = finish(limited).stderr;
    assert!(stderr.contains(&refusal), "{stderr}");
}

#[test]
fn a_limit_of_file_sizes_stops_a_node_with_an_error() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--bootstrap"]);
    let mut limited = with_ulimit("-f 512");
    limited.args(plan.args());
    let ended = finish(limited);
    assert!(ended.code == Some(1) && ended.stderr.contains("File too large"), "{ended:?}");
}

#[test]
fn a_limit_of_file_sizes_is_reported_by_a_command_without_a_node() {
    let home = tempfile::tempdir().expect("a directory");
    let mut limited = with_ulimit("-f 0");
    limited.env("HOME", home.path()).args(["context", "add", "a", "--url", "127.0.0.1:1"]);
    finish(limited).assert_refused(1, "File too large");
}

#[test]
fn a_node_with_a_cluster_id_does_not_form_a_cluster() {
    let home = tempfile::tempdir().expect("a directory");
    let options = ["--bootstrap", "--cluster-id=0123456789abcdef", "--join-timeout=2s"];
    finish(NodePlan::new(home.path(), "node-1", &options).command()).assert_refused(1, "found no cluster");
}
