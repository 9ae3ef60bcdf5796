//! Resolves host names, and keeps their last known addresses for times when DNS is down or slow (RFC 8767).
//!
//! Idle connections are closed, and a failover needs new ones. Without these addresses, a DNS outage would stop the cluster.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use clusterkit_core::limits::NODES_MAX;
use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType};
use quick_cache::sync::Cache;
use tokio::sync::watch;

/// How long a caller waits for DNS if the host has known addresses. A greeting times out after twice as long.
const STALE_AFTER: Duration = Duration::from_millis(250);
/// Maximum number of concurrent lookups of one host. Each needs a thread, and can't be cancelled. With only one, a lost
/// packet would delay all callers until the operating system repeats the query.
const LOOKUPS_PER_HOST_MAX: usize = 2;
/// Maximum number of hosts whose addresses are kept.
const HOSTS_MAX: usize = 8 * NODES_MAX;

static HOSTS: LazyLock<Cache<String, Host>> = LazyLock::new(|| Cache::new(HOSTS_MAX));

/// The addresses that a caller accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Freshness {
    /// Only the result of a lookup that began after the call.
    Current,
    /// Also the last known addresses, if DNS fails or is slow.
    MayBeStale,
}

/// The addresses of a host.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Resolved {
    pub(super) addrs: Vec<SocketAddr>,
    /// True if the addresses are from an earlier lookup, so the host may have moved.
    pub(super) is_stale: bool,
}

/// Returns the addresses for `host:port`. Unless stale addresses are allowed and known, waits as long as the operating system does.
pub(super) async fn resolve(addr: &str, freshness: Freshness) -> io::Result<Resolved> {
    if let Ok(addr) = addr.parse() {
        return Ok(Resolved { addrs: vec![addr], is_stale: false });
    }
    let Some((name, Ok(port))) = addr.rsplit_once(':').map(|(name, port)| (name, port.parse())) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid address; use `host:port`"));
    };
    let host = HOSTS.get_or_insert_with(name, || io::Result::Ok(Host::default()))?;
    let mut resolved =
        host.resolve(freshness, |number| spawn_lookup(name.to_owned(), host.clone(), number)).await?;
    resolved.addrs.iter_mut().for_each(|addr| addr.set_port(port));
    Ok(resolved)
}

/// Looks a host up on a new thread. In the runtime's pool, lookups that hang would delay disk I/O and the end of the program.
fn spawn_lookup(name: String, host: Host, number: u64) -> io::Result<()> {
    let spawned = std::thread::Builder::new().name("clusterkit-dns".to_owned()).spawn(move || {
        if let Some(error) = host.end_lookup(number, look_up(&name)) {
            tracing::warn!(
                target: "clusterkit::net", host = name, %error,
                "could not resolve a host name; using its last known addresses, if there are any; check the DNS servers"
            );
        }
    });
    spawned.map(drop)
}

/// Asks the operating system. Fails with `NotFound` if the name doesn't exist.
fn look_up(name: &str) -> io::Result<Vec<SocketAddr>> {
    let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
    match dns_lookup::getaddrinfo(Some(name), None, Some(hints)) {
        Ok(found) => Ok(found.flatten().map(|info| info.sockaddr).collect()),
        // Not for `NoData`, which glibc also returns if the host has no IPv6 address and the query for IPv4 has failed.
        Err(error) if matches!(error.kind(), LookupErrorKind::NoName) => {
            Err(io::Error::new(io::ErrorKind::NotFound, error))
        }
        // Hides the kind: a DNS server that refuses connections must not look like a dead node.
        Err(error) => Err(io::Error::other(error)),
    }
}

/// The lookups of one host. Subscribers are notified when a lookup ends.
#[derive(Clone, Default)]
struct Host(watch::Sender<HostState>);

#[derive(Default)]
struct HostState {
    /// The addresses in the last response of DNS.
    addrs: Vec<SocketAddr>,
    /// The error of the last lookup, if it failed.
    error: Option<Arc<io::Error>>,
    /// Number of lookups in progress.
    running_count: usize,
    /// Sequence number of the latest lookup that has started.
    started: u64,
    /// Highest sequence number of a lookup that has ended.
    ended: u64,
}

impl Host {
    /// Returns the addresses. `start_lookup` gets a sequence number, for [`end_lookup`](Self::end_lookup).
    async fn resolve(
        &self,
        freshness: Freshness,
        start_lookup: impl FnMut(u64) -> io::Result<()>,
    ) -> io::Result<Resolved> {
        let allows_stale = freshness == Freshness::MayBeStale;
        let is_late = tokio::select! {
            biased;
            () = self.refresh(start_lookup) => false,
            () = async {
                tokio::time::sleep(STALE_AFTER).await;
                drop(self.0.subscribe().wait_for(|state| !state.addrs.is_empty()).await);
            }, if allows_stale => true,
        };
        let state = self.0.borrow();
        match &state.error {
            Some(error) if state.addrs.is_empty() || !allows_stale => {
                Err(io::Error::new(error.kind(), Arc::clone(error)))
            }
            error => Ok(Resolved { addrs: state.addrs.clone(), is_stale: is_late || error.is_some() }),
        }
    }

    /// Waits for the end of a lookup that starts after this call. An earlier lookup may be from before the host moved.
    async fn refresh(&self, mut start_lookup: impl FnMut(u64) -> io::Result<()>) {
        let mut updates = self.0.subscribe();
        let number = updates.borrow().started + 1;
        while updates.borrow_and_update().ended < number {
            let mut must_start = false;
            self.0.send_if_modified(|state| {
                must_start = state.started < number && state.running_count < LOOKUPS_PER_HOST_MAX;
                if must_start {
                    state.started = number;
                    state.running_count += 1;
                }
                false
            });
            if must_start && let Err(error) = start_lookup(number) {
                self.end_lookup(number, Err(error));
            }
            updates.changed().await.expect("`self` has the sender");
        }
    }

    /// Records the result of a lookup, unless a later one has ended. Returns the error if it is the first of a DNS outage.
    fn end_lookup(&self, number: u64, result: io::Result<Vec<SocketAddr>>) -> Option<Arc<io::Error>> {
        let is_outage = |error: &Arc<io::Error>| error.kind() != io::ErrorKind::NotFound;
        let mut first_error = None;
        self.0.send_modify(|state| {
            state.running_count -= 1;
            if number < state.ended {
                return;
            }
            state.ended = number;
            let was_down = state.error.as_ref().is_some_and(is_outage);
            match result.map_err(Arc::new) {
                Ok(addrs) => (state.addrs, state.error) = (addrs, None),
                Err(error) if is_outage(&error) => {
                    first_error = (!was_down).then(|| Arc::clone(&error));
                    state.error = Some(error);
                }
                Err(error) => (state.addrs, state.error) = (Vec::new(), Some(error)),
            }
        });
        first_error
    }
}

/// Makes `addr` the last known address of a host whose lookups all hang.
#[cfg(test)]
pub(crate) fn insert_stale_host(name: &str, addr: SocketAddr) {
    let state = HostState { addrs: vec![addr], running_count: LOOKUPS_PER_HOST_MAX, ..HostState::default() };
    HOSTS.insert(name.to_owned(), Host(watch::Sender::new(state)));
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{NotFound, Other};

    use futures_util::FutureExt as _;

    use super::Freshness::{Current, MayBeStale};
    use super::*;

    fn addrs(number: u8) -> Vec<SocketAddr> {
        vec![([10, 0, 0, number], 0).into()]
    }

    #[tokio::test(start_paused = true)]
    async fn addresses_outlast_a_dns_outage_but_not_their_record() {
        let fresh = |number| Ok(Resolved { addrs: addrs(number), is_stale: false });
        let stale = |number| Ok(Resolved { addrs: addrs(number), is_stale: true });
        let host = Host::default();
        for (response, expected, warns) in [
            (Err(Other), Err(Other), true),
            (Ok(1), fresh(1), false),
            (Ok(2), fresh(2), false),
            (Err(Other), stale(2), true),
            (Err(Other), stale(2), false),
            (Err(NotFound), Err(NotFound), false),
            (Err(Other), Err(Other), true),
        ] {
            let resolved = host.resolve(MayBeStale, |number| {
                assert_eq!(host.end_lookup(number, response.map(addrs).map_err(Into::into)).is_some(), warns);
                Ok(())
            });
            assert_eq!(resolved.await.map_err(|error| error.kind()), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_lookups_are_limited_and_serve_later_callers() {
        let (host, mut started_count) = (Host::default(), 0);
        for _ in 0..10 {
            let resolved = host.resolve(MayBeStale, |_| {
                started_count += 1;
                Ok(())
            });
            assert!(tokio::time::timeout(100 * STALE_AFTER, resolved).await.is_err());
        }
        assert_eq!(started_count, LOOKUPS_PER_HOST_MAX);
        host.end_lookup(1, Ok(addrs(1)));
        assert_eq!(
            host.resolve(MayBeStale, |_| Ok(())).await.unwrap(),
            Resolved { addrs: addrs(1), is_stale: true }
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_response_is_neither_current_nor_replaces_a_newer_one() {
        let host = Host::default();
        let mut calls = [(); 3].map(|()| Box::pin(host.resolve(MayBeStale, |_| Ok(()))));
        assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));
        let [.., mut third] = calls;
        host.end_lookup(1, Ok(addrs(1)));
        assert!((&mut third).now_or_never().is_none(), "it only now has room for its own lookup");
        host.end_lookup(3, Ok(addrs(3)));
        host.end_lookup(2, Ok(addrs(2)));
        assert_eq!(third.await.unwrap(), Resolved { addrs: addrs(3), is_stale: false });
    }

    #[tokio::test(start_paused = true)]
    async fn only_callers_that_allow_it_get_stale_addresses() {
        let host = Host(watch::Sender::new(HostState { addrs: addrs(1), ..HostState::default() }));
        assert!(host.resolve(Current, |_| Err(Other.into())).await.is_err());
        assert!(tokio::time::timeout(100 * STALE_AFTER, host.resolve(Current, |_| Ok(()))).await.is_err());
    }

    #[tokio::test]
    async fn a_name_is_resolved_with_its_port() {
        assert!(resolve("localhost:7", Current).await.unwrap().addrs.contains(&([127, 0, 0, 1], 7).into()));
        assert_eq!(resolve("localhost", Current).await.unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
