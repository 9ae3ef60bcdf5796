//! Nodes on separate machines, simulated by network namespaces.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::harness::{Finished, Running, eventually, finish};

/// Writes all packets of the interface `lan` to standard output.
const CAPTURE: &str = "
import socket, sys
capture = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
capture.bind(('lan', 0))
packet = b'capturing'
while True:
    sys.stdout.buffer.write(packet)
    sys.stdout.buffer.flush()
    packet = capture.recv(1 << 17)
";

/// Opens event streams at the first machine until one is refused, and prints the number of open streams.
const COUNT_STREAMS: &str = "
import urllib.request
streams = []
try:
    while len(streams) < 10:
        streams.append(urllib.request.build_opener(urllib.request.ProxyHandler({})).open('http://10.9.0.1:8080/v1/events'))
except OSError:
    pass
print(len(streams))
";

/// Three machines with the addresses 10.9.0.1 to 10.9.0.3. The first has the switch.
struct Machines {
    /// Distinguishes the namespaces from those of other tests.
    name: &'static str,
    home: tempfile::TempDir,
}

impl Machines {
    /// Returns `None` if this process may not create namespaces, or a tool is missing.
    fn create(name: &'static str) -> Option<Self> {
        let machines = Self { name, home: tempfile::tempdir().expect("a directory") };
        let [a, b, c] = [1, 2, 3].map(|machine| machines.namespace(machine));
        let script = format!(
            "set -e; python3 -c ''; unshare --uts true
             for name in {a} {b} {c}; do ip netns add $name; ip -n $name link set lo up; done
             ip -n {a} link add lan type bridge; ip -n {a} link set lan promisc on
             ip -n {a} link add port2 type veth peer name lan netns {b}; ip -n {a} link set port2 master lan up
             ip -n {a} link add port3 type veth peer name lan netns {c}; ip -n {a} link set port3 master lan up
             number=0
             for name in {a} {b} {c}; do
                 number=$((number + 1)); ip -n $name addr add 10.9.0.$number/24 dev lan
                 ip -n $name link set lan up; ip -n $name route add default dev lan
             done"
        );
        let created = Command::new("sh").args(["-c", &script]).output().expect("a shell");
        if !created.status.success() {
            eprintln!(
                "skipped: cannot create network namespaces: {}",
                String::from_utf8_lossy(&created.stderr)
            );
        }
        created.status.success().then_some(machines)
    }

    fn namespace(&self, machine: u32) -> String {
        format!("clusterkit-{}-{}-{machine}", self.name, std::process::id())
    }

    /// Returns a command that runs a line of shell on a machine.
    fn shell(&self, machine: u32, line: &str) -> Command {
        let home = self.home.path().join(machine.to_string());
        fs::create_dir_all(&home).expect("a directory");
        let programs = Path::new(env!("CARGO_BIN_EXE_clusterkit")).parent().expect("a directory").display();
        let script = format!(
            "echo machine-{machine} > /proc/sys/kernel/hostname; PATH={programs}:$PATH; exec env {line}"
        );
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(machine), "unshare", "--uts", "sh", "-c", &script]);
        command.current_dir(&home).env("XDG_CONFIG_HOME", &home).env_remove("CK_URL").env_remove("CK_TOKEN");
        command
    }

    fn start(&self, machine: u32, line: &str, name: &str) -> Running {
        Running::start(self.shell(machine, line), self.home.path(), name)
    }

    fn run(&self, machine: u32, line: &str) -> Finished {
        finish(self.shell(machine, line))
    }

    fn output(&self, machine: u32, line: &str) -> String {
        let finished = self.run(machine, line);
        assert_eq!(finished.code, Some(0), "{line}: {finished:?}");
        finished.stdout.trim().to_owned()
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for machine in 1..=3 {
            drop(Command::new("ip").args(["netns", "delete", &self.namespace(machine)]).output());
        }
    }
}

#[test]
fn three_machines_form_a_cluster_and_send_no_plain_data() {
    let Some(machines) = Machines::create("tls") else { return };
    let mut capture = machines.shell(1, "python3 -c \"$0\"");
    capture.arg(CAPTURE);
    let _capture = Running::start(capture, machines.home.path(), "capture");
    let has_captured = |text: &str| {
        let packets = fs::read(machines.home.path().join("capture.out")).expect("a file");
        String::from_utf8_lossy(&packets).contains(text)
    };
    eventually("the capture", || has_captured("capturing").then_some(()));

    let mut first = machines.start(
        1,
        "clusterkit serve --node-id node-1 --listen :7000 --http-addr :8080 --partitions 4",
        "1",
    );
    first.wait_for("ready in");
    let join = machines.output(1, "clusterkit token create --join");
    let mut others = [2, 3].map(|machine| machines.start(machine, &join, &machine.to_string()));
    for other in &mut others {
        other.wait_for("ready in");
    }
    machines.output(1, "clusterkit status --wait healthy --timeout 170s");

    machines.output(1, "clusterkit user set ann --role writer");
    machines.output(1, "clusterkit ca show > ../ca.pem");
    let token = machines.output(1, "clusterkit token create --user ann");
    machines.output(
        2,
        &format!("CK_TOKEN={token} clusterkit context add lan --url 10.9.0.1:8080 --ca ../ca.pem"),
    );
    machines.output(2, "clusterkit kv put confidential-key confidential-value");
    assert_eq!(machines.output(3, "clusterkit kv get confidential-key"), "confidential-value");

    // The client routes by the topology, but has no credentials for the other machines.
    machines.output(3, "clusterkit bench kv --keys 16 --requests 16 --clients 1");

    machines
        .run(3, "clusterkit kv get k --url https://10.9.0.1:8080 --ca ../ca.pem")
        .assert_refused(1, "no token");
    machines.run(3, "clusterkit kv get plainkey --url http://10.9.0.1:8080").assert_refused(1, "need TLS");
    // A path has the first letter of a key as an escape.
    eventually("the plain request in the capture", || has_captured("lainkey").then_some(()));
    for secret in ["onfidential", "bench", "CKNODE", "ckj_", &token] {
        assert!(!has_captured(secret), "{secret}");
    }

    // A node without a token, and an insecure one, get nothing.
    let stranger = "clusterkit serve --node-id x --listen :7001 --http-addr :8081 --seeds 10.9.0.1:8080 --join-timeout 2s";
    machines.run(3, &format!("{stranger} --data-dir x")).assert_refused(1, "token create --join");
    machines.run(3, &format!("{stranger} --data-dir y --insecure")).assert_refused(1, "requires TLS");
}

#[test]
fn the_limit_of_connections_for_each_address_can_be_changed() {
    let Some(machines) = Machines::create("limit") else { return };
    let serve = "clusterkit serve --node-id node-1 --http-addr :8080 --partitions 1 --insecure --connections-per-address 3";
    let mut node = machines.start(1, serve, "1");
    node.wait_for("ready in");
    let mut client = machines.shell(2, "python3 -c \"$0\"");
    client.arg(COUNT_STREAMS);
    assert_eq!(finish(client).stdout, "3\n");
    node.wait_for("connections_per_address");
}
