//! Limits the number of connections, in total and per client address.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::activity::Activity;
use crate::http::ClientId;
use crate::http::limits::CONNECTIONS_MAX;
use crate::net::{ConnectionSlots, Slot};

/// The connections of a port.
pub(super) struct Connections {
    slots: Arc<ConnectionSlots<ClientId>>,
    per_address_max: usize,
}

impl Connections {
    /// `shed` counts the connections that are evicted or refused.
    pub(super) fn new(count_max: usize, per_address_max: usize, shed: Arc<AtomicU64>) -> Self {
        let count_max = count_max.min(CONNECTIONS_MAX);
        let slots = ConnectionSlots::new("public", count_max, shed);
        // One address must not fill the port.
        Self { slots, per_address_max: per_address_max.min(count_max - count_max / 8) }
    }

    /// Returns a slot for a connection from `address`. At a limit, a connection without requests in progress is
    /// evicted, or else that of a stranger. Returns `None` if no connection can be evicted.
    pub(super) fn admit(&self, address: IpAddr, activity: Activity) -> Option<Slot<ClientId>> {
        let address = ClientId::from(address);
        let own_max = if address.is_loopback() { CONNECTIONS_MAX } else { self.per_address_max };
        self.slots.admit(address, own_max, move || activity.usage())
    }
}

#[cfg(test)]
mod tests {
    use hyper::Version;

    use super::*;
    use crate::http::limits::CONNECTIONS_PER_ADDRESS_DEFAULT;

    /// Opens up to `count` connections with a request in progress.
    fn fill(connections: &Connections, from: &str, count: usize) -> Vec<impl Sized + use<>> {
        let open = |_| {
            let activity = Activity::new();
            activity.set_known();
            let request = activity.begin(Version::HTTP_11);
            Some((connections.admit(from.parse().expect("valid address"), activity)?, request))
        };
        (0..count).map_while(open).collect()
    }

    fn is_admitted(connections: &Connections, from: &str) -> bool {
        !fill(connections, from, 1).is_empty()
    }

    #[test]
    fn connections_are_limited_per_address() {
        let connections = Connections::new(usize::MAX, CONNECTIONS_PER_ADDRESS_DEFAULT, Arc::default());
        let mut open = fill(&connections, "192.0.2.1", CONNECTIONS_PER_ADDRESS_DEFAULT + 1);
        assert_eq!(open.len(), CONNECTIONS_PER_ADDRESS_DEFAULT);
        assert!(!is_admitted(&connections, "::ffff:192.0.2.1"), "the same address in IPv6 notation");
        assert!(is_admitted(&connections, "192.0.2.2"));
        open.pop();
        assert!(is_admitted(&connections, "192.0.2.1"));
    }

    #[test]
    fn one_address_cannot_fill_a_small_port() {
        let connections = Connections::new(64, CONNECTIONS_PER_ADDRESS_DEFAULT, Arc::default());
        let _open = fill(&connections, "192.0.2.1", 64);
        assert!(is_admitted(&connections, "192.0.2.2"));
    }

    #[test]
    fn a_raised_limit_leaves_an_eighth_of_the_port_to_other_addresses() {
        let connections = Connections::new(usize::MAX, usize::MAX, Arc::default());
        let open = fill(&connections, "192.0.2.1", CONNECTIONS_MAX);
        assert_eq!(open.len(), 8_750);
        assert!(is_admitted(&connections, "192.0.2.2"));
    }

    #[test]
    fn one_ipv6_network_counts_as_one_address() {
        let connections = Connections::new(usize::MAX, CONNECTIONS_PER_ADDRESS_DEFAULT, Arc::default());
        let _open = fill(&connections, "2001:db8::1", CONNECTIONS_PER_ADDRESS_DEFAULT);
        assert!(!is_admitted(&connections, "2001:db8::ffff:1"));
        assert!(is_admitted(&connections, "2001:db8:0:1::1"));
    }

    #[test]
    fn local_connections_count_only_towards_the_total() {
        let connections = Connections::new(usize::MAX, CONNECTIONS_PER_ADDRESS_DEFAULT, Arc::default());
        let open = fill(&connections, "127.0.0.1", CONNECTIONS_MAX + 1);
        assert_eq!(open.len(), CONNECTIONS_MAX);
        assert!(!is_admitted(&connections, "192.0.2.1"));
    }

    #[test]
    fn idle_connections_do_not_keep_a_client_out() {
        let connections = Connections::new(usize::MAX, CONNECTIONS_PER_ADDRESS_DEFAULT, Arc::default());
        let open = |_| connections.admit(IpAddr::from([127, 0, 0, 1]), Activity::new()).expect("admitted");
        let idle: Vec<_> = (0..CONNECTIONS_MAX).map(open).collect();
        assert!(is_admitted(&connections, "192.0.2.1"));
        let evicted = idle.iter().map(|slot| slot.evicted.is_cancelled());
        assert!(evicted.eq((0..CONNECTIONS_MAX).map(|index| index == 0)), "only the oldest is evicted");
    }
}
