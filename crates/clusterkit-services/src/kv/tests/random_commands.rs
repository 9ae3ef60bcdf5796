//! Random commands, compared with a reference model and with other batch sizes.

use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use clusterkit_random::Random;

use super::lab::Lab;
use super::model::{ReferenceModel, Watcher};
use crate::kv::{
    Change, Condition, Deadline, Expiry, KvCommand, KvQuery, KvQueryResult, KvResponse, KvStats, Scan,
    Version, Write,
};
use clusterkit_api::{Namespace, ServiceRequest, ServiceResponse};

const SEEDS: u64 = 60;
const COMMANDS: usize = 250;
const KEYS: [&str; 8] = ["a", "b", "ba", "bb", "b\u{ff}", "c", "ca", "cab"];
const NAMESPACES: [&str; 3] = ["default", "a", "zz"];

/// Generates random commands.
struct Generator(Random);

impl Generator {
    fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound)
    }

    fn one_of<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.0.index(of.len())]
    }

    fn deadline(&mut self, now: u64) -> Deadline {
        match self.below(3) {
            0 => Deadline::At(LogTime(now.saturating_sub(2) + self.below(10))),
            _ => Deadline::After(Duration::from_millis(1 + self.below(20))),
        }
    }

    fn value(&mut self) -> Bytes {
        if self.below(3) == 0 { Bytes::from_static(b"text") } else { self.below(100).to_string().into() }
    }

    fn change(&mut self, now: u64) -> Change {
        let by = i64::try_from(self.below(20)).expect("small") - 10;
        match self.below(13) {
            0 => Change::Append(self.value()),
            1 => Change::Check,
            2 => Change::Decrement { by },
            3 | 4 => Change::Delete,
            5 => Change::Expire(self.deadline(now)),
            6 => Change::Increment { by: if self.below(9) == 0 { i64::MAX } else { by } },
            7 => Change::Persist,
            8 => Change::Put { value: self.value(), expiry: Expiry::Keep },
            9 => Change::Put { value: self.value(), expiry: Expiry::Never },
            10 => Change::GetSet { value: self.value(), expiry: Expiry::Never },
            _ => Change::Put { value: self.value(), expiry: Expiry::Set(self.deadline(now)) },
        }
    }

    fn write(&mut self, (offset, now): (u64, u64)) -> Write {
        let condition = match self.below(12) {
            0 => Condition::MustExist,
            1 => Condition::MustNotExist,
            2 => Condition::VersionIs(Version(offset.saturating_sub(self.below(4)))),
            _ => Condition::Any,
        };
        Write { key: self.one_of(&KEYS).into(), condition, change: self.change(now) }
    }

    fn command(&mut self, at: (u64, u64)) -> KvCommand {
        let entries_max = u32::try_from(self.below(4)).expect("small");
        match self.below(10) {
            0 => KvCommand::DeletePrefix { prefix: self.one_of(&["", "b", "ca", "d"]).into(), entries_max },
            1 => KvCommand::Sweep { entries_max },
            2..5 => KvCommand::Batch((0..self.below(5)).map(|_| self.write(at)).collect()),
            _ => KvCommand::Write(self.write(at)),
        }
    }

    fn story(seed: u64) -> Vec<(Namespace, u64, KvCommand)> {
        let (mut random, mut now) = (Self(Random::new(seed)), 0);
        let command = |offset| {
            now += random.below(4);
            let namespace = Namespace::new(random.one_of(&NAMESPACES)).expect("a name");
            (namespace, now, random.command((offset, now)))
        };
        (0..COMMANDS as u64).map(command).collect()
    }
}

fn compare(lab: &Lab, model: &ReferenceModel) {
    for name in NAMESPACES {
        let namespace = Namespace::new(name).expect("a name");
        let own = || model.entries.iter().filter(|((space, _), _)| space == name);
        let live = own().filter(|(_, held)| held.2.is_none_or(|at| at > lab.now));
        let KvQueryResult::Page { entries, cursor: None } =
            lab.ask_in(&namespace, &KvQuery::Scan(Scan::new("")))
        else {
            panic!("a page")
        };
        let found = entries.into_iter().map(|entry| {
            let description = entry.description;
            let at = description.expires_at.map(|at| at.0);
            (entry.key, (entry.value.expect("asked for"), description.version.0, at))
        });
        let expect: Vec<_> = live.map(|((_, key), held)| (key.clone(), held.clone())).collect();
        assert_eq!(found.collect::<Vec<_>>(), expect);
        let value_bytes = own().map(|(_, held)| held.0.len() as u64).sum();
        let stats = KvStats { keys: own().count() as u64, value_bytes };
        assert_eq!(lab.ask_in(&namespace, &KvQuery::Stats), KvQueryResult::Stats(stats));
    }
    let at = model.entries.values().filter_map(|held| held.2).min().map(LogTime);
    assert_eq!(lab.ask(&KvQuery::ExpiryDue), KvQueryResult::ExpiryDue(at));
}

#[test]
fn random_commands_match_the_reference_model() {
    for seed in 0..SEEDS {
        let (mut lab, mut model, mut watcher) =
            (Lab::default(), ReferenceModel::default(), Watcher::default());
        for (offset, (namespace, now, command)) in (0..).zip(Generator::story(seed)) {
            let answer = lab.batch(&[(now, command.encode(&namespace))]).remove(0);
            let expect = model.apply(&namespace, &command, offset, now);
            assert_eq!(KvResponse::decode(&answer), Ok(expect), "seed {seed}, offset {offset}: {command:?}");
            lab.events.drain(..).for_each(|(namespace, event)| watcher.see(&namespace, &event));
            assert_eq!(watcher.entries, model.entries, "seed {seed}, offset {offset}: {command:?}");
            compare(&lab, &model);
        }
    }
}

#[test]
fn the_batch_size_does_not_affect_state_responses_or_events() {
    for seed in 0..SEEDS {
        let story: Vec<_> = Generator::story(seed)
            .into_iter()
            .map(|(namespace, now, command)| (now, command.encode(&namespace)))
            .collect();
        let run = |size: usize| {
            let mut lab = Lab::default();
            let answers: Vec<_> = story.chunks(size).flat_map(|batch| lab.batch(batch)).collect();
            (lab.digest(), answers, lab.events)
        };
        let expect = run(1);
        for size in [2, 7, 64, COMMANDS] {
            assert_eq!(run(size), expect, "seed {seed}, batches of {size}");
        }
    }
}
