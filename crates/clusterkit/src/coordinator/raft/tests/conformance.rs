//! Openraft's conformance suite for storage, run on the control plane's log and state machine.

use std::sync::Arc;

use clusterkit_sim_disk::SimDisk;
use openraft::StorageError;
use openraft::storage::RaftLogStorage as _;
use openraft::testing::log::{StoreBuilder, Suite};
use tokio::sync::watch;

use super::super::group::ControlView;
use super::super::log_store::LogStore;
use super::super::log_worker::LogWorkerHandle;
use super::super::state_machine::StateMachine;
use super::super::types::{LogId, TypeConfig};
use crate::events::EventLog;
use crate::net::SystemClock;

/// Builds an empty log and state machine on a new disk.
struct EmptyStorage;

impl StoreBuilder<TypeConfig, LogStore, StateMachine> for EmptyStorage {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<TypeConfig>> {
        let (worker, recovered) = LogWorkerHandle::on_disk(&SimDisk::new());
        let (views, _) = watch::channel(Arc::new(ControlView::default()));
        let events = Arc::new(EventLog::new(Arc::new(SystemClock)));
        let machine = StateMachine::open(worker.clone(), None, views, events).expect("no snapshot exists");
        Ok(((), LogStore::new(worker, recovered), machine))
    }
}

/// Storage whose log accepts `first` as its first entry. The log refuses gaps, so the entries before
/// `first` are purged.
async fn storage_from(first: u64) -> (LogStore, StateMachine) {
    let ((), mut log, machine) = EmptyStorage.build().await.unwrap();
    if first > 0 {
        log.purge(LogId::new_term_index(0, first - 1)).await.unwrap();
    }
    (log, machine)
}

/// Creates a test for each case. `from` is the index of the first entry that the case appends, if not 0.
macro_rules! conforms {
    ($($case:ident $(from $first:literal)?,)+) => {$(
        #[tokio::test(start_paused = true)]
        async fn $case() {
            let (log, machine) = storage_from(0 $(+ $first)?).await;
            Suite::<_, _, _, EmptyStorage, _>::$case(log, machine).await.unwrap();
        }
    )+};
}

conforms! {
    last_membership_in_log_initial,
    last_membership_in_log from 1,
    last_membership_in_log_multi_step from 1,
    get_membership_initial,
    get_membership_from_log_and_empty_sm from 1,
    get_membership_from_empty_log_and_sm,
    get_membership_from_log_le_sm_last_applied from 1,
    get_membership_from_log_gt_sm_last_applied_1 from 1,
    get_membership_from_log_gt_sm_last_applied_2 from 1,
    get_initial_state_without_init,
    get_initial_state_membership_from_empty_log_and_sm,
    get_initial_state_membership_from_sm_inlog_is_smaller from 1,
    get_initial_state_membership_from_log_insm_is_smaller,
    get_initial_state_with_state,
    get_initial_state_last_log_gt_sm,
    get_initial_state_last_log_lt_sm from 2,
    get_initial_state_inverted_log_order from 2,
    get_initial_state_conflict_at_same_index from 2,
    get_initial_state_log_ids,
    save_vote,
    get_log_entries,
    limited_get_log_entries,
    leader_bounded_stream,
    entries_stream,
    try_get_log_entry,
    log_reader_reads_new_entries,
    initial_logs,
    get_log_state,
    get_log_id,
    last_id_in_log,
    last_applied_state,
    purge_logs_upto_0,
    purge_logs_upto_5,
    purge_logs_upto_20,
    delete_logs_after_11,
    delete_logs_after_5,
    delete_logs_after_0,
    delete_logs_after_none,
    append_to_log,
    snapshot_meta,
    snapshot_meta_optional,
    apply_single,
    apply_multiple,
}

#[tokio::test(start_paused = true)]
async fn transfer_snapshot() {
    Suite::transfer_snapshot(&EmptyStorage).await.unwrap();
}
