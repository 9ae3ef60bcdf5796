//! Raises the limit of open files and connections. The default limit of most systems is far below what a node
//! can use, and a node that reaches the limit while its log grows would stop.

use clusterkit::http::limits::CONNECTIONS_MAX;
use clusterkit_data::FILES_MAX;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

use crate::failure::{Failure, Result};

/// Minimum number of descriptors for everything except the files of partitions: the control plane, the
/// runtime, and connections to a few nodes and clients.
const OTHERS_MIN: u64 = 256;
/// Minimum limit. A node does not start if it is lower.
const NEEDED: u64 = FILES_MAX as u64 + OTHERS_MIN;
/// Number of connections that each public port accepts at the minimum limit.
const CONNECTIONS_MIN: u64 = OTHERS_MIN / 4;
/// Limit that is always sufficient: for two public ports, and as many connections to other nodes as for one port.
const WANTED: u64 = NEEDED + 3 * CONNECTIONS_MAX as u64;

/// Raises the limit of this process to [`WANTED`], or to the hard limit if that is lower. Returns the number of connections
/// that each public port can accept.
pub(super) fn raise(port_count: u64) -> Result<usize> {
    let allowed = raise_to(WANTED);
    if allowed < NEEDED {
        return Err(Failure::FileLimit { needed: NEEDED, allowed });
    }
    // Connections to other nodes get the same share as a public port.
    let connections_max = ((allowed - NEEDED) / (port_count + 1)).max(CONNECTIONS_MIN);
    if connections_max < CONNECTIONS_MAX as u64 {
        warn!(
            allowed,
            wanted = WANTED,
            connections_max,
            "the limit of open files is low, so this node accepts fewer connections; raise the hard limit with LimitNOFILE in systemd, --ulimit nofile in Docker, or /etc/security/limits.conf"
        );
    }
    Ok(connections_max as usize)
}

/// Raises the limit of open files of this process to `wanted`, or to the hard limit if that is lower. Returns how many of
/// the `wanted` files are allowed afterwards.
pub(crate) fn raise_to(wanted: u64) -> u64 {
    if let Some(limit) = raised(&getrlimit(Resource::Nofile), wanted)
        && let Err(error) = setrlimit(Resource::Nofile, limit)
    {
        warn!(%error, "could not raise the limit of open files; raise it with ulimit -n before the start");
    }
    getrlimit(Resource::Nofile).current.map_or(wanted, |current| current.min(wanted))
}

/// Returns the new limit, or `None` if the current one is sufficient or can't be raised.
fn raised(limit: &Rlimit, wanted: u64) -> Option<Rlimit> {
    let current = wanted.min(limit.maximum.unwrap_or(u64::MAX));
    (limit.current? < current).then_some(Rlimit { current: Some(current), maximum: limit.maximum })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_raised_up_to_the_hard_limit() {
        let check = |(current, maximum), expect: Option<u64>| {
            let limit = raised(&Rlimit { current, maximum }, WANTED);
            assert_eq!(limit.and_then(|limit| limit.current), expect);
        };
        check((Some(1_024), Some(1 << 20)), Some(WANTED));
        check((Some(1_024), None), Some(WANTED));
        check((Some(1_024), Some(4_096)), Some(4_096));
        check((Some(4_096), Some(4_096)), None);
        check((Some(1 << 20), Some(1 << 20)), None);
        check((None, None), None);
    }
}
