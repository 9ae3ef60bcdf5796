//! `clusterkit node ...`

use std::time::Instant;

use clusterkit_api::cluster::{Changed, Node, StopCheck};
use clusterkit_client::Error;

use super::{admin, drain, poll_until, print, status, table};
use crate::cli::{self, NodeName, Output, Remote, RemoteCommand};
use crate::config::Span;
use crate::failure::{EXIT_FAILED, Failure, Result, is_unreachable};

pub(crate) async fn run(RemoteCommand { command, to }: &RemoteCommand<cli::Node, Remote>) -> Result {
    let (admin, output) = (admin(&to.endpoint)?, to.output());
    match command {
        cli::Node::List => {
            let status = admin.status().await?;
            status::warn_unless_current(&status);
            print(output, &status.nodes, |_| status::nodes(&status))
        }
        cli::Node::Show(NodeName { node }) => {
            let node = admin.node(node).await?;
            status::warn_if_outdated(&admin).await;
            print(output, &node, details)
        }
        cli::Node::Drain(options) => drain::run(options, admin, output).await,
        cli::Node::CancelDrain(NodeName { node }) => {
            let changed = admin.cancel_drain(node).await?;
            print_change(
                output,
                node,
                &changed,
                "stays in the cluster; if it had already left, its process ends and must be started again",
                "was not draining",
            )
        }
        // The same request as to cancel a drain, for a node that has already left.
        cli::Node::Rejoin(NodeName { node }) => {
            let changed = admin.cancel_drain(node).await?;
            let now = "is no longer drained; if it has left, it joins as soon as its process runs, but needs a new join token if the CA was rotated meanwhile";
            print_change(output, node, &changed, now, "has not left")
        }
        cli::Node::Remove { node, force, yes: _ } => {
            let changed = admin.remove_node(node, *force).await?;
            print(output, &changed, |_| format!("{node} is removed"))
        }
        cli::Node::StopCheck { node, wait } => {
            let deadline = Instant::now() + wait.map_or_default(|Span(wait)| wait);
            let node = match node {
                Some(node) => node.clone(),
                None => repeat_until(deadline, || admin.status(), |_| true).await?.node,
            };
            let check = repeat_until(deadline, || admin.stop_check(&node), |check| check.safe).await?;
            print(output, &check, |check| verdict(&node, check))?;
            if check.safe { Ok(()) } else { Err(Failure::Negative(EXIT_FAILED)) }
        }
    }
}

/// Repeats a request until its response is wanted, or until `deadline`. Fails at once if the node doesn't respond to the first
/// request, so that Kubernetes can replace a pod that hangs.
async fn repeat_until<T, F: Future<Output = Result<T, Error>>>(
    deadline: Instant,
    request: impl Fn() -> F,
    is_wanted: impl Fn(&T) -> bool,
) -> Result<T, Error> {
    let first = request().await;
    if first.as_ref().is_err_and(is_unreachable) {
        return first;
    }
    let is_final = |response: &Result<T, Error>| match response {
        Ok(response) => is_wanted(response),
        // A temporary error must not end the wait: Kubernetes stops the pod even if this command fails.
        Err(error) => !is_unreachable(error) && !error.is_retryable(),
    };
    poll_until(deadline, first, request, is_final).await
}

/// Prints the name of the node, followed by `now` if the request has changed something, and by `before` otherwise.
pub(super) fn print_change(output: Output, node: &str, changed: &Changed, now: &str, before: &str) -> Result {
    print(output, changed, |changed| format!("{node} {}", if changed.changed { now } else { before }))
}

fn details(node: &Node) -> String {
    let metadata: Vec<_> = node.metadata.iter().map(|(key, value)| format!("{key}={value}")).collect();
    table::properties([
        ("node", node.id.clone()),
        ("status", node.status.clone()),
        ("clients", node.public_addr.clone()),
        ("nodes", node.node_addr.clone()),
        ("zone", table::or_dash(node.zone.as_deref())),
        ("weight", node.weight.to_string()),
        ("role", node.role.clone()),
        ("holds data", if node.holds_data { "yes" } else { "no" }.to_owned()),
        ("incarnation", node.incarnation.to_string()),
        ("store", node.store.clone()),
        ("version", node.software.clone()),
        ("metadata", table::or_dash(Some(metadata.join(", ")))),
    ])
}

fn verdict(node: &str, check: &StopCheck) -> String {
    if check.safe {
        return format!("yes: {node} can be stopped now");
    }
    let reasons: Vec<_> = check.reasons.iter().map(|reason| format!("  {}\n", reason.message)).collect();
    format!("no: {node} should not be stopped now\n{}", reasons.concat())
}

#[cfg(test)]
mod tests {
    use clusterkit_api::cluster::StopReason;
    use serde_json::json;

    use super::*;

    #[test]
    fn all_properties_of_a_node_are_shown() {
        let node = json!({
            "id": "node-1", "status": "alive", "node_addr": "127.0.0.1:7000", "public_addr": "127.0.0.1:8080",
            "zone": "a", "weight": 2, "role": "voter", "holds_data": false, "incarnation": 3, "store": "0a",
            "software": "0.1.0", "metadata": {"rack": "r1", "row": "2"},
        });
        let text = details(&serde_json::from_value(node).expect("a node"));
        for line in [
            "node         node-1\n",
            "holds data   no\n",
            "metadata     rack=r1, row=2\n",
            "zone         a\n",
        ] {
            assert!(text.contains(line), "{line:?} in\n{text}");
        }
    }

    #[test]
    fn a_stop_check_prints_yes_or_no_with_reasons() {
        let check = |safe: bool, reasons: &[&str]| {
            let reason =
                |message: &&str| StopReason { message: (*message).to_owned(), ..StopReason::default() };
            let reasons = reasons.iter().map(reason).collect();
            verdict("node-1", &StopCheck { safe, reasons, ..StopCheck::default() })
        };
        assert_eq!(check(true, &[]), "yes: node-1 can be stopped now");
        assert_eq!(
            check(false, &["12 partitions would have no leader"]),
            "no: node-1 should not be stopped now\n  12 partitions would have no leader\n"
        );
    }
}
