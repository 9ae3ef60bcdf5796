//! Errors of a step in redb.

use crate::state_store::Damage;

/// Reason why a step in redb failed.
#[derive(Debug)]
pub(super) enum EngineError {
    Damaged(Damage),
    Engine(Box<::redb::Error>),
}

impl From<Damage> for EngineError {
    fn from(damage: Damage) -> Self {
        EngineError::Damaged(damage)
    }
}

impl<E: Into<::redb::Error>> From<E> for EngineError {
    fn from(error: E) -> Self {
        EngineError::Engine(Box::new(error.into()))
    }
}
