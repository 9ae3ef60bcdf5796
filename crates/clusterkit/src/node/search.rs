//! Task that keeps a member in contact with the other members, even if their addresses change.
//!
//! [`MemberSearch`] in `clusterkit-core` decides which nodes to greet and what their responses mean. This
//! task sends the greetings, and stores the members' addresses so that the next start finds them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::forming::{
    CANDIDATES_MAX, Candidate, ControllerContact, Greeting, MemberSearch, OtherMember, SEARCH_INTERVAL,
    SearchConfig, SearchResult,
};
use clusterkit_core::id::{ClusterId, StoreId};
use clusterkit_core::topology::{MembershipStage, Node};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::warn;

use super::cluster::greet;
use super::identity::Membership;
use super::notes::{KnownMembers, StoredRecord};
use super::shared::{Shared, StopReason};
use crate::error::StartError;

/// Timeout of a greeting. Shorter than the time that other nodes wait before they vote. So a node that
/// comes up at a known address is greeted again before it forms another cluster.
const GREETING_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of pending greetings.
const GREETINGS_MAX: usize = 256;

/// Address that was greeted, and the greeting in response. `None` if there was no response.
type GreetingResult = (String, Option<Greeting>);

/// Runs until the node stops. `known` has the contents of `notes`. `inbox` receives
/// the greetings of other nodes.
pub(super) async fn run(
    shared: Arc<Shared>,
    membership: Membership,
    notes: StoredRecord<KnownMembers>,
    known: KnownMembers,
    inbox: mpsc::Receiver<Greeting>,
) {
    let stop = shared.stop.clone();
    let config = SearchConfig {
        me: shared.candidate(),
        cluster: membership.cluster,
        cluster_name: membership.cluster_name,
        seeds: shared.settings.seeds.clone(),
        formed_ago: formed_ago(&shared, &known),
    };
    let core = MemberSearch::new(config, shared.now());
    let (responses, outcomes) = mpsc::channel(GREETINGS_MAX);
    let members = known.members.iter().map(|member| (member.store, member.clone()));
    let mut search = MemberSearchTask {
        core,
        cluster: membership.cluster,
        notes,
        saved: KnownMembers::default(),
        founders: membership.founders,
        members: members.collect(),
        known,
        responses,
        outcomes,
        shared,
    };
    if let Some(Err(error)) = stop.run_until_cancelled(search.run(inbox)).await {
        search.shared.stop_reason.send_replace(Some(StopReason::Failed(error)));
    }
}

struct MemberSearchTask {
    shared: Arc<Shared>,
    core: MemberSearch,
    cluster: ClusterId,
    notes: StoredRecord<KnownMembers>,
    /// Next content of `notes`.
    known: KnownMembers,
    /// Last content that was written in this run.
    saved: KnownMembers,
    founders: Vec<Candidate>,
    /// Other members with their latest addresses.
    members: BTreeMap<StoreId, Candidate>,
    responses: mpsc::Sender<GreetingResult>,
    outcomes: mpsc::Receiver<GreetingResult>,
}

impl MemberSearchTask {
    /// Runs the search. Returns only if the node must not continue.
    async fn run(&mut self, mut inbox: mpsc::Receiver<Greeting>) -> Result<(), StartError> {
        let clock = Arc::clone(&self.shared.settings.clock);
        let mut tick_at = clock.now();
        loop {
            tokio::select! {
                // The first tick sets the members, which are needed to judge any greeting.
                biased;
                () = clock.sleep_until(tick_at) => {
                    tick_at = clock.now() + SEARCH_INTERVAL;
                    self.handle_tick().await?;
                }
                Some(greeting) = inbox.recv() => {
                    let result = self.core.handle_greeting(clock.now(), &greeting);
                    self.handle_result(result, &greeting).await?;
                }
                Some((addr, response)) = self.outcomes.recv() => match response {
                    Some(response) => {
                        let result = self.core.handle_response(clock.now(), &addr, &response);
                        self.handle_result(result, &response).await?;
                    }
                    None => self.core.handle_unreachable(clock.now(), &addr),
                },
            }
        }
    }

    async fn handle_tick(&mut self) -> Result<(), StartError> {
        self.update_members();
        // The older cluster had time to claim this node again before it became ready.
        self.known.is_superseded &= !self.shared.is_ready();
        self.save().await?;
        let now = self.shared.now();
        self.core.handle_members(now, contact(&self.shared), &self.others());
        for addr in self.core.poll_greetings(now) {
            self.greet(addr);
        }
        Ok(())
    }

    /// Updates the members from the topology, with the latest addresses that they have been heard from.
    /// Until this node is ready, its topology may be outdated, so the stored members are kept as well.
    fn update_members(&mut self) {
        if self.shared.is_ready() {
            self.members.clear();
        }
        let topology = self.shared.topology();
        let others = topology.nodes.values().filter(|node| node.id != self.shared.node);
        for node in others.filter(|node| node.stage != MembershipStage::Left) {
            self.members.entry(node.store).or_insert_with(|| candidate(node));
        }
        for member in self.members.values_mut() {
            if let Some(addr) = self.shared.book.addr(member.store) {
                member.node_addr = addr;
            }
        }
    }

    /// Stores the members if they have changed, and adds them to this node's greeting.
    async fn save(&mut self) -> Result<(), StartError> {
        self.known.members = self.members.values().cloned().collect();
        if self.known == self.saved {
            return Ok(());
        }
        self.notes.save(self.known.clone()).await?;
        let members = self.known.members.iter().take(CANDIDATES_MAX).cloned().collect();
        self.shared.greeting.send_modify(|greeting| {
            if let Some(greeting) = greeting {
                greeting.known = members;
            }
        });
        self.saved = self.known.clone();
        Ok(())
    }

    /// Returns the other members with all of their known addresses.
    fn others(&self) -> Vec<OtherMember> {
        let topology = self.shared.topology();
        let last_controller = self.shared.contacts().leader.map(|(store, _)| store);
        let others = self.members.values().map(|member| {
            let node = topology.node(&member.node);
            let recorded = node.map(|node| &node.node_addr);
            let founder = self.founders.iter().find(|founder| founder.node == member.node);
            let first = founder.map(|founder| &founder.node_addr);
            OtherMember {
                node: member.node.clone(),
                addrs: [Some(&member.node_addr), recorded, first].into_iter().flatten().cloned().collect(),
                is_connected: self.shared.transport().has_connection_from(member.store),
                is_down: node.is_some_and(|node| node.liveness.is_down()),
                was_controller: last_controller == Some(member.store),
            }
        });
        others.collect()
    }

    fn greet(&self, addr: String) {
        let Some(own) = self.shared.greeting.borrow().clone() else { return };
        let greeting = Greeting { claim: Some(self.core.claim()), ..own };
        let (shared, responses) = (Arc::clone(&self.shared), self.responses.clone());
        self.shared.spawn_until_stop(async move {
            let response = timeout(GREETING_TIMEOUT, greet(&shared, &addr, &greeting)).await;
            // An error means that the search is over.
            drop(responses.send((addr, response.ok().and_then(Result::ok))).await);
        });
    }

    async fn handle_result(&mut self, result: SearchResult, greeting: &Greeting) -> Result<(), StartError> {
        let Candidate { node, store, node_addr: addr } = greeting.candidate.clone();
        match result {
            SearchResult::Nothing => {}
            // If there is a controller, it decides who may register under the id of a member.
            SearchResult::Member if self.shared.has_controller() => {}
            SearchResult::Member => self.shared.book.note(store, &addr),
            SearchResult::Report(problem) => {
                warn!(target: "clusterkit::membership", %problem, "a node is claimed by two clusters");
            }
            SearchResult::Superseded { cluster: theirs } => {
                self.known.is_superseded = true;
                self.save().await?;
                return Err(StartError::Superseded { ours: self.cluster, theirs, node, addr });
            }
            SearchResult::OtherCluster { .. } if self.shared.is_registered() => {}
            SearchResult::OtherCluster { cluster: theirs } => {
                let name = greeting.cluster_name.clone();
                return Err(StartError::OtherCluster { ours: self.cluster, theirs, name, addr });
            }
        }
        Ok(())
    }
}

/// Returns how long ago this node formed its cluster. Zero if the node yielded to an older cluster before,
/// so that it yields again regardless of its age.
fn formed_ago(shared: &Shared, known: &KnownMembers) -> Option<Duration> {
    let age = shared.settings.clock.wall().0.saturating_sub(known.formed_at?);
    Some(if known.is_superseded { Duration::ZERO } else { Duration::from_millis(age) })
}

fn contact(shared: &Shared) -> ControllerContact {
    if shared.is_active_controller() {
        ControllerContact::IsController
    } else if shared.has_controller() && shared.hears_controller() {
        // Without the second condition, a controller that restarts with an empty disk wouldn't be greeted for `dead_after`.
        ControllerContact::Connected
    } else {
        ControllerContact::Lost
    }
}

fn candidate(node: &Node) -> Candidate {
    Candidate { node: node.id.clone(), store: node.store, node_addr: node.node_addr.clone() }
}
