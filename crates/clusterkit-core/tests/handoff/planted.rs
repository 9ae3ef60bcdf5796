//! Deliberate bugs. Each must violate the expected invariant, which proves that every check can fail.

use std::time::Duration;

use crate::faults::FaultMix;
use crate::seeds::{chaos, run};
use crate::world::Settings;

/// Deliberate bug. The simulator injects it between the production code and the user's storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    /// A hook that should be aborted is reported as aborted while it still runs.
    AbortedAtOnce,
    /// A leader reports that it serves as soon as it was elected.
    ActivatedAtOnce,
    /// A leader reports that it serves as soon as it was elected, if there are more replicas than there
    /// should be.
    ActivatedForSurplus,
    /// A replica reports that it has caught up as soon as it is placed.
    CaughtUpAtOnce,
    /// A leader reports that it declines to lead while it is being activated.
    ActivatedAfterAll,
    /// Data that was copied once isn't copied again after the replica fell out of sync or under another
    /// leader.
    CopiedOnce,
    /// A copy begins before its source has adopted the record that contains the new replica.
    CopiedTooEarly,
    /// A leader waits for copies that no longer count.
    CopiesKept,
    /// A write is acknowledged without the replicas that copied from its leader.
    CopiesUncounted,
    /// A closed lease is reported as drained while there are pending writes.
    DrainedAtOnce,
    /// A lease stays open after the end of its epoch.
    LeaseOutlivesEpoch,
    /// The recorded replicas are lost in a restart.
    NotesForgotten,
    /// One more copy runs at the same time than allowed.
    OneCopyMore,
    /// A restarted process continues as its earlier run.
    RunContinued,
    /// Recorded replicas are reported as durable too early.
    SavedAtOnce,
    /// `seal` is reported as done, but was not called.
    SealedAtOnce,
    /// No node reports that a replica has caught up.
    SilentOfCopies,
    /// The storage accepts writes of any epoch.
    Unfenced,
}

/// Maximum number of seeds to try. One of the first fifty should be enough for each bug.
const SEEDS_MAX: u64 = 400;

/// In every other run, nodes often lose the control plane and continue. Stale leaders are common in these
/// runs.
fn settings(mistake: Mistake, seed: u64) -> Settings {
    let settings = Settings { mistake: Some(mistake), ..chaos(seed, Duration::from_secs(30)) };
    if seed.is_multiple_of(2) {
        return settings;
    }
    let mischief = FaultMix::of_cuts();
    Settings { nodes: 5, spares: 1, partitions: 6, replication_factor: 3, mischief, ..settings }
}

fn check(mistake: Mistake, rule: &str) {
    let breaks = |seed: u64| run(settings(mistake, seed), seed).violation.map(|violation| violation.rule);
    let seed = (0..SEEDS_MAX).find(|seed| breaks(*seed) == Some(rule));
    let seed = seed.unwrap_or_else(|| panic!("{mistake:?} never broke '{rule}'"));
    // Otherwise the seed has found a real bug, and says nothing about the mistake.
    run(Settings { mistake: None, ..settings(mistake, seed) }, seed).expect_no_violation();
}

macro_rules! seen {
    ($($name:ident: $mistake:ident breaks $rule:literal;)*) => { $(
        #[test]
        fn $name() {
            check(Mistake::$mistake, $rule);
        }
    )* };
}

seen! {
    a_hook_that_outlives_its_end_is_seen: AbortedAtOnce breaks "one hook per partition";
    a_leader_that_serves_too_soon_is_seen: ActivatedAtOnce breaks "replacement serves before drop";
    a_copy_that_goes_too_soon_is_seen: ActivatedForSurplus breaks "leader serves before drop";
    a_copy_that_was_not_made_is_seen: CaughtUpAtOnce breaks "no acknowledged write is lost";
    a_leader_that_gave_up_and_goes_on_is_seen: ActivatedAfterAll breaks "no lease after declining";
    a_copy_that_is_not_made_again_is_seen: CopiedOnce breaks "no acknowledged write is lost";
    a_copy_that_is_made_too_early_is_seen: CopiedTooEarly breaks "no acknowledged write is lost";
    a_wait_for_copies_that_are_gone_is_seen: CopiesKept breaks "writes make progress";
    a_write_without_the_copies_is_seen: CopiesUncounted breaks "no acknowledged write is lost";
    a_seal_beside_permits_is_seen: DrainedAtOnce breaks "drained before sealed";
    a_lease_that_outlives_its_epoch_is_seen: LeaseOutlivesEpoch breaks "closed when deposed";
    a_replica_that_is_never_released_is_seen: NotesForgotten breaks "old replica released first";
    a_copy_too_many_is_seen: OneCopyMore breaks "limit on copies";
    a_run_that_acts_as_another_is_seen: RunContinued breaks "opened by the leader";
    a_place_that_was_not_noted_is_seen: SavedAtOnce breaks "recorded before prepared";
    a_handover_without_a_seal_is_seen: SealedAtOnce breaks "sealed before handed over";
    an_epoch_after_one_that_was_not_sealed_is_seen: SealedAtOnce breaks "stages in order";
    a_cluster_that_never_heals_is_seen: SilentOfCopies breaks "cluster recovers after the faults";
    a_store_that_takes_writes_of_any_epoch_is_seen: Unfenced breaks "no acknowledged write is lost";
}
