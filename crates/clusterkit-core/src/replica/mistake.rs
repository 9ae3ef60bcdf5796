//! Protocol rules that can be disabled on purpose, to check that the simulations notice.

macro_rules! mistakes {
    ($($name:ident, $description:literal;)*) => {
        /// Protocol rule that is disabled on purpose. Without the feature `mistakes`, no rule can be
        /// disabled.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[allow(clippy::exhaustive_enums, reason = "tests go through all of them")]
        pub enum Mistake {
            $(#[doc = $description] $name,)*
        }

        impl Mistake {
            /// All variants.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// Returns the name of the variant.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            /// Returns a description of the wrong behaviour.
            #[must_use]
            pub fn description(self) -> &'static str {
                match self {
                    $(Self::$name => $description,)*
                }
            }
        }
    };
}

mistakes! {
    AckBeforeDurable, "W5: a follower acknowledges records that are not durable";
    AckOfAnyRun, "W6: an acknowledgement from an earlier run of the follower counts";
    AnyReadAfterRestart, "L6: a restarted replica serves read=any before it knows the commit offset";
    AppendAnywhere, "W5: a follower takes records that do not continue its log";
    ApplyUncommitted, "W8: records are applied before they are committed";
    AttachBeforeDurable, "T1: an Attach message includes records that are not durable";
    AttachUnchecked, "T2: the log of a follower is not compared with that of the leader";
    BarrierToMajority, "L5: a barrier waits only for a majority of the members";
    BarrierWithoutRound, "L5: a response to an earlier barrier counts for a later one";
    CommitByAnyMember, "W6: records are committed when only one member has them";
    CommitByInSync, "W6: a commit does not wait for proposed members of the in-sync set";
    CommitByMajority, "W6: records are committed when only a majority has them";
    CommitOwnUnsynced, "W6: records are committed that are not durable on the leader";
    CommitWhileWaiting, "L3: a new leader commits before the promises that it gave have expired";
    DamageIgnored, "D2: a replica continues after damage is found";
    DivergeUnchecked, "T3: a follower obeys an outdated Diverge message";
    ExpandEarly, "S2: a member is added before it has all records that the leader had at its election";
    LeaderAckBeforeDurable, "W7: a write with ack=leader is acknowledged before it is durable";
    LeaseByInSync, "L2: a lease needs no support from proposed members of the in-sync set";
    LeaseKeptInHandoff, "M3: a leader still reads by its lease after it handed over";
    LeaseNotWithdrawn, "L4: a published lease stays valid when the leader gives it up";
    LeaderOutlivesRestart, "R2: a leader continues its epoch after a restart";
    MarginIgnored, "L1: a promise is counted from its arrival instead of from the request";
    NoWait, "L3: a new leader does not wait for any promise to expire";
    PromiseAheadOfTopology, "L3: a promise counts before its topology is adopted";
    PromiseOfAnyShard, "L7: a promise counts for partitions of other shards than the one that gave it";
    PromisesForgottenAtStart, "L3: a starting process assumes that it has promised nothing";
    ProgressKeptAcrossUid, "The progress of a replica is kept when its node gets a new replica";
    ProposalForgotten, "S4: a proposal without a response is forgotten";
    ReadAtOnce, "L4: a linearizable read is served without lease or barrier";
    ReplyBeforeCommit, "W7: a write with ack=quorum is acknowledged before it is committed";
    ResumeAfterHandoff, "M4: a leader that handed over continues if there is no response";
    ResponseOfLaterRequest, "W3: a request counts as repeated if a later one has taken effect";
    SessionsIgnored, "W3: a repeated request takes effect again";
    SnapshotBackwards, "T4: a snapshot replaces a log that is longer";
    SnapshotUncommitted, "T4: a snapshot includes uncommitted records";
    StaleTopology, "An older topology is adopted";
    StampBackwards, "W3: a timestamp is taken from the wall clock, even if the log has later ones";
    TruncateToCommit, "T3: a follower truncates its log to its commit offset instead of comparing logs";
    UidUnchecked, "A message for an earlier replica of the node is accepted";
    WaitForPredecessorOnly, "L3: a new leader waits only for its promise to the previous leader";
}

/// Protocol rules that are disabled. Always empty outside of tests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DisabledRules(#[cfg(feature = "mistakes")] Option<Mistake>);

impl DisabledRules {
    /// Disables exactly this rule.
    #[cfg(feature = "mistakes")]
    #[must_use]
    pub fn only(mistake: Mistake) -> Self {
        Self(Some(mistake))
    }

    /// Returns true if the rule of `mistake` is disabled.
    #[cfg(feature = "mistakes")]
    #[must_use]
    pub fn has(self, mistake: Mistake) -> bool {
        self.0 == Some(mistake)
    }

    /// Returns true if the rule of `mistake` is disabled, which is never the case without the feature
    /// `mistakes`.
    #[cfg(not(feature = "mistakes"))]
    #[must_use]
    pub fn has(self, _: Mistake) -> bool {
        false
    }
}
