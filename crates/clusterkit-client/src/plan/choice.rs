//! The choice of the node for the next attempt.

/// The node for the next attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeChoice {
    pub(crate) addr: String,
    /// True if the node is probably the leader. If it isn't, it should name the leader instead of forwarding
    /// the request.
    pub(crate) is_direct: bool,
}

/// The nodes that can serve a request, by address.
#[derive(Debug, Clone, Default)]
pub(crate) struct Candidates {
    /// The leader, if the request needs the leader and it is known.
    pub(crate) leader: Option<String>,
    /// Nodes with a replica.
    pub(crate) holders: Vec<String>,
    /// All nodes, including the seeds.
    pub(crate) others: Vec<String>,
}

/// Chooses the leader; otherwise a node with a replica; otherwise any node. Skips nodes that have failed in
/// this call, unless that excludes all admitted nodes. If no node is admitted, the network or the whole cluster
/// is probably the cause, and any node may respond. `random` is a random number that decides between equal
/// nodes.
///
/// Returns `None` if there are no candidates.
pub(crate) fn choose(
    candidates: &Candidates,
    failed: &[String],
    admits: impl Fn(&str) -> bool,
    random: u64,
) -> Option<NodeChoice> {
    let is_untried = |addr: &str| !failed.iter().any(|failed| failed == addr);
    pick(candidates, |addr| is_untried(addr) && admits(addr), random)
        .or_else(|| pick(candidates, &admits, random))
        .or_else(|| pick(candidates, is_untried, random))
        .or_else(|| pick(candidates, |_| true, random))
}

fn pick(candidates: &Candidates, is_good: impl Fn(&str) -> bool, random: u64) -> Option<NodeChoice> {
    if let Some(leader) = candidates.leader.as_ref().filter(|leader| is_good(leader)) {
        return Some(NodeChoice { addr: leader.clone(), is_direct: true });
    }
    let any = |from: &[String]| {
        let good: Vec<_> = from.iter().filter(|addr| is_good(addr)).collect();
        let at = random.checked_rem(good.len() as u64)?;
        Some(NodeChoice { addr: good[at as usize].clone(), is_direct: false })
    };
    any(&candidates.holders).or_else(|| any(&candidates.others))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a choice. `candidates` has the leader, the replicas and the other nodes, such as `L AB CD`.
    /// `failed` has the failed nodes, and `alone` those with an open circuit breaker. `expect` ends with `!`
    /// if the choice is direct.
    fn check(candidates: &str, failed: &str, alone: &str, random: u64, expect: &str) {
        let addrs = |text: &str| text.chars().filter(|c| *c != '-').map(String::from).collect::<Vec<_>>();
        let [leader, holders, others] =
            candidates.split(' ').map(addrs).collect::<Vec<_>>().try_into().unwrap();
        let candidates = Candidates { leader: leader.first().cloned(), holders, others };
        let choice = choose(&candidates, &addrs(failed), |addr| !alone.contains(addr), random);
        let shown =
            choice.map(|choice| format!("{}{}", choice.addr, if choice.is_direct { "!" } else { "" }));
        assert_eq!(shown.unwrap_or_default(), expect);
    }

    #[test]
    fn the_leader_gets_the_request_directly() {
        check("a abc d", "", "", 5, "a!");
    }

    #[test]
    fn without_a_leader_a_replica_gets_the_request() {
        check("- abc d", "", "", 0, "a");
        check("- abc d", "", "", 5, "c");
        check("- - de", "", "", 1, "e");
    }

    #[test]
    fn failed_and_blocked_nodes_are_skipped() {
        check("a abc d", "a", "", 0, "b");
        check("a abc d", "", "a", 1, "c");
        check("a abc d", "ab", "c", 0, "d");
    }

    #[test]
    fn after_all_nodes_have_failed_the_leader_is_tried_again() {
        check("a abc d", "abcd", "", 0, "a!");
    }

    #[test]
    fn blocked_nodes_are_the_last_choice() {
        check("- bc -", "b", "c", 1, "b");
        check("- bc -", "b", "bc", 1, "c");
        check("a abc -", "ab", "abc", 0, "c");
    }

    #[test]
    fn without_candidates_there_is_no_choice() {
        check("- - -", "", "", 3, "");
    }
}
