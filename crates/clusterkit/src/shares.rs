//! Divides a limited resource among clients, so that no client can keep the others out.

#![cfg_attr(
    not(feature = "http"),
    allow(dead_code, unreachable_pub, reason = "clients need the public port")
)]

use std::collections::HashMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Shortest time between two warnings that a client has used up its share of one resource.
const SHARE_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The identity of a client for per-client limits: an IPv4 address, or an IPv6 /64 network, because one machine usually
/// has a whole /64.
///
/// The default stands for all clients whose address is unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(Option<IpAddr>);

impl ClientId {
    /// Stands for all other nodes. No client has this address.
    const NODES: Self = Self(Some(IpAddr::V4(Ipv4Addr::UNSPECIFIED)));

    pub(crate) fn is_loopback(self) -> bool {
        self.0.is_some_and(|address| address.is_loopback())
    }
}

impl From<IpAddr> for ClientId {
    fn from(address: IpAddr) -> Self {
        Self(Some(match address.to_canonical() {
            IpAddr::V6(address) if !address.is_loopback() => {
                Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into()
            }
            other => other,
        }))
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.map_or(Ok(()), |address| address.fmt(f))
    }
}

/// A resource that clients share. A client may hold at most as much as remains free. So one client gets at most half,
/// two get a third each, and a new client always finds some (Choudhury and Hahne, "Dynamic queue length thresholds for
/// shared-memory packet switches", 1998).
#[derive(Debug)]
pub struct FairShares {
    name: &'static str,
    capacity: usize,
    usage: Mutex<Usage>,
}

/// Invariant: `total` is the sum of `clients`, in which no amount is 0.
#[derive(Debug, Default)]
struct Usage {
    clients: HashMap<ClientId, usize>,
    total: usize,
    refused_count: u64,
    warned_at: Option<Instant>,
}

/// A part of a resource. Dropping it frees the part.
#[derive(Debug)]
pub struct Share {
    shares: Arc<FairShares>,
    client: ClientId,
    amount: usize,
}

impl FairShares {
    /// Creates a resource. `name` appears in the log when a client is refused.
    #[must_use]
    pub fn new(name: &'static str, capacity: usize) -> Arc<Self> {
        Arc::new(Self { name, capacity, usage: Mutex::default() })
    }

    /// Takes `amount` for a client. Returns `None` if the client would then hold more than stays free.
    #[must_use]
    pub fn take(self: &Arc<Self>, client: ClientId, amount: usize) -> Option<Share> {
        let mut share = Share { shares: Arc::clone(self), client, amount: 0 };
        share.grow(amount, false).then_some(share)
    }

    /// Takes `amount` for another node, even if it isn't free: clients must not be able to stop replication.
    pub(crate) fn take_for_node(self: &Arc<Self>, amount: usize) -> Share {
        let mut share = Share { shares: Arc::clone(self), client: ClientId::NODES, amount: 0 };
        share.grow(amount, true);
        share
    }

    /// Returns the total amount that all clients hold.
    #[must_use]
    pub fn used(&self) -> usize {
        self.usage.lock().total
    }

    /// Returns how often a client was refused.
    #[must_use]
    pub fn refused_count(&self) -> u64 {
        self.usage.lock().refused_count
    }
}

impl Share {
    pub(crate) fn take_another(&self, amount: usize) -> Option<Self> {
        self.shares.take(self.client, amount)
    }

    /// Returns true if at least three quarters of the resource are in use.
    pub(crate) fn is_scarce(&self) -> bool {
        self.shares.used() >= self.shares.capacity / 4 * 3
    }

    /// Returns true if `amount` could be added while no other share exists.
    pub(crate) fn can_ever_grow(&self, amount: usize) -> bool {
        self.amount + amount <= self.shares.capacity / 2
    }

    /// Adds `amount`. Returns false, and adds nothing, if the client has reached its limit and `is_forced` is false.
    pub(crate) fn grow(&mut self, amount: usize, is_forced: bool) -> bool {
        let (FairShares { name, capacity, .. }, mut usage) = (&*self.shares, self.shares.usage.lock());
        let own = usage.clients.get(&self.client).copied().unwrap_or_default() + amount;
        if !is_forced && own > capacity.saturating_sub(usage.total + amount) {
            usage.refused_count += 1;
            if usage.warned_at.is_none_or(|warned_at| warned_at.elapsed() >= SHARE_WARNING_INTERVAL) {
                usage.warned_at = Some(Instant::now());
                tracing::warn!(
                    target: "clusterkit::http", resource = name, client = %self.client, capacity,
                    "a client has used up its share; its further requests are refused; make it send fewer or smaller requests at a time"
                );
            }
            return false;
        }
        if amount > 0 {
            usage.clients.insert(self.client, own);
            usage.total += amount;
            self.amount += amount;
        }
        true
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut usage = self.shares.usage.lock();
        usage.total -= self.amount;
        if let Some(own) = usage.clients.get_mut(&self.client) {
            *own -= self.amount;
            if *own == 0 {
                usage.clients.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_greedy_client_gets_half_of_what_is_left() {
        let shares = FairShares::new("test", 64);
        let grab = |client: u8| {
            std::iter::from_fn(|| shares.take(IpAddr::from([192, 0, 2, client]).into(), 1))
                .collect::<Vec<_>>()
        };
        let held = [1, 2, 3].map(grab);
        assert_eq!(
            (held.each_ref().map(Vec::len), shares.used(), shares.refused_count()),
            ([32, 16, 8], 56, 3)
        );
        drop(held);
        assert!(shares.used() == 0 && shares.usage.lock().clients.is_empty());
    }

    #[test]
    fn a_forced_share_keeps_its_client_from_taking_more() {
        let shares = FairShares::new("test", 64);
        let mut share = shares.take(ClientId::default(), 1).unwrap();
        assert!(!share.grow(40, false) && share.grow(40, true));
        assert!(shares.take(ClientId::default(), 1).is_none());
        assert!(shares.take(IpAddr::from([192, 0, 2, 1]).into(), 1).is_some());
    }
}
