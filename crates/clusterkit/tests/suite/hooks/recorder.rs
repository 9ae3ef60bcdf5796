//! Handlers that record the calls of their hooks and respond according to rules.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use clusterkit::PartitionId;
use clusterkit::hooks::{
    Activate, ActivateCause, CatchUp, HookError, HookResult, PartitionHandler, Position, Prepare, Release,
    Seal, SealCause, Stage,
};
use tokio::sync::watch;

/// Response of a hook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    Agree,
    /// Waits until the rule changes.
    Hang,
    Refuse,
}

/// Calls of the hooks on all nodes, in order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Recorders {
    shared: Arc<Mutex<RecorderState>>,
}

#[derive(Debug, Default)]
struct RecorderState {
    calls: Vec<(u32, Call)>,
    answers: Vec<(u32, Stage)>,
    changed: watch::Sender<()>,
    rules: BTreeMap<(u32, Stage), watch::Sender<Rule>>,
    /// Positions that the nodes report during an election. With `None`, the response never comes.
    positions: BTreeMap<u32, Option<Position>>,
}

#[derive(Debug, Clone)]
enum Call {
    Prepare,
    CatchUp,
    Seal(SealCause),
    Activate(ActivateCause),
    Release,
}

impl Call {
    fn stage(&self) -> Stage {
        match self {
            Self::Prepare => Stage::Prepare,
            Self::CatchUp => Stage::CatchUp,
            Self::Seal(_) => Stage::Seal,
            Self::Activate(_) => Stage::Activate,
            Self::Release => Stage::Release,
        }
    }
}

impl Recorders {
    pub(crate) fn of(&self, number: u32) -> Recorder {
        Recorder { number, recorders: self.clone() }
    }

    /// Sets the response of a hook.
    pub(crate) fn rule(&self, number: u32, stage: Stage, rule: Rule) {
        self.rules(number, stage).send_replace(rule);
    }

    /// Sets the position that a node reports during an election. With `None`, the response never comes. A
    /// node only reports positions if one is set when it starts.
    pub(crate) fn position(&self, number: u32, position: Option<Position>) {
        self.book().positions.insert(number, position);
    }

    pub(crate) fn stages(&self, number: u32) -> Vec<Stage> {
        self.calls(number).iter().map(Call::stage).collect()
    }

    pub(crate) fn story(&self) -> Vec<(u32, Stage)> {
        self.book().calls.iter().map(|(number, call)| (*number, call.stage())).collect()
    }

    pub(crate) fn causes(&self, number: u32) -> Vec<ActivateCause> {
        let calls = self.calls(number).into_iter();
        calls.filter_map(|call| if let Call::Activate(cause) = call { Some(cause) } else { None }).collect()
    }

    pub(crate) fn seal_causes(&self, number: u32) -> Vec<SealCause> {
        let calls = self.calls(number).into_iter();
        calls.filter_map(|call| if let Call::Seal(cause) = call { Some(cause) } else { None }).collect()
    }

    /// Waits until the hook is called on any node, and returns the number of the node.
    pub(crate) async fn called(&self, stage: Stage) -> u32 {
        let place = |book: &RecorderState| {
            book.calls.iter().find(|(_, call)| call.stage() == stage).map(|(who, _)| *who)
        };
        self.until(|book| place(book).is_some()).await;
        place(&self.book()).expect("the call was recorded")
    }

    /// Waits until any hook is called on a node.
    pub(crate) async fn called_on(&self, number: u32) {
        self.until(|book| book.calls.iter().any(|(who, _)| *who == number)).await;
    }

    /// Waits until the hook has succeeded.
    pub(crate) async fn answered(&self, number: u32, stage: Stage) {
        self.until(|book| book.answers.contains(&(number, stage))).await;
    }

    async fn until(&self, wanted: impl Fn(&RecorderState) -> bool) {
        let mut changes = self.book().changed.subscribe();
        while !wanted(&self.book()) {
            changes.changed().await.expect("the recorder exists");
        }
    }

    pub(crate) fn forget(&self, number: u32) {
        let mut book = self.book();
        book.calls.retain(|(who, _)| *who != number);
        book.answers.retain(|(who, _)| *who != number);
    }

    fn calls(&self, number: u32) -> Vec<Call> {
        let book = self.book();
        book.calls.iter().filter(|(who, _)| *who == number).map(|(_, call)| call.clone()).collect()
    }

    fn note(&self, change: impl FnOnce(&mut RecorderState)) {
        let mut book = self.book();
        change(&mut book);
        book.changed.send_replace(());
    }

    fn rules(&self, number: u32, stage: Stage) -> watch::Sender<Rule> {
        self.book().rules.entry((number, stage)).or_insert_with(|| watch::Sender::new(Rule::Agree)).clone()
    }

    fn book(&self) -> MutexGuard<'_, RecorderState> {
        self.shared.lock().expect("the lock is not poisoned")
    }
}

/// Handler of one node.
#[derive(Debug, Clone)]
pub(crate) struct Recorder {
    number: u32,
    recorders: Recorders,
}

impl Recorder {
    async fn answer(&self, call: Call) -> HookResult {
        let mut rule = self.recorders.rules(self.number, call.stage()).subscribe();
        let stage = call.stage();
        self.recorders.note(|book| book.calls.push((self.number, call)));
        let decided = rule.wait_for(|rule| *rule != Rule::Hang).await;
        match decided.as_deref() {
            Ok(Rule::Agree) => {
                self.recorders.note(|book| book.answers.push((self.number, stage)));
                Ok(())
            }
            _ => Err(HookError::refuse("refused by the test")),
        }
    }
}

impl Recorder {
    /// Checks that the topology passed to a hook is at least as new as the record that it is called for.
    fn check_topology(&self, stage: &CatchUp) {
        let record =
            stage.context.topology().partition(stage.partition).expect("the topology contains the partition");
        assert!(record.version >= stage.version, "{record:?} for version {}", stage.version);
        let replica = record.replica(&stage.context.node().id).expect("this node holds a replica");
        assert_eq!(replica.uid, stage.uid);
        assert!(record.in_sync.contains(&stage.leader.id));
    }
}

impl PartitionHandler for Recorder {
    async fn prepare(&self, _: Prepare) -> HookResult {
        self.answer(Call::Prepare).await
    }

    async fn catch_up(&self, stage: CatchUp) -> HookResult {
        self.check_topology(&stage);
        self.answer(Call::CatchUp).await
    }

    async fn seal(&self, stage: Seal) -> HookResult {
        self.answer(Call::Seal(stage.cause)).await
    }

    async fn activate(&self, stage: Activate) -> HookResult {
        self.answer(Call::Activate(stage.cause)).await
    }

    fn reports_position(&self) -> bool {
        self.recorders.book().positions.contains_key(&self.number)
    }

    async fn position(&self, _: PartitionId) -> Option<Position> {
        let position = self.recorders.book().positions.get(&self.number).copied()?;
        match position {
            Some(position) => Some(position),
            None => std::future::pending().await,
        }
    }

    async fn release(&self, _: Release) -> HookResult {
        self.answer(Call::Release).await
    }
}
