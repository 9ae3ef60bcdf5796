//! A bank on replicated partitions. The program is a deterministic state machine that moves money between
//! accounts; ClusterKit replicates it. Three nodes take transfers, and the leader is killed halfway.
//!
//! ```console
//! $ cargo run --release --example ledger
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;

use bytes::Bytes;
use clusterkit::ClusterKit;
use clusterkit_data::{
    Data, LogEntry, Options, QueryRequest, ReadOptions, StateError, StateMachine, Transaction, View,
    WriteOptions,
};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

/// Initial balance of every account.
const BALANCE_AT_FIRST: u64 = 100;
const ACCOUNTS: [&str; 4] = ["ada", "ben", "cleo", "dan"];
const TRANSFERS: usize = 400;

/// The command of the state machine.
#[derive(Serialize, Deserialize)]
struct Transfer {
    from: String,
    to: String,
    amount: u64,
}

/// The state machine. It stores a balance for every account that has taken part in a transfer.
struct Ledger;

impl StateMachine for Ledger {
    /// Runs on every replica, in the same order. A transfer that would overdraw an account changes nothing.
    fn apply(&self, entry: &LogEntry<'_>, state: &mut Transaction<'_>) -> Result<Bytes, StateError> {
        let Ok(Transfer { from, to, amount }) = serde_json::from_slice(entry.command) else {
            return Ok("unreadable".into());
        };
        let (source, target) = (balance(state.get(&from)?), balance(state.get(&to)?));
        if source < amount || from == to {
            return Ok("refused".into());
        }
        state.put(from, (source - amount).to_string());
        state.put(to, (target + amount).to_string());
        Ok("done".into())
    }

    fn query(&self, request: &QueryRequest<'_>, state: &View<'_>) -> Result<Bytes, StateError> {
        Ok(balance(state.get(request.payload)?).to_string().into())
    }
}

fn balance(value: Option<Bytes>) -> u64 {
    value.map_or(BALANCE_AT_FIRST, |value| number(&value))
}

fn number(text: &[u8]) -> u64 {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).expect("a balance is a number")
}

/// A node with its own runtime. Shutting down the runtime stops the node at once, as if it had been killed.
struct Node {
    runtime: Runtime,
    data: Data,
    kit: ClusterKit,
}

fn start(home: &Path, name: &str, seeds: Vec<String>) -> Result<Node, Box<dyn Error>> {
    let (runtime, data) = (Runtime::new()?, Data::new(Options::new("partitions"), Ledger));
    let builder = ClusterKit::builder(name, "127.0.0.1:0").listen("127.0.0.1:0").seeds(seeds);
    let kit = runtime.block_on(data.start(builder.data_dir(home.join(name))))?;
    Ok(Node { runtime, data, kit })
}

fn main() -> Result<(), Box<dyn Error>> {
    let home = tempfile::tempdir()?;
    let mut nodes: Vec<Node> = Vec::new();
    for name in ["node-1", "node-2", "node-3"] {
        let seeds = nodes.iter().map(|node| node.kit.protocol().node_addr()).collect();
        nodes.push(start(home.path(), name, seeds)?);
    }
    let mut topology = nodes[0].kit.watch();
    let whole = topology.wait_for(|topology| topology.nodes.len() == 3 && topology.health(true).is_healthy());
    nodes[0].runtime.block_on(whole).ok_or("the node stopped")?;
    println!("3 nodes are running");

    let bank = nodes[0].data.partition(b"bank").ok_or("the cluster has not formed")?;
    let mut expected = BTreeMap::from(ACCOUNTS.map(|account| (account, BALANCE_AT_FIRST)));
    for turn in 0..TRANSFERS {
        if turn == TRANSFERS / 2 {
            let leader = nodes[0].kit.leader(bank).ok_or("the partition has no leader")?;
            let at = nodes
                .iter()
                .position(|node| node.kit.node_id() == &leader.id)
                .ok_or("the leader is not running")?;
            nodes.remove(at).runtime.shutdown_background();
            println!("killed the leader, {}, after {turn} transfers", leader.id);
        }
        let (from, to, amount) = (ACCOUNTS[turn % 4], ACCOUNTS[turn * 7 % 3], turn as u64 % 60);
        let transfer = serde_json::to_vec(&Transfer { from: from.into(), to: to.into(), amount })?;
        let Node { runtime, data, .. } = &nodes[turn % nodes.len()];
        let written = runtime.block_on(data.write(bank, transfer, &WriteOptions::default()))?;
        if written.response.as_deref() == Some(b"done") {
            *expected.get_mut(from).ok_or("unknown account")? -= amount;
            *expected.get_mut(to).ok_or("unknown account")? += amount;
        }
    }
    for (account, expected) in expected {
        let Node { runtime, data, .. } = &nodes[0];
        let found = number(&runtime.block_on(data.query(bank, account, &ReadOptions::default()))?.response);
        println!("{account} has {found}");
        assert_eq!(found, expected, "a transfer was lost or applied twice");
    }
    Ok(())
}
