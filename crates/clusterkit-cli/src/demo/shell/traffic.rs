//! The load of the interactive demo. It runs in rounds, so that its ledgers and its keys stay bounded.

use std::collections::VecDeque;
use std::time::Instant;

use clusterkit_api::text::counted;
use clusterkit_client::{Client, Kv};
use tokio::task::JoinSet;

use crate::demo::ledger::{Ledger, Verdict};
use crate::demo::load::{Load, write_keys};
use crate::failure::{Failure, Result};

/// Maximum number of finished rounds that are kept for a check. While there are more, the load pauses.
const ROUNDS_MAX: usize = 12;

/// A load whose acknowledged writes can be checked. Each round has its own namespace.
pub(super) struct Traffic {
    client: Client,
    partitions: u32,
    /// Writes per second.
    pub(super) rate: u32,
    round_count: u64,
    running: Option<(Kv, Load)>,
    /// The finished rounds whose keys still exist, oldest first.
    finished: VecDeque<(Kv, Ledger)>,
    /// True if there was a change since the last complete check.
    pub(super) is_check_due: bool,
    deletions: JoinSet<()>,
}

impl Traffic {
    /// Creates a load that begins with the first [`next_round`](Self::next_round).
    pub(super) fn new(client: Client, partitions: u32, rate: u32) -> Self {
        let (finished, deletions) = (VecDeque::new(), JoinSet::new());
        Self {
            client,
            partitions,
            rate,
            round_count: 0,
            running: None,
            finished,
            is_check_due: false,
            deletions,
        }
    }

    /// Begins a round, and waits for the open requests of the previous round. If this future is dropped, the results of
    /// that round are lost.
    pub(super) async fn next_round(&mut self) -> Result {
        let previous = self.running.take().inspect(|(_, load)| load.stop.cancel());
        if self.rate > 0 && self.finished.len() < ROUNDS_MAX {
            self.round_count += 1;
            let kv =
                self.client.kv().namespace(&format!("load-{}", self.round_count)).map_err(Failure::Demo)?;
            self.running = Some((kv.clone(), write_keys(&self.client, kv, self.rate, self.partitions)));
        }
        if let Some((kv, load)) = previous {
            self.finished.push_back((kv, load.stop().await));
        }
        while self.deletions.try_join_next().is_some() {}
        // A check also covers the round before the change.
        while !self.is_check_due && self.finished.len() > 1 {
            let (kv, _) = self.finished.pop_front().expect("there are several rounds");
            // Keys that can't be deleted now are deleted with the cluster.
            self.deletions.spawn(async move { drop(kv.delete_prefix("{").await) });
        }
        Ok(())
    }

    /// Ends the round in which a change began at `since`, and describes how long writes had to wait.
    pub(super) async fn measure(&mut self, since: Instant) -> Result<String> {
        let had_load = self.running.is_some();
        self.is_check_due = true;
        self.next_round().await?;
        let Some((_, ledger)) = self.finished.back().filter(|_| had_load) else {
            return Ok("not measured, because there is no load".to_owned());
        };
        let mut waits = ledger.waits(0..self.partitions, since);
        waits.sort_unstable();
        let mut parts = Vec::new();
        if let Some(longest) = waits.last() {
            let (longest, median) = (longest.as_millis(), waits[waits.len() / 2].as_millis());
            parts.push(format!("longest wait {longest} ms, median of the partitions {median} ms"));
        }
        let error_count: u64 = ledger.errors.values().sum();
        parts.push(format!("{} seen by clients", counted(error_count, "error")));
        Ok(parts.join("; "))
    }

    /// Reads the keys of the finished rounds, and compares them with the acknowledged writes. If that fails, the next check
    /// covers the same rounds again.
    pub(super) async fn check(&mut self) -> Result<Verdict> {
        let mut total = Verdict::default();
        for (kv, ledger) in &self.finished {
            total.add(ledger.check_keys(kv).await?);
        }
        self.is_check_due = false;
        Ok(total)
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.running.iter().for_each(|(_, load)| load.stop.cancel());
    }
}
