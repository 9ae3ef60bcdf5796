//! The entries and results of the actions that end in `Batch`.

use std::collections::BTreeSet;

use clusterkit_api::text::is_name;
use serde::Deserialize;
use serde_json::{Value, json};

use super::error::{ErrorKind, Result};

/// Maximum number of entries of a batch, and of messages that one call receives.
pub(super) const ENTRIES_MAX: usize = 10;
const ID_BYTES_MAX: usize = 80;

/// A result for each entry.
type Results<T> = Vec<Result<T>>;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Batch<T> {
    #[serde(default = "Vec::new")]
    entries: Vec<BatchEntry<T>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BatchEntry<T> {
    id: String,
    #[serde(flatten)]
    parameters: T,
}

/// The ids of the entries of a batch, in order.
pub(super) struct EntryIds(Vec<String>);

impl<T> Batch<T> {
    /// Checks the ids, and separates them from the parameters.
    pub(super) fn split(self) -> Result<(EntryIds, Vec<T>)> {
        let (ids, entries): (Vec<_>, Vec<_>) =
            self.entries.into_iter().map(|it| (it.id, it.parameters)).unzip();
        if ids.is_empty() {
            return Err(ErrorKind::EmptyBatchRequest.with("the batch has no entries; send at least one"));
        }
        if ids.len() > ENTRIES_MAX {
            let message = format!("too many entries ({}, limit {ENTRIES_MAX}); split the batch", ids.len());
            return Err(ErrorKind::TooManyEntriesInBatchRequest.with(message));
        }
        if !ids.iter().all(|id| is_name(id, ID_BYTES_MAX, b"-_")) {
            let message =
                format!("invalid entry id; use 1 to {ID_BYTES_MAX} ASCII letters, digits, `-` and `_`");
            return Err(ErrorKind::InvalidBatchEntryId.with(message));
        }
        if ids.iter().collect::<BTreeSet<_>>().len() < ids.len() {
            return Err(
                ErrorKind::BatchEntryIdsNotDistinct.with("two entries have the same id; give each its own")
            );
        }
        Ok((EntryIds(ids), entries))
    }
}

impl EntryIds {
    /// Returns the response of a batch, from a JSON object or an error for each entry. If all entries have failed
    /// for a temporary reason, the batch fails, because SDKs don't retry single entries.
    pub(super) fn respond(self, mut results: Results<Value>) -> Result<Value> {
        if results.iter().all(|result| result.as_ref().is_err_and(|error| !error.kind.is_sender_fault())) {
            return results.swap_remove(0);
        }
        let (mut successful, mut failed) = (Vec::new(), Vec::new());
        for (id, result) in self.0.into_iter().zip(results) {
            match result {
                Ok(mut fields) => {
                    fields["Id"] = id.into();
                    successful.push(fields);
                }
                Err(error) => failed.push(json!({
                    "Id": id,
                    "Code": format!("{:?}", error.kind),
                    "Message": error.message,
                    "SenderFault": error.kind.is_sender_fault(),
                })),
            }
        }
        Ok(json!({"Successful": successful, "Failed": failed}))
    }
}

/// Separates the valid entries. The function returns all results in order, given those of the valid entries.
pub(super) fn valid_only<T, R>(checked: Results<T>) -> (Vec<T>, impl FnOnce(Results<R>) -> Results<R>) {
    let errors: Vec<_> = checked.iter().map(|entry| entry.as_ref().err().cloned()).collect();
    let merge = move |results: Results<R>| {
        let mut results = results.into_iter();
        errors.into_iter().filter_map(|error| error.map(Err).or_else(|| results.next())).collect()
    };
    (checked.into_iter().flatten().collect(), merge)
}
