//! Measures what a client gains from the topology: requests to the leader against round robin, and conditional polling
//! against full polling. Both sides of each comparison use the same client, and take turns.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use serde_json::Value;

use crate::nodes::{self, Client, Node};

const PARTITIONS: u32 = 64;
const KEYS: usize = 1_000;
const VALUE: [u8; 256] = [b'x'; 256];
/// Number of turns of each kind of client, and the duration of one.
const TURNS: u32 = 10;
const TURN: Duration = Duration::from_millis(400);
/// Maximum time until the leaders of a new cluster are evenly spread.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Measures a cluster of `program`, and prints the results.
///
/// Fails if the cluster does not start, or a request fails.
pub fn measure(program: &Path) -> io::Result<bool> {
    let home = env::temp_dir().join(format!("clusterkit-routing-{}", std::process::id()));
    let outcome = nodes::start(program, &home, PARTITIONS, &[]).and_then(|nodes| {
        wait_until_balanced(&nodes[0])?;
        compare_routing(&nodes)?;
        compare_polling(nodes[0].public)
    });
    fs::remove_dir_all(&home).and(outcome).map(|()| true)
}

fn wait_until_balanced(node: &Node) -> io::Result<()> {
    let (deadline, mut client) = (Instant::now() + BALANCE_TIMEOUT, Client::new(node.public));
    while Instant::now() < deadline {
        let topology = client.request("GET /v1/topology", b"")?;
        let led = |number| topology.matches(&format!(r#""leader":"node-{number}""#)).count();
        if (1..=3).all(|number| led(number) >= PARTITIONS as usize / 3) {
            return Ok(());
        }
        thread::sleep(TURN);
    }
    Err(io::Error::other("the leaders did not spread over the nodes"))
}

fn compare_routing(nodes: &[Node]) -> io::Result<()> {
    let mut client = Client::new(nodes[0].public);
    let leader = |key| {
        client.request(&format!("PUT /v1/kv/{key}"), &VALUE)?;
        let route: Value = serde_json::from_str(&client.request(&format!("GET /v1/route?key={key}"), b"")?)?;
        let leads = |node: &Node| route["leader"]["public_addr"] == node.public.to_string();
        nodes
            .iter()
            .position(leads)
            .ok_or_else(|| io::Error::other(format!("the key has no leader: {route}")))
    };
    let leaders = (0..KEYS).map(leader).collect::<io::Result<Vec<_>>>()?;
    println!("{:<8}{:>8}{:>16}{:>16}{:>8}", "request", "clients", "round robin/s", "to the leader/s", "gain");
    for (method, clients) in [("PUT", 1), ("GET", 1), ("PUT", 32), ("GET", 32)] {
        let (mut in_turn, mut direct) = (0, 0);
        for _ in 0..TURNS {
            in_turn += run_turn(nodes, method, clients, |number| number % nodes.len())?;
            direct += run_turn(nodes, method, clients, |number| leaders[number % KEYS])?;
        }
        let [in_turn, direct] = [in_turn, direct].map(|count| count as f64 / (TURN * TURNS).as_secs_f64());
        println!(
            "{method:<8}{clients:>8}{in_turn:>16.0}{direct:>16.0}{:>6.0} %",
            100.0 * (direct / in_turn - 1.0)
        );
    }
    Ok(())
}

/// Sends each request to the node that `choose` returns for its number. Returns the number of requests.
fn run_turn(
    nodes: &[Node],
    method: &str,
    clients: usize,
    choose: impl Fn(usize) -> usize + Sync,
) -> io::Result<usize> {
    let (end, body) = (Instant::now() + TURN, if method == "PUT" { &VALUE[..] } else { &[] });
    let run = |client: usize| {
        let mut connections: Vec<_> = nodes.iter().map(|node| Client::new(node.public)).collect();
        let mut count = 0;
        while Instant::now() < end {
            let number = client * KEYS / clients + count;
            connections[choose(number)].request(&format!("{method} /v1/kv/{}", number % KEYS), body)?;
            count += 1;
        }
        Ok(count)
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..clients).map(|client| scope.spawn(move || run(client))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a client doesn't panic"))
            .sum::<io::Result<usize>>()
    })
}

fn compare_polling(addr: SocketAddr) -> io::Result<()> {
    // Returns the response, and the size of request and response together.
    let poll = |header: &str| {
        let request =
            format!("GET /v1/topology HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{header}\r\n");
        let (mut connection, mut response) = (TcpStream::connect(addr)?, String::new());
        connection.write_all(request.as_bytes())?;
        let bytes = request.len() + connection.read_to_string(&mut response)?;
        io::Result::Ok((response, bytes))
    };
    let (response, full) = poll("")?;
    let version = response.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap_or_default();
    let (response, conditional) = poll(&format!("if-none-match: {version}\r\n"))?;
    if !response.starts_with("HTTP/1.1 304") {
        return Err(io::Error::other("the topology has changed during the measurement; run it again"));
    }
    let saved = 100.0 * (1.0 - conditional as f64 / full as f64);
    println!(
        "\na poll of {PARTITIONS} partitions: {full} bytes in full, {conditional} if conditional, {saved:.1} % less"
    );
    Ok(())
}
