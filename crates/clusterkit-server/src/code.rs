//! Error codes of the services, in addition to those of the cluster layer. docs/http.md explains each code.

pub(crate) use clusterkit::http::code::*;

/// The keys belong to different partitions.
pub(crate) const CROSS_PARTITION: Code =
    Code::new(400, "cross_partition", "The keys belong to different partitions");
/// The graph has no such node or edge.
pub(crate) const ELEMENT_NOT_FOUND: Code =
    Code::new(404, "not_found_element", "Graph node or edge not found");
/// The entry already exists.
pub(crate) const EXISTS: Code = Code::new(412, "exists", "The entry already exists");
/// The job doesn't exist.
pub(crate) const JOB_NOT_FOUND: Code = Code::new(404, "not_found_job", "Job not found");
/// The key doesn't exist.
pub(crate) const KEY_NOT_FOUND: Code = Code::new(404, "not_found_key", "Key not found");
/// A disk is nearly full.
pub(crate) const NO_SPACE: Code = Code::retryable(507, "no_space", "A disk is nearly full");
/// The stored value isn't a number.
pub(crate) const NOT_A_NUMBER: Code = Code::new(409, "not_a_number", "The value is not a number");
/// The write needs all replicas, and one of them is unavailable.
pub(crate) const NOT_ALL_REPLICAS: Code =
    Code::retryable(503, "not_all_replicas", "A replica is unavailable");
/// Fewer replicas are available than the write needs.
pub(crate) const NOT_ENOUGH_REPLICAS: Code =
    Code::retryable(503, "not_enough_replicas", "Not enough replicas are available");
/// Another node leads the partition.
pub(crate) const NOT_LEADER: Code = Code::retryable(421, "not_leader", "Another node leads the partition");
/// The result is outside the range of 64-bit numbers.
pub(crate) const NUMBER_OVERFLOW: Code = Code::new(409, "number_overflow", "The result is out of range");
/// The queue doesn't exist.
pub(crate) const QUEUE_NOT_FOUND: Code = Code::new(404, "not_found_queue", "Queue not found");
/// The request exceeds a rate limit.
pub(crate) const RATE_LIMITED: Code = Code::retryable(429, "rate_limited", "Rate limit exceeded");
/// The client's session has expired.
pub(crate) const SESSION_EXPIRED: Code = Code::new(410, "session_expired", "The session has expired");
/// The lease of the job has expired or was given up.
pub(crate) const STALE_LEASE: Code = Code::new(409, "stale_lease", "The lease is no longer valid");
/// A key, value, job or batch is larger than its limit.
pub(crate) const TOO_LARGE: Code = Code::new(413, "too_large", "A size limit is exceeded");
/// The partition has no leader that could answer in time.
pub(crate) const UNAVAILABLE: Code = Code::retryable(503, "unavailable", "The partition is not available");
/// The entry has another version than the request expects.
pub(crate) const VERSION_MISMATCH: Code = Code::new(412, "version_mismatch", "The entry has another version");

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn codes_have_unique_names_and_are_documented_in_http_md() {
        let read = |file: &str| {
            let file = format!("{}/{file}", env!("CARGO_MANIFEST_DIR"));
            std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{file}: {error}"))
        };
        let own = read("src/code.rs");
        let own = own.split("#[cfg(test)]").next().unwrap_or_default();
        let sources = read("../clusterkit/src/http/code.rs") + own;
        let page = read("../../docs/http.md");
        let mut names = BTreeSet::new();
        let definitions = sources.split(": Code =").skip(1).filter_map(|code| code.split_once('('));
        for (status, rest) in definitions.filter_map(|(_, code)| code.split_once(", ")) {
            let name = rest.split('"').nth(1).expect("the name of a code");
            assert!(names.insert(name), "two codes have the name {name}");
            let heading = format!("### {name}\n\n{status} ");
            assert!(page.contains(&heading), "docs/http.md has no section that starts with {heading:?}");
        }
        assert!(names.len() > 40, "{names:?}");
    }
}
