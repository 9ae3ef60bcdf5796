//! Changes of the in-sync set: removes members that lag and adds replicas that have caught up (rules S1 to
//! S6).

use alloc::collections::{BTreeMap, BTreeSet};

use super::super::action::{Action, ControlPlaneRequest};
use super::super::mistake::Mistake;
use super::super::{Context, Replica, Role};
use super::{FollowerProgress, Leader};
use crate::control::InSyncProposal;
use crate::id::{Incarnation, NodeId};
use crate::time::Instant;

/// Change of the in-sync set that was sent to the control plane. It may take effect at any time until a
/// higher version of the record is known, so the proposed members count as members meanwhile (rule S4).
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(super) sent: InSyncProposal,
    pub(super) resend_at: Instant,
}

impl Replica {
    /// Proposes another in-sync set if a change is due. Only one proposal is pending at a time.
    pub(super) fn change_in_sync(&mut self, cx: &Context<'_>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let bound = if cx.makes(Mistake::ExpandEarly) {
            self.commit.min(leader.epoch_start)
        } else {
            self.commit.max(leader.epoch_start)
        };
        for progress in leader.followers.values_mut() {
            progress.measure(cx, self.log.end, bound);
        }
        if let Some(proposal) = &mut leader.proposal {
            if proposal.resend_at <= cx.now {
                proposal.resend_at = cx.now + cx.config.resend;
                let request = ControlPlaneRequest::SetInSync(proposal.sent.clone());
                self.actions.push_back(Action::RequestControlPlane(request));
                if cx.makes(Mistake::ProposalForgotten) {
                    leader.proposal = None;
                }
            }
            return;
        }
        if leader.is_quiet(cx.now) {
            return;
        }
        let Some(sent) = self.next_in_sync(cx) else { return };
        let Role::Leader(leader) = &mut self.role else { return };
        for node in self.record.in_sync.difference(&sent.in_sync) {
            if let Some(progress) = leader.followers.get_mut(node) {
                progress.note_expelled();
            }
        }
        self.actions.push_back(Action::RequestControlPlane(ControlPlaneRequest::SetInSync(sent.clone())));
        leader.proposal = Some(Proposal { sent, resend_at: cx.now + cx.config.resend });
    }

    /// Returns the in-sync set without members that lag or are dead and with replicas that have caught up,
    /// if it differs from the current one.
    ///
    /// No member is removed if the remaining ones could not commit anything. A leader that reaches no
    /// follower would gain nothing by the change, and its successor would have one in-sync replica fewer.
    fn next_in_sync(&self, cx: &Context<'_>) -> Option<InSyncProposal> {
        let Role::Leader(leader) = &self.role else { return None };
        let record = &self.record;
        let added = self.ready(cx, leader);
        let lags = |node: &NodeId| leader.followers.get(node).is_some_and(|follower| follower.lags(cx));
        if added.is_empty() && !record.in_sync.iter().any(lags) {
            return None;
        }
        let is_heard = |node: &&NodeId| {
            *node == cx.me || leader.followers.get(*node).is_some_and(FollowerProgress::is_heard)
        };
        let (well, others): (BTreeSet<_>, BTreeSet<_>) =
            record.in_sync.iter().partition(|node| leader.is_well(cx, node));
        let mut in_sync: BTreeSet<NodeId> = well.into_iter().chain(added.keys()).cloned().collect();
        let minimum = record.min_in_sync as usize;
        let slow = others.into_iter().filter(|node| cx.topology.is_live(node) && is_heard(node));
        in_sync.extend(slow.take(minimum.saturating_sub(in_sync.len())).cloned());
        if in_sync.iter().filter(is_heard).count() < minimum {
            in_sync.extend(record.in_sync.iter().cloned());
        }
        let is_due = in_sync != record.in_sync || !added.is_empty();
        (is_due && in_sync.len() >= minimum).then(|| InSyncProposal {
            partition: self.key.partition,
            version: record.version,
            epoch: record.epoch,
            leader: cx.me.clone(),
            leader_incarnation: cx.incarnation,
            in_sync,
            added,
        })
    }

    /// Returns the replicas that are tainted or not in the in-sync set and that have all records (rules S2,
    /// R4).
    fn ready(&self, cx: &Context<'_>, leader: &Leader) -> BTreeMap<NodeId, Incarnation> {
        let is_needed = self.lacks_members(cx, leader);
        let is_ready = |(node, progress): &(&NodeId, &FollowerProgress)| {
            !self.record.is_electable(node)
                && cx.topology.is_live_run(node, progress.incarnation)
                && progress.has_kept_up(cx, is_needed)
                && !progress.lags(cx)
                // A member may become leader at any time, and then responds only after it has applied its log.
                && (progress.has_applied_backlog() || self.record.in_sync.contains(node) || is_needed)
        };
        let ready = leader.followers.iter().filter(is_ready);
        ready.map(|(node, progress)| (node.clone(), progress.incarnation)).collect()
    }

    /// Returns true if too few members are live and keep up, so that writes wait for another member.
    fn lacks_members(&self, cx: &Context<'_>, leader: &Leader) -> bool {
        self.record.in_sync.iter().filter(|node| leader.is_well(cx, node)).count()
            < self.record.min_in_sync as usize
    }
}

impl Leader {
    fn is_well(&self, cx: &Context<'_>, node: &NodeId) -> bool {
        node == cx.me
            || cx.topology.is_live(node)
                && !self.followers.get(node).is_some_and(|follower| follower.lags(cx))
    }
}
