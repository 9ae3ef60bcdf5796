//! Exports and imports of jobs.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::{SystemTime, UNIX_EPOCH};

use clusterkit_api::queue::json::{QueueEnqueuedJobs, QueueJob, QueueNewJob, QueueNewJobs};
use clusterkit_api::queue::limits::{DELAY_MAX, GROUP_BYTES_MAX, KEY_BYTES_MAX};
use clusterkit_api::queue::{NewJob, check_jobs};
use clusterkit_api::text::to_base64;
use clusterkit_client::{Admin, Error};
use futures_util::future::BoxFuture;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{InvalidLine, Listing, Page};

/// A job in an export. Other fields are refused, so that a misspelled payload isn't dropped.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Line {
    id: String,
    state: String,
    at_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    headers: BTreeMap<String, String>,
    priority: u8,
    tries: u32,
    /// Ignored. Lines from the listing of a node have this field.
    #[serde(default, rename = "lost_leases", skip_serializing)]
    _lost_leases: u32,
    max_retries: u32,
    enqueued_at_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group: Option<String>,
}

impl From<QueueJob> for Line {
    fn from(job: QueueJob) -> Self {
        Self {
            id: job.id,
            state: job.state,
            at_ms: job.at_ms,
            reason: job.reason,
            payload: job.payload,
            payload_base64: job.payload_base64,
            headers: job.headers,
            priority: job.priority,
            tries: job.tries,
            _lost_leases: job.lost_leases,
            max_retries: job.max_retries,
            enqueued_at_ms: job.enqueued_at_ms,
            group: job.group,
        }
    }
}

impl Line {
    /// Parses a line, and checks everything that a node would refuse. An error from a node would concern a whole batch, and
    /// not name the line.
    pub fn parse(text: &[u8]) -> Result<Self, InvalidLine> {
        let line: Self = serde_json::from_slice(text)?;
        let invalid = |error: &dyn Display| InvalidLine::Field(error.to_string());
        if !matches!(&*line.state, "blocked" | "dead" | "delayed" | "leased" | "ready") {
            return Err(invalid(&"unknown `state`; use ready, blocked, leased, delayed or dead"));
        }
        let job = NewJob::try_from(line.clone().into_new_job(0, 0)).map_err(|error| invalid(&error))?;
        check_jobs(&[job]).map_err(|error| invalid(&error))?;
        Ok(line)
    }

    /// Converts a JSON payload that contains line breaks to base64, so that the job fits into one line.
    fn flat(mut self) -> Self {
        if let Some(payload) = self.payload.take_if(|payload| payload.get().contains(['\n', '\r'])) {
            self.payload_base64 = Some(to_base64(payload.get().as_bytes()));
        }
        self
    }

    /// Returns an idempotency key that identifies the job in any cluster. It includes the time, since another
    /// cluster can use the same id for another job.
    fn key(&self) -> String {
        let key = format!("import:{}:{}", self.id, self.enqueued_at_ms);
        key.chars().take(KEY_BYTES_MAX).collect()
    }

    /// Returns the job for another queue. Its idempotency key prevents duplicates.
    fn into_new_job(self, begun_ms: u64, now_ms: u64) -> QueueNewJob {
        // The delays of a group count from the start of the import. Otherwise a faster request would overtake a slower one.
        let now_ms = if self.group.is_some() { begun_ms } else { now_ms };
        // With a delay, a job that waits for its retry would go to the end of its group.
        let is_delayed = self.state == "delayed" && (self.group.is_none() || self.tries == 0);
        // This machine's clock may be behind that of the cluster.
        let delay_ms = self.at_ms.saturating_sub(now_ms).min(DELAY_MAX.as_millis() as u64);
        QueueNewJob {
            idempotency_key: Some(self.key()),
            payload: self.payload,
            payload_base64: self.payload_base64,
            headers: self.headers,
            priority: self.priority,
            delay_ms: if is_delayed { delay_ms } else { 0 },
            max_retries: Some(self.max_retries),
            // In an export, each byte that isn't UTF-8 has become a character of three bytes.
            group: self.group.map(|group| {
                if group.len() > GROUP_BYTES_MAX {
                    group.replace(char::REPLACEMENT_CHARACTER, "?")
                } else {
                    group
                }
            }),
        }
    }
}

/// Requests a page of jobs. Keeps only the dead jobs if `dead` is true, and only the others otherwise.
pub fn export<'a>(admin: &'a Admin, path: &'a str, dead: bool) -> BoxFuture<'a, Result<Page, Error>> {
    Box::pin(async move {
        let listing: Listing<QueueJob> = admin.get(path).await?;
        let jobs = listing.items.into_iter().filter(|job| (job.state == "dead") == dead);
        Ok(Page::new(jobs.map(|job| Line::from(job).flat()), listing.next_cursor))
    })
}

/// Enqueues jobs with one batch request. Returns for each job whether it is new. `begun` is the start of the import.
pub fn enqueue<'a>(
    admin: &'a Admin,
    path: &'a str,
    lines: Vec<Line>,
    begun: SystemTime,
) -> BoxFuture<'a, Result<Vec<bool>, Error>> {
    let [begun, now] = [begun, SystemTime::now()]
        .map(|time| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64);
    let jobs = QueueNewJobs { jobs: lines.into_iter().map(|line| line.into_new_job(begun, now)).collect() };
    Box::pin(async move {
        let enqueued: QueueEnqueuedJobs = admin.send(Method::POST, path, &jobs).await?;
        Ok(enqueued.jobs.iter().map(|job| !job.duplicate).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(payload: &str, state: &str) -> Line {
        let text = format!(
            r#"{{"id":"1-2-3-0","state":"{state}","at_ms":1500,"payload":{payload},"headers":{{"a":"b"}},
                "priority":3,"tries":1,"lost_leases":0,"max_retries":5,"enqueued_at_ms":7}}"#
        );
        serde_json::from_str(&text).expect("a job")
    }

    #[test]
    fn a_line_with_a_misspelled_field_or_an_invalid_value_is_refused() {
        let valid = serde_json::to_string(&line("1", "delayed")).expect("JSON");
        assert!(Line::parse(valid.as_bytes()).is_ok());
        for (from, to, part) in [
            ("payload", "paylod", "unknown field `paylod`"),
            ("delayed", "Delayed", "unknown `state`"),
            (r#""priority":3"#, r#""priority":10"#, "priority"),
            (r#""payload":1"#, r#""payload_base64":"?""#, "base64"),
        ] {
            let error = Line::parse(valid.replace(from, to).as_bytes()).expect_err(to).to_string();
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn a_job_is_one_line_even_if_its_payload_has_line_breaks() {
        let written = |payload| serde_json::to_string(&line(payload, "ready").flat()).expect("JSON");
        assert!(written("{\"n\": 1}").contains(r#""payload":{"n": 1}"#));
        let broken = written("{\n}");
        assert!(broken.contains(r#""payload_base64":"ewp9""#) && !broken.contains('\n'), "{broken}");
    }

    #[test]
    fn the_delays_of_a_group_do_not_depend_on_the_time_of_their_batch() {
        let grouped = || Line { group: Some("g".to_owned()), tries: 0, ..line("1", "delayed") };
        assert_eq!([1_000, 1_200].map(|now_ms| grouped().into_new_job(1_000, now_ms).delay_ms), [500, 500]);
    }

    #[test]
    fn a_binary_group_fits_after_its_export() {
        let group = Some(String::from_utf8_lossy(&[0xff; GROUP_BYTES_MAX]).into_owned());
        let job = Line { group, ..line("1", "ready") }.into_new_job(0, 0);
        assert_eq!(job.group, Some("?".repeat(GROUP_BYTES_MAX)));
    }

    #[test]
    fn a_clock_that_is_behind_does_not_make_a_delay_too_long() {
        let longest = DELAY_MAX.as_millis() as u64;
        assert_eq!(Line { at_ms: longest + 5, ..line("1", "delayed") }.into_new_job(0, 0).delay_ms, longest);
    }

    #[test]
    fn an_imported_job_is_unchanged_and_has_an_idempotency_key() {
        let written = |payload, state, now_ms| {
            serde_json::to_string(&line(payload, state).into_new_job(0, now_ms)).expect("JSON")
        };
        let rest = r#""max_retries":5,"idempotency_key":"import:1-2-3-0:7"}"#;
        let number = r#"{"payload":12345678901234567890123,"headers":{"a":"b"},"priority":3,"delay_ms":500,"#;
        assert_eq!(written("12345678901234567890123", "delayed", 1_000), format!("{number}{rest}"));
        let null = r#"{"headers":{"a":"b"},"priority":3,"delay_ms":0,"#;
        assert_eq!(written("null", "leased", 0), format!("{null}{rest}"), "a missing payload is null");
    }
}
