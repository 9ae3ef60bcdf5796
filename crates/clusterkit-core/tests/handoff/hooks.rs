//! Simulated hooks of the user: their duration, their outcome, and their effect on the storage.

use std::time::Duration;

use clusterkit_core::handoff::{HookCall, Outcome, Stage, Token};
use clusterkit_core::time::Instant;

use crate::node::ProcessEvent;
use crate::planted::Mistake;
use crate::world::{World, index};

/// Interval at which a copy checks whether its source is ready.
const POLL: Duration = Duration::from_millis(40);

/// Behaviour of a hook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HookBehaviour {
    Defers,
    /// The hook never ends, not even when it is aborted.
    Endless,
    Ends,
    /// The hook ends only when it is aborted.
    HangsUntilAborted,
    HangsUntilCancelled,
    Refuses,
}

/// Running hook.
pub(crate) struct Hook {
    pub(crate) call: HookCall,
    pub(crate) place: Place,
    pub(crate) manner: HookBehaviour,
    pub(crate) aborted: bool,
    /// Boot number of the leader's process that the copy reads from. `None` before the copy begins.
    copies_from: Option<u64>,
    /// True if the hook was reported as aborted but still runs: a deliberate bug.
    forsaken: bool,
}

/// Limit that a running hook counts towards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// Limit for replicas that are copied or released at the same time.
    Copy,
    /// Limit for hooks that writes wait for. The hook counts until it is late.
    NeededUntil(Instant),
    None,
}

impl Place {
    pub(crate) fn is_taken(self, now: Instant) -> bool {
        match self {
            Self::Copy => true,
            Self::NeededUntil(late_at) => late_at > now,
            Self::None => false,
        }
    }
}

pub(crate) enum HookEvent {
    Copied,
    Ends(Outcome),
    Progresses,
    Ready,
}

impl World {
    pub(crate) fn hook_begins(&mut self, node: usize, token: Token, call: &HookCall) {
        self.check_run(node, call);
        let manner = self.manner(node, call.stage());
        self.trace(|| format!("n{node}    hook #{token:?} {manner:?}"));
        let hook = Hook {
            place: self.place(node, call),
            call: call.clone(),
            manner,
            aborted: false,
            copies_from: None,
            forsaken: false,
        };
        self.process_mut(node).hooks.insert(token, hook);
        if self.answers_by_mistake(node, token, call) {
            return;
        }
        let delay = self.hook_latency(call.stage());
        match manner {
            HookBehaviour::Ends => self.tell_hook(delay, node, token, HookEvent::Ready),
            HookBehaviour::Defers => {
                let pause = self.random.millis(0, 2_000);
                self.tell_hook(delay, node, token, HookEvent::Ends(Outcome::Deferred(pause)));
            }
            HookBehaviour::Refuses => {
                let refused = Outcome::Refused("simulated".to_string());
                self.tell_hook(delay, node, token, HookEvent::Ends(refused));
            }
            HookBehaviour::Endless
            | HookBehaviour::HangsUntilAborted
            | HookBehaviour::HangsUntilCancelled => {}
        }
        if call.stage() == Stage::CatchUp && !self.quiet && self.random.percent(30) {
            self.tell_hook(Duration::from_secs(1), node, token, HookEvent::Progresses);
        }
    }

    fn answers_by_mistake(&mut self, node: usize, token: Token, call: &HookCall) -> bool {
        let place = match call {
            HookCall::CatchUp { partition, uid, .. } => Some((*partition, *uid)),
            _ => None,
        };
        let repeated = place.is_some_and(|place| self.process_mut(node).copied.contains(&place));
        let mistaken = (self.makes(Mistake::CopiedOnce) && repeated)
            || (self.makes(Mistake::SealedAtOnce) && call.stage() == Stage::Seal);
        if mistaken {
            self.process_mut(node).hooks.remove(&token);
            self.answer(node, token, Outcome::Done);
        }
        mistaken
    }

    fn manner(&mut self, node: usize, stage: Stage) -> HookBehaviour {
        if let Some((_, _, manner)) = self.settings.manner.filter(|(n, s, _)| (*n, *s) == (node, stage)) {
            return manner;
        }
        if self.quiet || !self.random.percent(self.settings.mischief.hooks) {
            return HookBehaviour::Ends;
        }
        match self.random.below(19) {
            0..=5 => HookBehaviour::Defers,
            6..=11 => HookBehaviour::Refuses,
            12..=14 => HookBehaviour::HangsUntilCancelled,
            15..=17 => HookBehaviour::HangsUntilAborted,
            _ => HookBehaviour::Endless,
        }
    }

    fn hook_latency(&mut self, stage: Stage) -> Duration {
        if !self.quiet && self.random.percent(5) {
            return self.random.millis(500, 6_000);
        }
        match stage {
            Stage::CatchUp if !self.quiet => self.random.millis(5, 800),
            _ if !self.quiet => self.random.millis(1, 120),
            _ => self.random.millis(10, 40),
        }
    }

    pub(crate) fn tell_hook(&mut self, delay: Duration, node: usize, token: Token, event: HookEvent) {
        self.tell_process(delay, node, ProcessEvent::Hook(token, event));
    }

    pub(crate) fn hook_step(&mut self, node: usize, token: Token, event: HookEvent) {
        let Some(hook) = self.process_mut(node).hooks.get(&token) else { return };
        match event {
            HookEvent::Copied => self.copied(node, token),
            HookEvent::Ends(outcome) => self.hook_ends(node, token, outcome),
            HookEvent::Progresses => {
                self.progress(node, token);
                self.tell_hook(Duration::from_secs(1), node, token, HookEvent::Progresses);
            }
            HookEvent::Ready if hook.call.stage() == Stage::CatchUp => self.begin_copy(node, token),
            HookEvent::Ready => self.hook_ends(node, token, Outcome::Done),
        }
    }

    /// Cancels a hook. A hook that reacts to this ends soon, done or not.
    pub(crate) fn hook_cancelled(&mut self, node: usize, token: Token) {
        let Some(hook) = self.process_mut(node).hooks.get(&token) else { return };
        let (manner, stage) = (hook.manner, hook.call.stage());
        let listens = match manner {
            HookBehaviour::HangsUntilCancelled | HookBehaviour::Defers | HookBehaviour::Refuses => true,
            HookBehaviour::Ends => self.random.percent(50),
            HookBehaviour::Endless | HookBehaviour::HangsUntilAborted => false,
        };
        if !listens {
            return;
        }
        let outcome = match self.random.below(3) {
            0 if stage != Stage::CatchUp => Outcome::Done,
            1 => Outcome::Refused("cancelled".to_string()),
            _ => Outcome::Deferred(Duration::ZERO),
        };
        let delay = self.random.millis(1, 60);
        self.tell_hook(delay, node, token, HookEvent::Ends(outcome));
    }

    pub(crate) fn hook_aborted(&mut self, node: usize, token: Token) {
        if self.makes(Mistake::AbortedAtOnce) {
            if let Some(hook) = self.process_mut(node).hooks.get_mut(&token) {
                hook.forsaken = true;
            }
            return self.answer(node, token, Outcome::Aborted);
        }
        let Some(hook) = self.process_mut(node).hooks.get_mut(&token) else { return };
        hook.aborted = true;
        if hook.manner != HookBehaviour::Endless {
            let delay = self.random.millis(1, 40);
            self.tell_hook(delay, node, token, HookEvent::Ends(Outcome::Aborted));
        }
    }

    /// Lets hanging hooks end, because the faults are over.
    pub(crate) fn release_hooks(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let mut hanging = Vec::new();
        for (token, hook) in &mut process.hooks {
            let hangs =
                !matches!(hook.manner, HookBehaviour::Ends | HookBehaviour::Defers | HookBehaviour::Refuses);
            hook.manner = HookBehaviour::Ends;
            if hangs {
                hanging.push((*token, hook.aborted));
            }
        }
        for (token, aborted) in hanging {
            let event = if aborted { HookEvent::Ends(Outcome::Aborted) } else { HookEvent::Ready };
            let delay = self.random.millis(10, 500);
            self.tell_hook(delay, node, token, event);
        }
    }

    fn hook_ends(&mut self, node: usize, token: Token, outcome: Outcome) {
        let Some(hook) = self.process_mut(node).hooks.remove(&token) else { return };
        let (done, stage) = (outcome == Outcome::Done, hook.call.stage());
        self.trace(|| format!("n{node}    hook #{token:?} ends: {outcome:?}"));
        // An aborted hook may have completed its work nevertheless.
        let works = outcome == Outcome::Aborted && stage != Stage::CatchUp && self.random.percent(50);
        if done || works {
            self.take_effect(node, &hook.call);
        }
        if done && !hook.forsaken {
            self.note_done(node, &hook.call);
        }
        self.answer(node, token, outcome);
    }
}

// Copies.
impl World {
    /// Begins a copy once its source also sends new writes to this node, and once no earlier write is
    /// pending there.
    fn begin_copy(&mut self, node: usize, token: Token) {
        let hook = &self.process_mut(node).hooks[&token];
        let HookCall::CatchUp { partition, epoch, leader, version, .. } = hook.call.clone() else { return };
        let source = index(&leader);
        if !self.reach(node, source) || !self.serves_copies(source, partition, epoch, version) {
            return self.tell_hook(POLL, node, token, HookEvent::Ready);
        }
        let from = self.nodes[source].process.as_ref().map(|process| process.boot);
        let hook = self.process_mut(node).hooks.get_mut(&token).expect("the hook exists");
        hook.copies_from = from;
        let delay = if self.quiet { self.random.millis(5, 60) } else { self.random.millis(1, 600) };
        self.tell_hook(delay, node, token, HookEvent::Copied);
    }

    /// Completes a copy: the node gets all data that its source has now.
    fn copied(&mut self, node: usize, token: Token) {
        let hook = &self.process_mut(node).hooks[&token];
        let HookCall::CatchUp { partition, uid, epoch, leader, lapses, .. } = hook.call.clone() else {
            return;
        };
        let from = hook.copies_from;
        let source = index(&leader);
        let boot = self.nodes[source].process.as_ref().map(|process| process.boot);
        if boot != from {
            return self.tell_hook(POLL, node, token, HookEvent::Ready);
        }
        if !self.is_awake(source) || !self.reach(node, source) {
            return self.tell_hook(POLL, node, token, HookEvent::Copied);
        }
        if !self.attach(source, node, partition, epoch, (uid, lapses)) {
            return self.tell_hook(POLL, node, token, HookEvent::Ready);
        }
        let copy = self.nodes[source].disk.places.get(&partition).map(|place| place.writes.clone());
        let Some(place) = self.nodes[node].disk.places.get_mut(&partition) else { return };
        if place.uid == uid {
            // Keep the writes that this leader sent here directly, because they may not be stored on the
            // leader yet.
            place.writes.retain(|_, under| *under == epoch);
            place.writes.extend(copy.unwrap_or_default());
        }
        self.process_mut(node).copied.insert((partition, uid));
        self.hook_ends(node, token, Outcome::Done);
    }
}
