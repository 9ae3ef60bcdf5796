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

/// How long a caller waits for DNS if the host has known addresses. The shortest timeout of a call is twice as long.
const STALE_AFTER: Duration = Duration::from_millis(250);
/// Maximum number of concurrent lookups of one host. Each needs a thread, and can't be cancelled. With only one, a lost
/// packet would delay all callers until the operating system repeats the query.
const LOOKUPS_PER_HOST_MAX: usize = 2;
/// Maximum number of hosts whose addresses are kept.
const HOSTS_MAX: usize = 8 * NODES_MAX;

static HOSTS: LazyLock<Cache<String, Host>> = LazyLock::new(|| Cache::new(HOSTS_MAX));

/// The addresses of a host.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Resolved {
    pub(super) addrs: Vec<SocketAddr>,
    /// True if the addresses are from an earlier lookup, so the host may have moved.
    pub(super) is_stale: bool,
}

/// Returns the addresses for `host:port`. If none are known, waits as long as the operating system does.
pub(super) async fn resolve(addr: &str) -> io::Result<Resolved> {
    if let Ok(addr) = addr.parse() {
        return Ok(Resolved { addrs: vec![addr], is_stale: false });
    }
    let Some((name, Ok(port))) = addr.rsplit_once(':').map(|(name, port)| (name, port.parse())) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid address; use `host:port`"));
    };
    let host = HOSTS.get_or_insert_with(name, || io::Result::Ok(Host::default()))?;
    let mut resolved = host.resolve(|| spawn_lookup(name.to_owned(), host.clone())).await?;
    resolved.addrs.iter_mut().for_each(|addr| addr.set_port(port));
    Ok(resolved)
}

/// Looks a host up on a new thread. In the runtime's pool, lookups that hang would delay disk I/O and the end of the program.
fn spawn_lookup(name: String, host: Host) -> io::Result<()> {
    let spawned = std::thread::Builder::new().name("clusterkit-dns".to_owned()).spawn(move || {
        if let Some(error) = host.end_lookup(look_up(&name)) {
            tracing::warn!(
                target: "clusterkit::net", host = name, %error,
                "could not resolve a host name; using its last known addresses, if there are any; check the DNS servers"
            );
        }
    });
    spawned.map(drop)
}

/// Asks the operating system. Fails with `NotFound` only if DNS has responded that the host has no address.
fn look_up(name: &str) -> io::Result<Vec<SocketAddr>> {
    let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
    match dns_lookup::getaddrinfo(Some(name), None, Some(hints)) {
        Ok(found) => Ok(found.flatten().map(|info| info.sockaddr).collect()),
        Err(error) if matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData) => {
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
    lookup_count: usize,
}

impl Host {
    /// Starts a lookup unless too many are in progress, and waits for the next one that ends.
    async fn resolve(&self, start_lookup: impl FnOnce() -> io::Result<()>) -> io::Result<Resolved> {
        let (mut updates, mut has_room) = (self.0.subscribe(), false);
        self.0.send_if_modified(|state| {
            has_room = state.lookup_count < LOOKUPS_PER_HOST_MAX;
            state.lookup_count += usize::from(has_room);
            false
        });
        if has_room && let Err(error) = start_lookup() {
            self.end_lookup(Err(error));
        }
        let patience = if updates.borrow().addrs.is_empty() { Duration::MAX } else { STALE_AFTER };
        let is_late = tokio::time::timeout(patience, updates.changed()).await.is_err();
        let state = updates.borrow();
        match &state.error {
            Some(error) if state.addrs.is_empty() => Err(io::Error::new(error.kind(), Arc::clone(error))),
            error => Ok(Resolved { addrs: state.addrs.clone(), is_stale: is_late || error.is_some() }),
        }
    }

    /// Records the result of a lookup. Returns the error if it is the first of a DNS outage.
    fn end_lookup(&self, result: io::Result<Vec<SocketAddr>>) -> Option<Arc<io::Error>> {
        let is_outage = |error: &Arc<io::Error>| error.kind() != io::ErrorKind::NotFound;
        let mut first_error = None;
        self.0.send_modify(|state| {
            state.lookup_count -= 1;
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
    let state = HostState { addrs: vec![addr], error: None, lookup_count: LOOKUPS_PER_HOST_MAX };
    HOSTS.insert(name.to_owned(), Host(watch::Sender::new(state)));
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{NotFound, Other};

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
            let resolved = host.resolve(|| {
                assert_eq!(host.end_lookup(response.map(addrs).map_err(Into::into)).is_some(), warns);
                Ok(())
            });
            assert_eq!(resolved.await.map_err(|error| error.kind()), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_lookups_are_limited_and_serve_later_callers() {
        let (host, mut started_count) = (Host::default(), 0);
        for _ in 0..10 {
            let resolved = host.resolve(|| {
                started_count += 1;
                Ok(())
            });
            assert!(tokio::time::timeout(100 * STALE_AFTER, resolved).await.is_err());
        }
        assert_eq!(started_count, LOOKUPS_PER_HOST_MAX);
        host.end_lookup(Ok(addrs(1)));
        assert_eq!(host.resolve(|| Ok(())).await.unwrap(), Resolved { addrs: addrs(1), is_stale: true });
    }

    #[tokio::test]
    async fn a_name_is_resolved_with_its_port() {
        assert!(resolve("localhost:7").await.unwrap().addrs.contains(&([127, 0, 0, 1], 7).into()));
        assert_eq!(resolve("localhost").await.unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
