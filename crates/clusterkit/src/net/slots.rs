//! Limits the connections of a port, so that silent connections can't keep others out.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Minimum time between two warnings about the limits of a port.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The use of a connection, which decides whether a new connection may take its slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Usage {
    /// The first request has not begun yet.
    New,
    /// All requests have ended.
    Idle,
    /// Requests are in progress, but the client has never shown a valid credential.
    Stranger,
    /// Requests of a known client are in progress. Never evicted.
    Busy,
}

/// The connections of a port, by client. At a limit, a new connection takes the slot of one that isn't [busy](Usage::Busy).
pub(crate) struct ConnectionSlots<K: Ord> {
    /// Name of the port in warnings.
    port: &'static str,
    total_max: usize,
    /// Counts the connections that were evicted or refused.
    shed: Arc<AtomicU64>,
    table: Mutex<ConnectionTable<K>>,
}

/// Invariants: every client has at least one connection, and `total` is the number of all connections.
struct ConnectionTable<K> {
    /// The connections of each client, by their number: the oldest comes first.
    clients: BTreeMap<K, BTreeMap<u64, TrackedConnection>>,
    total: usize,
    next_number: u64,
    warned_at: Option<Instant>,
}

struct TrackedConnection {
    usage: Box<dyn Fn() -> Usage + Send>,
    evicted: CancellationToken,
}

/// The slot of one connection. Dropping it frees the slot.
pub(crate) struct Slot<K: Ord> {
    slots: Arc<ConnectionSlots<K>>,
    client: K,
    number: u64,
    /// Cancelled when another connection has taken the slot. The connection must then be closed.
    pub(crate) evicted: CancellationToken,
}

impl<K: Ord + Clone + fmt::Display> ConnectionSlots<K> {
    pub(crate) fn new(port: &'static str, total_max: usize, shed: Arc<AtomicU64>) -> Arc<Self> {
        let table = ConnectionTable { clients: BTreeMap::new(), total: 0, next_number: 0, warned_at: None };
        Arc::new(Self { port, total_max, shed, table: Mutex::new(table) })
    }

    /// Returns a slot for a new connection of `client`, which may have `own_max` connections. `usage` tells later
    /// whether the connection may be evicted.
    ///
    /// A client at its own limit loses its oldest connection that isn't busy; instead of a stranger's, it loses an idle one if it has one.
    /// At the limit of the port, the client with the most connections does. Returns `None` if there is no such connection.
    pub(crate) fn admit(
        self: &Arc<Self>,
        client: K,
        own_max: usize,
        usage: impl Fn() -> Usage + Send + 'static,
    ) -> Option<Slot<K>> {
        let mut table = self.table.lock();
        let is_at_own_limit = table.clients.get(&client).is_some_and(|own| own.len() >= own_max);
        if is_at_own_limit || table.total >= self.total_max {
            self.shed.fetch_add(1, Ordering::Relaxed);
            if table.warned_at.is_none_or(|warned_at| warned_at.elapsed() >= WARNING_INTERVAL) {
                table.warned_at = Some(Instant::now());
                let limit = if is_at_own_limit { own_max } else { self.total_max };
                tracing::warn!(
                    target: "clusterkit::net", port = self.port, newest_client = %client, limit,
                    "too many connections; idle ones and those without a credential are closed, or else new ones refused; check which clients keep many connections open; a load balancer at the public port may need a higher `connections_per_address`"
                );
            }
            let (loser, number) = table.evictable(is_at_own_limit.then_some(&client))?;
            table.remove(&loser, number)?.evicted.cancel();
        }
        let (number, evicted) = (table.next_number, CancellationToken::new());
        let occupant = TrackedConnection { usage: Box::new(usage), evicted: evicted.clone() };
        table.clients.entry(client.clone()).or_default().insert(number, occupant);
        table.total += 1;
        table.next_number += 1;
        Some(Slot { slots: Arc::clone(self), client, number, evicted })
    }
}

impl<K: Ord> ConnectionSlots<K> {
    /// Returns the number of connections that were evicted or refused.
    pub(crate) fn shed_count(&self) -> u64 {
        self.shed.load(Ordering::Relaxed)
    }

    /// Returns the number of slots in use.
    #[cfg(test)]
    pub(crate) fn total(&self) -> usize {
        self.table.lock().total
    }
}

impl<K: Ord> ConnectionTable<K> {
    /// Returns the connection that `client` loses, or else the largest client that has a connection to lose.
    fn evictable(&self, client: Option<&K>) -> Option<(K, u64)>
    where
        K: Clone,
    {
        let candidates = self.clients.iter().filter(|(key, _)| client.is_none_or(|client| client == *key));
        let losers = candidates.filter_map(|(key, connections)| {
            let mut usages = connections.iter().map(|(number, occupant)| (*number, (occupant.usage)()));
            let mut loser = usages.find(|(_, usage)| *usage != Usage::Busy)?;
            // Only an idle connection saves a stranger. New ones would evict each other during their handshakes.
            if loser.1 == Usage::Stranger {
                loser = usages.find(|(_, usage)| *usage == Usage::Idle).unwrap_or(loser);
            }
            Some((connections.len(), loser.0, key))
        });
        let (_, number, key) =
            losers.max_by_key(|(count, number, _)| (*count, std::cmp::Reverse(*number)))?;
        Some((key.clone(), number))
    }

    fn remove(&mut self, client: &K, number: u64) -> Option<TrackedConnection> {
        let connections = self.clients.get_mut(client)?;
        let occupant = connections.remove(&number)?;
        if connections.is_empty() {
            self.clients.remove(client);
        }
        self.total -= 1;
        Some(occupant)
    }
}

impl<K: Ord> Drop for Slot<K> {
    fn drop(&mut self) {
        self.slots.table.lock().remove(&self.client, self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Admits a connection for each letter, with 5 slots and 3 for each client. Capital letters are busy connections,
    /// of which those of `S` are a stranger's. `n` is a new connection of the same client as `S`.
    /// Returns the letters again, with `x` for an evicted connection and `-` for a refused one.
    fn outcome(connections: &str) -> String {
        let slots = ConnectionSlots::new("test", 5, Arc::default());
        let usage = |letter| match letter {
            'n' => Usage::New,
            'a'..='z' => Usage::Idle,
            'S' => Usage::Stranger,
            _ => Usage::Busy,
        };
        let client = |letter: char| if letter == 'n' { 's' } else { letter.to_ascii_lowercase() };
        let admit = |letter| slots.admit(client(letter), 3, move || usage(letter));
        let admitted: Vec<_> = connections.chars().map(|letter| (letter, admit(letter))).collect();
        let show = |(letter, slot): &(char, Option<Slot<char>>)| match slot {
            Some(slot) if slot.evicted.is_cancelled() => 'x',
            Some(_) => *letter,
            None => '-',
        };
        let shown: String = admitted.iter().map(show).collect();
        assert_eq!(slots.total(), shown.chars().filter(|letter| !"x-".contains(*letter)).count());
        assert_eq!(slots.shed_count(), (admitted.len() - slots.total()) as u64);
        drop(admitted);
        assert_eq!(slots.total(), 0);
        shown
    }

    #[test]
    fn a_client_at_its_limit_loses_its_own_oldest_idle_connection() {
        assert_eq!(outcome("baaaa"), "bxaaa");
        assert_eq!(outcome("bAaaa"), "bAxaa");
        assert_eq!(outcome("bAAAa"), "bAAA-");
    }

    #[test]
    fn a_full_port_evicts_from_the_client_with_the_most_connections() {
        assert_eq!(outcome("bbaaac"), "bbxaac");
        assert_eq!(outcome("bbAAAc"), "xbAAAc");
        assert_eq!(outcome("abcdef"), "xbcdef");
        assert_eq!(outcome("BBAAAc"), "BBAAA-");
    }

    #[test]
    fn a_busy_stranger_is_evicted_if_its_client_has_no_idle_connection() {
        assert_eq!(outcome("SSSs"), "xSSs");
        assert_eq!(outcome("SSAAAc"), "xSAAAc");
        assert_eq!(outcome("bbSSSc"), "bbxSSc");
        assert_eq!(outcome("bbSSsc"), "bbSSxc");
    }

    #[test]
    fn a_new_connection_outlasts_older_strangers() {
        assert_eq!(outcome("SSSnn"), "xxSnn");
        assert_eq!(outcome("nSSn"), "xSSn");
        assert_eq!(outcome("Snsn"), "Snxn");
    }
}
