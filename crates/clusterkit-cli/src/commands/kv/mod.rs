//! `clusterkit kv ...`: reads, writes, watches, exports and imports keys.

mod export;
mod import;
mod partial;
mod progress;
mod resume;
mod watch;

use std::io::{self, Write};

use axum::http::{HeaderMap, HeaderName, Method, Request, header};
use clusterkit_api::kv::json::{KvDeleted, KvPage, KvTtl, KvWritten};
use clusterkit_api::kv::limits::VALUE_BYTES_MAX;
use clusterkit_api::text::{Query, counted, from_base64, key_path, text_or_base64, to_base64};
use serde_json::{Value, json};

use super::table::{self, or_dash, row};
use super::{EMPTY, Target, argument_or_input, get_request, print, show};
use crate::cli::{Freshness, KeyText, Kv, KvPut, KvRemote, Output, RemoteCommand, is_visible, value_name};
use crate::config::Span;
use crate::failure::{Failure, Result};
use crate::terminal;

pub(crate) async fn run(RemoteCommand { command, to }: RemoteCommand<Kv>) -> Result {
    let to = &to;
    match command {
        Kv::Get { key, freshness } => get(&key, freshness, to).await,
        Kv::Put(options) => put(options, to).await,
        Kv::Del { key: Some(key), if_version, .. } => delete(&key, if_version, to).await,
        Kv::Del { key: None, prefix, all, .. } => {
            let query = Query::new().bytes("prefix", prefix.unwrap_or_default().as_bytes());
            let path = query.flag("all", all).after("/v1/kv");
            let deleted = Target::new(to)?.long_request(Method::DELETE, &path, EMPTY, "removing keys").await;
            let deleted = deleted.map_err(Failure::of_deletion)?;
            print(to.remote.output(), &deleted, |gone: &KvDeleted| {
                format!("{} removed", counted(gone.deleted, "key"))
            })
        }
        Kv::Scan { prefix, limit, cursor, values } => {
            let query = Query::new().bytes("prefix", prefix.as_bytes()).set("limit", limit);
            let path = query.option("cursor", cursor).flag("values", values).after("/v1/kv");
            show(to, Method::GET, &path, EMPTY, |page| rows(page, values)).await
        }
        Kv::Incr { key, by } => {
            let path = Query::new().set("by", by).after(&(key_path(key.as_bytes()) + "/incr"));
            show(to, Method::POST, &path, EMPTY, |written: &KvWritten| or_dash(written.number)).await
        }
        Kv::Getset { key, value } => {
            let path = key_path(key.as_bytes()) + "/getset";
            show(to, Method::POST, &path, value.into(), |written: &KvWritten| {
                written.old_value_base64.as_deref().map_or_else(|| "-".to_owned(), shown)
            })
            .await
        }
        Kv::Ttl { key } => {
            let path = key_path(key.as_bytes()) + "/ttl";
            show(to, Method::GET, &path, EMPTY, |ttl: &KvTtl| {
                ttl.ttl.as_deref().map_or_else(|| "the key does not expire".to_owned(), readable)
            })
            .await
        }
        Kv::Watch(options) => watch::watch(&options, to).await,
        Kv::Export(options) => export::export(&options, to).await,
        Kv::Import { file, offset } => import::import(&file, offset, to).await,
    }
}

fn if_match(version: Option<u64>) -> Option<(HeaderName, String)> {
    version.map(|version| (header::IF_MATCH, format!("\"{version}\"")))
}

async fn get(key: &KeyText, freshness: Freshness, to: &KvRemote) -> Result {
    let target = Target::new(to)?;
    let path = Query::new().set("read", value_name(&freshness.read)).after(&key_path(key.as_bytes()));
    let response = target.admin.request(get_request(&target.path(&path))).await?;
    if !response.headers().contains_key(header::ETAG) {
        return Err(Failure::NotAValue);
    }
    match to.remote.output() {
        Output::Json => terminal::print(&format!("{:#}", entry(key, response.headers(), response.body())))?,
        Output::Table => write_value(response.body())?,
    }
    Ok(())
}

fn entry(key: &KeyText, headers: &HeaderMap, value: &[u8]) -> Value {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    let version = text(header::ETAG.as_str()).and_then(|tag| tag.trim_matches('"').parse::<u64>().ok());
    let mut entry = json!({
        "version": version,
        "expires_at": text("ck-expires-at"),
        "value": std::str::from_utf8(value).ok(),
        "value_base64": to_base64(value),
    });
    match text_or_base64(key.as_bytes()) {
        (None, encoded) => entry["key_base64"] = encoded.into(),
        (text, _) => entry["key"] = text.into(),
    }
    entry
}

/// Writes a value to standard output. Only on a terminal, adds a missing final line break.
pub(super) fn write_value(value: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(value)?;
    if terminal::is_terminal() && !value.ends_with(b"\n") {
        out.write_all(b"\n")?;
    }
    out.flush()
}

async fn put(options: KvPut, to: &KvRemote) -> Result {
    let KvPut { key, value, ttl, keep_ttl, if_version, if_absent, ack } = options;
    let value = argument_or_input(value, VALUE_BYTES_MAX)?;
    if value.len() > VALUE_BYTES_MAX {
        return Err(Failure::ValueTooLarge);
    }
    let target = Target::new(to)?;
    let query = Query::new().option("ttl", ttl).flag("keep_ttl", keep_ttl).set("ack", value_name(&ack));
    let mut request = Request::put(target.path(&query.after(&key_path(key.as_bytes()))));
    let absent = if_absent.then(|| (header::IF_NONE_MATCH, "*".to_owned()));
    if let Some((name, condition)) = if_match(if_version).or(absent) {
        request = request.header(name, condition);
    }
    let request = request.header(header::CONTENT_TYPE, "application/octet-stream").body(value.into());
    let written = target.admin.json(request.expect("an escaped path is valid")).await?;
    print(to.remote.output(), &written, |written| put_sentence(&key, written))
}

fn put_sentence(key: &KeyText, written: &KvWritten) -> String {
    match (written.version, written.replaced) {
        (Some(version), Some(true)) => format!("{key} is replaced, at version {version}"),
        (Some(version), _) => format!("{key} is set, at version {version}"),
        (None, _) => format!("{key} is accepted, but not yet replicated"),
    }
}

async fn delete(key: &KeyText, if_version: Option<u64>, to: &KvRemote) -> Result {
    let target = Target::new(to)?;
    let mut request = Request::delete(target.path(&key_path(key.as_bytes())));
    if let Some((name, condition)) = if_match(if_version) {
        request = request.header(name, condition);
    }
    let written = target.admin.json(request.body(EMPTY).expect("an escaped path is valid")).await?;
    print(to.remote.output(), &written, |written: &KvWritten| {
        format!("{key} {}", if written.existed == Some(true) { "is removed" } else { "did not exist" })
    })
}

/// Units of time in milliseconds, largest first.
const UNITS: [(u128, &str); 5] =
    [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms")];

/// Formats a duration with its two largest units, as in `59m 41s`.
pub(super) fn readable(text: &str) -> String {
    let Ok(Span(span)) = text.parse() else { return text.to_owned() };
    let mut left = span.as_millis();
    let parts = UNITS.map(|(unit, name)| {
        let count = left / unit;
        left %= unit;
        (count, name)
    });
    let parts = parts.iter().skip_while(|(count, _)| *count == 0).take(2).filter(|(count, _)| *count > 0);
    let shown: Vec<_> = parts.map(|(count, name)| format!("{count}{name}")).collect();
    if shown.is_empty() { "0s".to_owned() } else { shown.join(" ") }
}

/// Converts a key from a response, which is either text or base64.
fn name(key: Option<&str>, key_base64: Option<&str>) -> KeyText {
    match (key, key_base64) {
        (Some(key), _) => KeyText::new(key),
        (None, encoded) => KeyText::new(encoded.and_then(from_base64).unwrap_or_default()),
    }
}

/// Formats a value for display: as text if a terminal can print it and it doesn't look like base64, otherwise in base64.
pub(super) fn shown(value_base64: &str) -> String {
    let bytes = from_base64(value_base64).unwrap_or_default();
    match std::str::from_utf8(&bytes) {
        Ok(text) if is_visible(text) && !text.starts_with("base64:") => text.to_owned(),
        _ => format!("base64:{value_base64}"),
    }
}

fn rows(page: &KvPage, has_values: bool) -> String {
    let rows = page.items.iter().map(|entry| {
        let key = name(entry.key.as_deref(), entry.key_base64.as_deref());
        let expires = or_dash(entry.expires_at.as_deref());
        let value = entry.value_base64.as_deref().map_or_default(shown);
        row([&key, &entry.version, &entry.value_bytes, &expires, &value])
    });
    let value_head = if has_values { "VALUE" } else { "" };
    let head = ["KEY", "VERSION", "BYTES", "EXPIRES", value_head];
    table::columns(head, rows) + &table::more(page.next_cursor.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_of_a_put_is_one_sentence() {
        let put =
            |json: &str| put_sentence(&KeyText::new("k"), &serde_json::from_str(json).expect("a response"));
        assert_eq!(put(r#"{"version":7,"replaced":false}"#), "k is set, at version 7");
        assert_eq!(put(r#"{"version":8,"replaced":true}"#), "k is replaced, at version 8");
        assert_eq!(put("{}"), "k is accepted, but not yet replicated");
    }

    #[test]
    fn durations_are_shown_with_two_units() {
        let check = |text: &str, expect: &str| assert_eq!(readable(text), expect);
        check("3599123ms", "59m 59s");
        check("3600s", "1h");
        check("3605s", "1h");
        check("1000000s", "11d 13h");
        check("29500ms", "29s 500ms");
        check("0s", "0s");
        check("soon", "soon");
    }

    #[test]
    fn a_page_is_printed_as_a_table() {
        let page = r#"{"items": [
            {"key": "a", "version": 3, "value_bytes": 2, "value_base64": "aGk="},
            {"key_base64": "/w==", "version": 4, "value_bytes": 1, "expires_at": "2026-01-01T00:00:00.000Z", "value_base64": "AA=="}
        ], "next_cursor": "AAAA"}"#;
        let expect = "\
KEY          VERSION  BYTES  EXPIRES                   VALUE
a            3        2      -                         hi
base64:/w==  4        1      2026-01-01T00:00:00.000Z  base64:AA==

there may be more; continue with --cursor AAAA
";
        let page = serde_json::from_str(page).expect("a page");
        assert_eq!(rows(&page, true), expect);
        let head = "KEY          VERSION  BYTES  EXPIRES\n";
        assert!(rows(&page, false).starts_with(head), "{}", rows(&page, false));
    }

    #[test]
    fn text_cannot_be_mistaken_for_a_binary_value() {
        assert_eq!(shown("YmFzZTY0Oi93QT0="), "base64:YmFzZTY0Oi93QT0=");
    }

    #[test]
    fn an_entry_has_the_properties_from_its_headers() {
        let mut headers = HeaderMap::new();
        headers.insert(header::ETAG, "\"12\"".parse().expect("a tag"));
        let entry = |key: &[u8]| entry(&KeyText::new(key), &headers, b"hi");
        let expect = |name: &str, key: &str| json!({name: key, "version": 12, "expires_at": null, "value": "hi", "value_base64": "aGk="});
        assert_eq!(entry(b"k"), expect("key", "k"));
        assert_eq!(entry(b"\xff"), expect("key_base64", "/w=="));
    }
}
