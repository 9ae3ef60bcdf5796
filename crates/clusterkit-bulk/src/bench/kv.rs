//! The load of the key benchmark: writes and reads.

use std::sync::Arc;

use clusterkit_client::{Error, Kv};
use futures_util::future::BoxFuture;

use super::keys::{KeyOptions, Keys, mixed};
use super::{Part, Report, load};

/// The kinds of requests.
pub const KINDS: [&str; 2] = ["write", "read"];

/// The state that all clients share.
#[derive(Debug)]
pub struct Load {
    /// The store that receives the requests.
    pub kv: Kv,
    keys: Keys,
    is_confirmed: bool,
}

impl Load {
    /// Creates a load with new keys. Unless `is_confirmed`, single writes wait only for the leader.
    #[must_use]
    pub fn new(kv: Kv, keys: KeyOptions, is_confirmed: bool) -> Self {
        Self { kv, keys: Keys::new(keys), is_confirmed }
    }

    /// Returns the prefix of all keys of this load. No other keys have it.
    #[must_use]
    pub fn prefix(&self) -> String {
        self.keys.prefix()
    }

    /// Writes all keys, so that reads find them.
    pub fn put_keys(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.keys.put(&self.kv))
    }

    /// Sends requests with a share of reads from 0 to 1. Returns a report for each of the [`KINDS`].
    pub fn run(self: &Arc<Self>, read_share: f64, part: Part) -> BoxFuture<'_, Vec<Report>> {
        let kind = move |number| usize::from(is_read(read_share, number));
        Box::pin(load::run(self, part, &KINDS, kind, move |load, number| async move {
            Some(match is_read(read_share, number) {
                true => read(&load, number).await,
                false => write(&load, number).await,
            })
        }))
    }
}

/// Returns whether the request with this number reads. A share of 0 never does, a share of 1 always does.
fn is_read(read_share: f64, number: u64) -> bool {
    // The number is inverted, so that this choice is independent of the choice of the key.
    let random = mixed(!number) as f64 / u64::MAX as f64;
    random < read_share || read_share >= 1.0
}

async fn read(Load { kv, keys, .. }: &Load, number: u64) -> Result<u32, Error> {
    let mut names = keys.names(keys.group(number));
    let entries = match keys.batch {
        1 => vec![kv.get(names.next().expect("a group has at least one key")).await],
        _ => kv.get_many(names).await,
    };
    let entries = entries.into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(if entries.iter().all(Option::is_some) { keys.batch } else { 0 })
}

async fn write(Load { kv, keys, is_confirmed }: &Load, number: u64) -> Result<u32, Error> {
    let pairs = keys.pairs(keys.group(number), number);
    if keys.batch > 1 {
        kv.put_many(pairs).await.into_iter().try_for_each(|put| put.map(drop))?;
        return Ok(keys.batch);
    }
    for (key, value) in pairs {
        match is_confirmed {
            true => drop(kv.put(key, value).await?),
            false => kv.put_unconfirmed(key, value, None).await?,
        }
    }
    Ok(1)
}
