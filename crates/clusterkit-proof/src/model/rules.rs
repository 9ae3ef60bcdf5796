//! The rules of the protocol. Each can be disabled.

/// A guarantee of the protocol. The module `checks` has a function for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Invariant {
    /// Each epoch of a partition has a single leader.
    I1,
    /// The control plane's in-sync set is a subset of the maximal set of the leader of its epoch. The
    /// maximal set is the in-sync set that the leader knows, together with the one that it has proposed.
    I2,
    /// The log of every live, untainted in-sync member starts with all committed records.
    I3,
    /// The log of the leader of the control plane's epoch starts with all committed records.
    I4,
    /// Records of the same offset and epoch are equal, and so are all records before them.
    I5,
    /// A committed record never changes, and no replica truncates a record that it knows to be committed.
    I6,
    /// An acknowledged write is committed, and each write of a client is applied once.
    I7,
    /// A replica never treats an uncommitted record as committed.
    I8,
    /// The in-sync set has at least the minimum size, is a subset of the replicas, and contains the leader.
    I9,
    /// An active leader with a valid lease knows all committed records.
    I10,
    /// A completed barrier covers all records that were committed when the barrier started.
    I11,
    /// At least one disk has all committed records, unless as many disks as the minimum size of the in-sync
    /// set have lost data.
    I12,
    /// The timestamps in a log never decrease.
    I13,
    /// Versions, epochs and incarnations never decrease.
    I14,
    /// After the faults stop, every partition has a leader and all its replicas, and serves reads and
    /// writes.
    I15,
}

/// The reason for a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Without the rule, the invariant is violated. A walk without the rule must find a violation.
    Safety(Invariant),
    /// Without the rule, a cluster may fail to recover ([`Invariant::I15`]).
    Liveness,
    /// Without the rule, the model finds no violation. The rule saves work, time or unacknowledged writes.
    Optimization,
}

macro_rules! rules {
    ($($name:ident, $purpose:expr, $description:literal;)*) => {
        /// A rule of the protocol that can be disabled in the model.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Rule {
            $(#[doc = $description] $name,)*
        }

        impl Rule {
            /// All rules, in the order of the protocol.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// Returns the name of the rule, as used on the command line.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            /// Returns the reason for the rule.
            #[must_use]
            pub fn purpose(self) -> Purpose {
                use Invariant::*;
                use Purpose::*;
                match self {
                    $(Self::$name => $purpose,)*
                }
            }

            /// Returns the text of the rule, with its number in the protocol.
            #[must_use]
            pub fn description(self) -> &'static str {
                match self {
                    $(Self::$name => $description,)*
                }
            }
        }
    };
}

rules! {
    // Write path.
    CommitByMaximalSet, Safety(I3), "W6: a record is committed once the whole maximal set has it";
    CommitOwnDurable, Safety(I3), "W6: the leader counts its own records only once they are durable";
    NoOpOnElection, Liveness, "F4: a new leader appends a no-op";
    AppendChecksEpoch, Optimization, "W5: a follower checks the epoch of the record before the new ones";
    AppendChecksStart, Safety(I5), "W5: a follower accepts records only at the end of its log";
    AckDurable, Safety(I3), "W5: a follower acknowledges only durable records";
    AckChecksIncarnation, Safety(I3), "W6: an acknowledgement counts only for the incarnation that attached";
    DeduplicateOnAppend, Optimization, "W3: the leader does not append a retry of an applied write";
    DeduplicateOnApply, Safety(I7), "W3: a record that repeats an applied write has no effect";
    ReplyAfterCommit, Safety(I7), "W7: a write with ack=quorum is acknowledged once it is committed";
    ReplyAllAfterCommit, Optimization, "W7: a write with ack=all also waits for the commit";
    LogTimeForward, Safety(I13), "W3: the timestamps in a log never decrease";
    // Attach, truncation, snapshots.
    AttachDurable, Safety(I3), "T1: the log end in an Attach is durable";
    AttachChecksEpoch, Safety(I3), "T2: the leader drops an Attach of another epoch";
    AttachChecksIncarnation, Liveness, "T2: the leader drops an Attach of an earlier incarnation";
    TruncateByEpoch, Safety(I3), "T2: divergence is found by the epoch index, not by the follower's commit";
    TruncateAtAll, Safety(I5), "T2: a follower's log is compared with the leader's before it is extended";
    TruncateUntilMatch, Safety(I5), "T3: after a truncation the logs are compared again";
    DivergeEchoed, Safety(I6), "T3: a follower drops a Diverge that was sent for another end of its log";
    SnapshotOfCommitted, Safety(I8), "T4: a snapshot contains only committed records";
    SnapshotOnlyForward, Safety(I3), "T4: a snapshot replaces only a shorter log";
    SnapshotKeepsSessions, Safety(I7), "T4: a snapshot contains the client sessions";
    SnapshotKeepsEpochIndex, Safety(I6), "T2: the epoch index covers records that a snapshot has replaced";
    SnapshotChecksIncarnation, Optimization, "T4: a snapshot for another incarnation or replica is dropped";
    // In-sync set.
    ExpandAfterEpochStart, Safety(I3), "S2: a new member has all records that the leader had when elected";
    ProgressClearedOnElection, Safety(I3), "F4: a new leader forgets the progress of earlier epochs";
    ProposalKeptUntilVersion, Safety(I2), "S4: a proposal stays pending until there is a higher version";
    RefusalRaisesVersion, Safety(I2), "S4: a refusal raises the version, so no duplicate can succeed";
    ProposalResent, Liveness, "S4: a leader resends its proposal until it is decided";
    ProposalChecksVersion, Safety(I3), "S5: a proposal is a compare-and-set on the version";
    ProposalChecksIncarnation, Safety(I3), "S5: an added member has the incarnation that caught up";
    ProposalChecksLiveness, Optimization, "S5: an added member is alive";
    InSyncAtLeastMinimum, Safety(I12), "S1, S5, F1: the in-sync set never falls below its minimum";
    SwapAtMinimum, Optimization, "S3: at the minimum, a dead member is replaced in one step";
    UidChecked, Safety(I6), "A message for an earlier replica on the same node is dropped";
    ProgressClearedOnUid, Safety(I3), "A leader forgets a node's progress when its replica is replaced";
    DeleteAfterConfiguration, Safety(I3), "M5: a replica is deleted once a committed configuration omits it";
    // Failure detection and election.
    ElectionChecksVersion, Safety(I4), "F3: an election is a compare-and-set on the version";
    OnlyUntaintedLead, Safety(I4), "R4: a tainted member is not elected";
    UncleanNeedsAll, Safety(I12), "F5: an unclean election waits for the status of every member";
    UncleanTakesLongest, Safety(I12), "F5: an unclean election takes the longest log of the last epoch";
    UncleanChecksIncarnation, Safety(I12), "F5: a status of an earlier incarnation does not count";
    UncleanChecksEpoch, Safety(I12), "F5: a status counts only for the epoch in which it was sent";
    AdoptForward, Safety(I14), "A node never goes back to an older configuration";
    AdoptAtOnce, Safety(I10), "L3: a node adopts all partitions of a topology version at once";
    // Restart and damage.
    RestartEndsEpoch, Safety(I5), "R2: a leader does not continue its epoch after a restart";
    RestartRaisesIncarnation, Safety(I3), "R1: every registration raises the node's incarnation";
    TaintAfterLoss, Safety(I3), "R3: a member that may have lost acknowledged records is tainted";
    TaintAfterSyncError, Safety(I3), "R3, D3: a failed sync taints a member, even without a reboot";
    DamageStepsOut, Safety(I3), "D2: a damaged replica is tainted, and replaced by a new one";
    SyncErrorStops, Safety(I3), "D3: a failed sync is never retried";
    // Support, leases, reads.
    WaitAfterElection, Safety(I10), "L3: a new leader waits until its own promises of support have expired";
    WaitForAllPromises, Safety(I10), "L3: it waits for promises to all nodes, not only to the old leader";
    NoCommitWhileWaiting, Safety(I10), "L3: a waiting leader does not commit";
    NoProposalWhileWaiting, Safety(I10), "L3: a waiting leader does not propose an in-sync set";
    NoHandoffWhileWaiting, Safety(I10), "L3: a waiting leader does not hand over";
    NoStopWhileWaiting, Safety(I10), "L3: a waiting leader sends no Stop";
    PromisesOutliveRestart, Safety(I10), "L3: a restarted node counts as having promised support to all";
    StopExemptsSenderOnly, Safety(I10), "L3: a Stop ends only the promises of support to its sender";
    AnswerNamesVersion, Safety(I10), "L3: a promise names the topology version under which it was given";
    AnswerWaitsForVersion, Safety(I10), "L3: a promise counts once the leader has adopted that version";
    SupportEndsWithRun, Optimization, "R1: a promise to an earlier incarnation of the leader does not count";
    ClockMargin, Safety(I10), "L1: the leader counts a promise for a shorter time than the follower";
    ClockFromSending, Safety(I10), "L1: the leader counts a promise from when it sent the request";
    LeaseByMaximalSet, Safety(I10), "L2: a lease needs the support of the whole maximal set";
    LeaseGivenUp, Safety(I10), "M3, F6b: a leader that has sent a Handoff or a Stop has no lease";
    SilentUntilVersion, Safety(I10), "M4, F6b: after a Handoff or Stop, a leader waits for a higher version";
    ReadsNeedActive, Safety(I11), "L4, L5: a leader serves reads once it has committed in its epoch";
    BarrierToAll, Safety(I11), "L5: a barrier asks every member of the maximal set";
    BarrierChecksEpoch, Safety(I11), "L5: a follower responds to a barrier only in the same epoch";
    BarrierAnswersOwn, Safety(I11), "L5: a response to an earlier barrier does not count for a later one";
    // Handoff.
    RefusedHandoverRaisesVersion, Liveness, "M4, F6b: refusing a Handoff or Stop raises the version; the leader resumes";
    HandoffChecksVersion, Safety(I10), "M4: a handoff is a compare-and-set on the version";
    HandoffToUntainted, Safety(I4), "M4: leadership is handed to an untainted in-sync member";
    HandoffDrains, Optimization, "M3: a leader commits all its records before it hands over";
}

impl Rule {
    /// Returns the rules that prevent the same violation. They have to be disabled together with this one.
    #[must_use]
    pub fn covered_by(self) -> &'static [Self] {
        match self {
            // A waiting leader commits nothing. So if it has to commit everything first, it cannot hand
            // over anyway.
            Self::NoHandoffWhileWaiting => &[Self::HandoffDrains],
            // After all records were committed, the target has them, whether it is tainted or not.
            Self::HandoffToUntainted => &[Self::HandoffDrains],
            // A leader that is not waiting has outlasted its promises to earlier leaders. If a Stop ends
            // only the promises to its sender, a waiting leader may send one. So one of the two rules is
            // enough.
            Self::NoStopWhileWaiting => &[Self::StopExemptsSenderOnly],
            Self::StopExemptsSenderOnly => &[Self::NoStopWhileWaiting],
            _ => &[],
        }
    }
}

/// The disabled rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct DisabledRules(u128);

impl DisabledRules {
    pub(crate) fn of(rules: &[Rule]) -> Self {
        Self(rules.iter().fold(0, |bits, rule| bits | 1 << (*rule as u8)))
    }

    pub(crate) fn has(self, rule: Rule) -> bool {
        self.0 & (1 << (rule as u8)) != 0
    }
}

const _: () = assert!(Rule::ALL.len() <= 128, "a set of rules fits into 128 bits");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rule_can_be_disabled_alone() {
        for rule in Rule::ALL {
            let without = DisabledRules::of(&[*rule]);
            let out: Vec<_> = Rule::ALL.iter().filter(|other| without.has(**other)).collect();
            assert_eq!(out, [rule]);
        }
    }
}
