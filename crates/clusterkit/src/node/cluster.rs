//! Finds the cluster of a new node: forms it together with others, or joins an existing one.
//!
//! The decisions are made by [`ClusterFormation`] in `clusterkit-core`. This module sends its greetings,
//! persists its vote and carries out the result.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clusterkit_core::control::Rejected;
use clusterkit_core::forming::{
    Action, Candidate, ClusterFormation, Config, Greeting, SearchProblem, Unreachable,
};
use clusterkit_core::id::ClusterId;
use clusterkit_core::limits::EXPECT_MAX;
use clusterkit_core::time::Instant;
use clusterkit_wire::hello::{HelloError, Refusal, TrafficClass};
use tokio::sync::mpsc;

use super::identity::{DataDir, Membership};
use super::message::{self, Join, JoinRefusal, JoinResponse, kind};
use super::shared::Shared;
use crate::error::{FormingProblem, StartError};
use crate::transport::{self, CallError, NotSent, Target};

/// Timeout of a greeting.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a joining node waits for a response.
pub(super) const JOIN_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of pending greetings, in either direction.
const GREETINGS_MAX: usize = EXPECT_MAX as usize * 4;
/// How long a node id conflict is tolerated in addition to `dead_after`. The conflict can be with an earlier run of
/// this node whose death isn't known yet; if it lasts longer, another node has the same id.
const ID_CONFLICT_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two attempts to join.
const JOIN_PAUSE: Duration = Duration::from_millis(200);

/// Result of a request that the search has sent.
enum PeerResponse {
    Greeting { addr: String, outcome: Result<Greeting, CallError> },
    Join(JoinResponse),
}

/// Looks for the cluster until this node is a member, and stores the membership in the data directory.
/// `inbox` receives the greetings of other nodes.
pub(crate) async fn find(
    shared: &Arc<Shared>,
    data_dir: &mut DataDir,
    inbox: &mut mpsc::Receiver<Greeting>,
) -> Result<Membership, StartError> {
    let settings = &shared.settings;
    let config = Config {
        expect: settings.expect.or(settings.seeds.is_empty().then_some(1)),
        cluster: settings.cluster,
        seeds: settings.seeds.clone(),
        ..Config::new(shared.candidate(), settings.cluster_name.clone())
    };
    let recovered = data_dir.identity().vote.clone();
    let forming = ClusterFormation::new(config, recovered, shared.store.0, shared.now());
    let (responses, mut outcomes) = mpsc::channel(GREETINGS_MAX);
    let mut search = FormationTask {
        shared,
        data_dir,
        forming,
        responses,
        problems: BTreeMap::new(),
        joining: false,
        clash: None,
        unreachable: None,
        found: None,
    };
    let clock = &settings.clock;
    let deadline = tokio::time::Instant::now() + settings.join_timeout;
    loop {
        search.act()?;
        if let Some(membership) = search.found.take() {
            search.data_dir.set_membership(membership.clone())?;
            return Ok(membership);
        }
        let due = search.forming.poll_timeout().unwrap_or_else(|| clock.now() + GREETING_TIMEOUT);
        tokio::select! {
            Some(greeting) = inbox.recv() => {
                search.handle_greeting(&greeting.candidate.node_addr.clone(), greeting);
            }
            Some(response) = outcomes.recv() => search.handle_response(response)?,
            () = clock.sleep_until(due) => search.forming.handle_timeout(clock.now()),
            () = tokio::time::sleep_until(deadline) => return Err(search.no_cluster()),
        }
    }
}

struct FormationTask<'a> {
    shared: &'a Arc<Shared>,
    data_dir: &'a mut DataDir,
    forming: ClusterFormation,
    responses: mpsc::Sender<PeerResponse>,
    /// Last problem with each address. The empty address stands for problems of the search as a whole.
    problems: BTreeMap<String, FormingProblem>,
    joining: bool,
    /// The first refusal because another node has this node's id, and its time.
    clash: Option<(JoinRefusal, Instant)>,
    /// The latest refusal because the controller can't reach this node.
    unreachable: Option<JoinRefusal>,
    found: Option<Membership>,
}

impl FormationTask<'_> {
    /// Carries out the actions of the state machine, and publishes this node's current greeting.
    fn act(&mut self) -> Result<(), StartError> {
        while let Some(action) = self.forming.poll_action() {
            match action {
                Action::Greet { addr } => self.greet(addr),
                Action::PersistVote(vote) => {
                    let round = vote.round;
                    self.data_dir.set_vote(vote)?;
                    self.forming.handle_vote_durable(self.shared.now(), round);
                }
                Action::Formed { cluster, members } => self.formed(cluster, members),
                Action::Join { addr, cluster } => self.join(addr, cluster),
                // A controller that refuses this node has a majority.
                Action::Report(SearchProblem::ClusterUnavailable { .. }) if self.unreachable.is_some() => {}
                Action::Report(problem) => {
                    tracing::warn!(target: "clusterkit::membership", %problem, "cannot form a cluster yet");
                    // A silent address has an entry of its own, and must not displace a more helpful problem.
                    if !matches!(problem, SearchProblem::NoResponse { .. }) {
                        self.problems.insert(String::new(), problem.into());
                    }
                }
            }
        }
        self.shared.greeting.send_replace(Some(self.forming.greeting()));
        Ok(())
    }

    fn greet(&self, addr: String) {
        let (shared, responses) = (Arc::clone(self.shared), self.responses.clone());
        let greeting = self.forming.greeting();
        self.shared.spawn(async move {
            let outcome = greet(&shared, &addr, &greeting).await;
            // An error means that the search is over.
            drop(responses.send(PeerResponse::Greeting { addr, outcome }).await);
        });
    }

    fn formed(&mut self, cluster: ClusterId, members: Vec<Candidate>) {
        tracing::warn!(
            target: "clusterkit::membership", %cluster, nodes = members.len(),
            "formed a new, empty cluster; if a cluster existed before, check the data directories now; to \
             never form another cluster by accident, set the cluster id from now on, with `Builder::cluster_id` or --cluster-id {cluster}"
        );
        let cluster_name = self.shared.settings.cluster_name.clone();
        self.found = Some(Membership { cluster, cluster_name, log_written: false, founders: members });
    }

    fn join(&mut self, addr: String, cluster: ClusterId) {
        if self.joining {
            return;
        }
        self.joining = true;
        let (shared, responses) = (Arc::clone(self.shared), self.responses.clone());
        let (join, greeting) = (join_request(&shared), self.forming.greeting());
        self.shared.spawn(async move {
            // The address that a member advertises can lead to another cluster, which would register this node.
            let may_join = shared.settings.cluster.is_none()
                || greet(&shared, &addr, &greeting).await.is_ok_and(|theirs| theirs.formed == Some(cluster));
            let response =
                if may_join { ask_to_join(&shared, &addr, &join).await } else { JoinResponse::TryAgain };
            drop(responses.send(PeerResponse::Join(response)).await);
        });
    }

    fn handle_greeting(&mut self, addr: &str, greeting: Greeting) {
        self.shared.book.note(greeting.candidate.store, &greeting.candidate.node_addr);
        self.forming.handle_greeting(self.shared.now(), addr, greeting);
    }

    fn handle_response(&mut self, response: PeerResponse) -> Result<(), StartError> {
        match response {
            PeerResponse::Greeting { addr, outcome: Ok(greeting) } => {
                self.problems.remove(&addr);
                self.handle_greeting(&addr, greeting);
            }
            PeerResponse::Greeting { addr, outcome: Err(error) } => match unreachable(error) {
                Ok(reason) => {
                    let problem = FormingProblem::Unreachable { addr: addr.clone(), reason: reason.clone() };
                    self.problems.insert(addr.clone(), problem);
                    self.forming.handle_unreachable(self.shared.now(), &addr, reason);
                }
                Err(refusal) => {
                    self.forming.handle_id_clash(self.shared.now());
                    self.handle_join_response(JoinResponse::Refused(refusal))?;
                }
            },
            PeerResponse::Join(response) => {
                self.joining = false;
                self.handle_join_response(response)?;
            }
        }
        Ok(())
    }

    fn handle_join_response(&mut self, response: JoinResponse) -> Result<(), StartError> {
        match response {
            JoinResponse::Joined { cluster, .. } => {
                let (cluster, cluster_name) = (cluster.id, cluster.name);
                let founders = Vec::new();
                self.found = Some(Membership { cluster, cluster_name, log_written: false, founders });
                Ok(())
            }
            JoinResponse::Refused(refusal @ JoinRefusal::Rejected(Rejected::NodeIdInUse { .. })) => {
                let now = self.shared.now();
                let since = self.clash.get_or_insert((refusal.clone(), now)).1;
                if self.tolerates_clash(since) { Ok(()) } else { Err(StartError::Refused(refusal)) }
            }
            JoinResponse::Refused(refusal @ JoinRefusal::Unreachable { .. }) => {
                warn_unreachable(self.shared, &refusal);
                self.unreachable = Some(refusal);
                Ok(())
            }
            JoinResponse::Refused(refusal) => Err(StartError::Refused(refusal)),
            JoinResponse::TryAgain => Ok(()),
        }
    }

    fn tolerates_clash(&self, since: Instant) -> bool {
        self.shared.now().since(since)
            < self.shared.settings.controller.detector.dead_after + ID_CONFLICT_TIMEOUT
    }

    fn no_cluster(&self) -> StartError {
        // An older conflict has ended, or the start would have failed with it.
        let clash = self.clash.as_ref().filter(|(_, since)| self.tolerates_clash(*since));
        if let Some(refusal) = self.unreachable.as_ref().or(clash.map(|(refusal, _)| refusal)) {
            return StartError::Refused(refusal.clone());
        }
        let seconds = self.shared.settings.join_timeout.as_secs();
        let mut problems: Vec<_> = self.problems.values().cloned().collect();
        // Problems of single addresses come first, the problem of the whole search last.
        problems.rotate_left(usize::from(self.problems.contains_key("")));
        StartError::NoCluster { seconds, problems }
    }
}

pub(super) fn join_request(shared: &Shared) -> Join {
    Join {
        registration: shared.registration(),
        cluster_name: shared.settings.cluster_name.clone(),
        partition_count: shared.settings.partitions,
        key_hash: shared.settings.key_hash,
        forwarded: false,
        is_rejoin: false,
    }
}

/// Asks a member to register this node. Returns [`JoinResponse::TryAgain`] if there is no response.
pub(super) async fn ask_to_join(shared: &Shared, addr: &str, join: &Join) -> JoinResponse {
    let target = Target { addr: addr.to_owned(), node: None };
    let response = shared.ask(&target, kind::JOIN, message::encode(join), JOIN_RESPONSE_TIMEOUT).await;
    if matches!(response, Ok(JoinResponse::TryAgain | JoinResponse::Refused(JoinRefusal::Unreachable { .. })))
    {
        tokio::time::sleep(JOIN_PAUSE).await;
    }
    response.unwrap_or(JoinResponse::TryAgain)
}

/// Warns once that the controller can't reach this node. The node keeps asking, because a name may not resolve yet.
pub(super) fn warn_unreachable(shared: &Shared, refusal: &JoinRefusal) {
    if !shared.was_unreachable.swap(true, Ordering::Relaxed) {
        tracing::warn!(target: "clusterkit::node", "{refusal}");
    }
}

/// Sends a greeting to the node at `addr`, whatever cluster it belongs to. If `addr` is a public address,
/// first asks there for the node address.
pub(super) async fn greet(shared: &Shared, addr: &str, greeting: &Greeting) -> Result<Greeting, CallError> {
    let outcome = greet_node(shared, addr, greeting).await;
    let Err(CallError::NotSent { reason: NotSent::NotClusterKit }) = &outcome else { return outcome };
    match transport::fetch_node_addr(shared.settings.net.as_ref(), addr, GREETING_TIMEOUT).await {
        Some(node_addr) => greet_node(shared, &node_addr, greeting).await,
        None => outcome,
    }
}

async fn greet_node(shared: &Shared, addr: &str, greeting: &Greeting) -> Result<Greeting, CallError> {
    let body = message::encode(greeting);
    let transport = shared.transport();
    let response = if greeting.formed.is_some() {
        transport.call_any_cluster(addr, kind::GREETING, body, GREETING_TIMEOUT).await?
    } else {
        let target = Target { addr: addr.to_owned(), node: None };
        transport.call(&target, TrafficClass::Control, kind::GREETING, body, GREETING_TIMEOUT).await?
    };
    decode_greeting(&response)
}

/// Reports an invalid greeting like an invalid handshake, because the remedy is the same.
fn decode_greeting(response: &[u8]) -> Result<Greeting, CallError> {
    message::decode(response).map_err(|error| {
        NotSent::InvalidHandshake(Arc::new(io::Error::other(HelloError::Decode(error)))).into()
    })
}

/// Returns why no node at an address could answer a greeting. Returns a refusal if the node there has the same
/// id as this node, but another data directory.
fn unreachable(error: CallError) -> Result<Unreachable, JoinRefusal> {
    let reason = match error {
        CallError::NotSent { reason } => reason,
        CallError::Remote { code: message::code::MALFORMED, .. } => {
            NotSent::Refused { reason: Refusal::Malformed }
        }
        _ => return Ok(Unreachable::TimedOut),
    };
    Ok(match reason {
        NotSent::NotClusterKit => Unreachable::NotClusterKit,
        NotSent::Refused { reason: Refusal::NodeIdClash { node, addr } } => {
            return Err(JoinRefusal::Rejected(Rejected::NodeIdInUse { node, node_addr: addr }));
        }
        NotSent::Refused { reason: Refusal::OtherCluster { name, .. } } => Unreachable::OtherCluster { name },
        NotSent::Refused { reason } => Unreachable::Declined { reason: reason.to_string() },
        NotSent::InvalidHandshake(error) | NotSent::Tls(error) => {
            Unreachable::Declined { reason: error.to_string() }
        }
        NotSent::Unreachable(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            Unreachable::Refused
        }
        NotSent::Unreachable(error) => Unreachable::ConnectFailed { reason: error.to_string() },
        _ => Unreachable::TimedOut,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_not_reported_as_a_closed_port() {
        let check = |reason, expect| assert_eq!(unreachable(CallError::NotSent { reason }), Ok(expect));
        check(NotSent::TimedOut, Unreachable::TimedOut);
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        check(NotSent::Unreachable(Arc::new(refused)), Unreachable::Refused);
    }

    #[test]
    fn an_unknown_host_is_not_reported_as_a_closed_port() {
        let error = NotSent::Unreachable(Arc::new(io::Error::other("unknown name")));
        assert_eq!(
            unreachable(error.into()),
            Ok(Unreachable::ConnectFailed { reason: "unknown name".into() })
        );
    }

    #[test]
    fn a_seed_with_an_invalid_greeting_is_not_reported_as_silent() {
        let reason = "the record is empty; run compatible releases".to_owned();
        assert_eq!(unreachable(decode_greeting(&[]).unwrap_err()), Ok(Unreachable::Declined { reason }));
    }

    #[test]
    fn a_seed_that_cannot_decode_the_greeting_is_not_reported_as_silent() {
        let error = CallError::Remote { code: message::code::MALFORMED, body: Vec::new().into() };
        assert_eq!(unreachable(error), Ok(Unreachable::Declined { reason: Refusal::Malformed.to_string() }));
    }

    #[test]
    fn a_seed_with_another_protocol_version_is_not_reported_as_silent() {
        let refusal = NotSent::Refused { reason: Refusal::ProtocolUnknown { min: 7, max: 9 } };
        let reason =
            "no common protocol version: the node supports 7 to 9; run compatible releases".to_owned();
        assert_eq!(unreachable(refusal.into()), Ok(Unreachable::Declined { reason }));
    }
}
