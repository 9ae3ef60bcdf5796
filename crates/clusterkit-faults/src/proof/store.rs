//! A small store in memory with the HTTP routes that the clients use. It makes mistakes on purpose, to show
//! that the test suite detects them.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

/// First character of the ledger's keys that are written once.
const LEDGER: char = 'p';

/// A mistake of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    /// A conditional write is executed although its condition is false.
    BlindSwap,
    /// A write is executed twice, the second time after other writes.
    DuplicateWrite,
    /// A repeated increment takes effect again.
    ForgottenSession,
    /// An increment is acknowledged, but not executed.
    LostIncrement,
    /// A write is acknowledged, but not executed.
    LostWrite,
    None,
    /// A write is refused, but executed.
    RefusedWrite,
    /// A direct read returns the previous value, like a leader that has been deposed.
    StaleLeader,
    /// A read returns the previous value.
    StaleRead,
    /// A write stores a wrong value.
    WrongValue,
}

impl Mistake {
    pub(super) const ALL: [Self; 10] = [
        Self::None,
        Self::StaleRead,
        Self::StaleLeader,
        Self::LostIncrement,
        Self::LostWrite,
        Self::DuplicateWrite,
        Self::RefusedWrite,
        Self::BlindSwap,
        Self::ForgottenSession,
        Self::WrongValue,
    ];

    /// Returns how many requests that allow the mistake there are for each time it is made.
    fn rarity(self) -> u64 {
        match self {
            // There are few conditions that are false.
            Self::BlindSwap => 5,
            Self::ForgottenSession | Self::LostIncrement | Self::StaleLeader | Self::StaleRead => 20,
            Self::DuplicateWrite | Self::LostWrite | Self::None | Self::RefusedWrite | Self::WrongValue => 50,
        }
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::BlindSwap => "conditional writes that ignore their condition",
            Self::DuplicateWrite => "writes that are executed twice",
            Self::ForgottenSession => "repeated increments that take effect again",
            Self::LostIncrement => "increments that are acknowledged and lost",
            Self::LostWrite => "writes that are acknowledged and lost",
            Self::None => "no mistakes",
            Self::RefusedWrite => "writes that are refused and executed",
            Self::StaleLeader => "stale direct reads",
            Self::StaleRead => "stale reads",
            Self::WrongValue => "writes that store a wrong value",
        })
    }
}

/// A store in memory that makes mistakes.
pub(crate) struct Store {
    addr: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    mistake: Mistake,
    /// True if the store makes no more mistakes.
    behaves: AtomicBool,
    chances: AtomicU64,
    planted: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    entries: BTreeMap<String, Entry>,
    version: u64,
    /// Responses to increments, by session and request number.
    answered: BTreeMap<String, i64>,
    sessions: u64,
}

#[derive(Clone)]
struct Entry {
    value: String,
    version: u64,
    before: Option<String>,
}

struct Asked {
    method: String,
    path: String,
    query: String,
    headers: BTreeMap<String, String>,
    body: String,
}

/// Status, version and body of a response.
type RawResponse = (u16, Option<u64>, String);

impl Store {
    pub(crate) fn start(mistake: Mistake) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let (behaves, chances, planted) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0));
        let shared = Arc::new(Shared { mistake, behaves, chances, planted, state: Mutex::default() });
        let (addr, server) = (listener.local_addr()?, shared.clone());
        // The thread ends with the process.
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let shared = server.clone();
                thread::spawn(move || serve(&shared, stream));
            }
        });
        Ok(Self { addr, shared })
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Stops making mistakes.
    pub(super) fn behave(&self) {
        self.shared.behaves.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_correct(&self) -> bool {
        self.shared.mistake == Mistake::None
    }

    /// Returns the number of mistakes made.
    pub(super) fn planted(&self) -> u64 {
        self.shared.planted.load(Ordering::Relaxed)
    }
}

/// Serves a client until the connection is closed.
fn serve(shared: &Shared, mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut reader = BufReader::new(stream.try_clone()?);
    while let Some(asked) = read(&mut reader)? {
        let (status, version, body) = shared.answer(&asked);
        let tag = version.map_or_default(|version| format!("etag: \"{version}\"\r\n"));
        let head = format!("HTTP/1.1 {status} Status\r\n{tag}content-length: {}\r\n\r\n", body.len());
        stream.write_all((head + &body).as_bytes())?;
    }
    Ok(())
}

fn read(reader: &mut impl BufRead) -> io::Result<Option<Asked>> {
    let mut line = String::new();
    if reader.read_line(&mut line)? == 0 {
        return Ok(None);
    }
    let mut words = line.split_whitespace().map(str::to_owned);
    let (method, target) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    let (path, query, mut headers) = (path.to_owned(), query.to_owned(), BTreeMap::new());
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        let Some((name, value)) = line.trim_end().split_once(": ") else { break };
        headers.insert(name.to_owned(), value.to_owned());
    }
    let length = headers.get("content-length").and_then(|length| length.parse().ok()).unwrap_or(0);
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    let body = String::from_utf8_lossy(&body).into_owned();
    Ok(Some(Asked { method, path, query, headers, body }))
}

fn problem(status: u16, code: &str) -> RawResponse {
    (status, None, json!({ "code": code }).to_string())
}

impl Shared {
    /// Returns true if the mistake is to be made in the current request, which allows it.
    fn errs(&self, mistake: Mistake) -> bool {
        let is_selected = mistake == self.mistake && !self.behaves.load(Ordering::Relaxed);
        let rarity = mistake.rarity();
        let errs = is_selected && self.chances.fetch_add(1, Ordering::Relaxed) % rarity == rarity - 1;
        self.planted.fetch_add(u64::from(errs), Ordering::Relaxed);
        errs
    }

    fn answer(&self, asked: &Asked) -> RawResponse {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let rest = asked.path.strip_prefix("/v1/kv").unwrap_or_default().trim_start_matches('/');
        match (asked.method.as_str(), rest) {
            ("POST", "batch") => self.batch(&mut state, &asked.body),
            ("POST", "sessions") => {
                state.sessions += 1;
                (200, None, json!({ "session": format!("{}.0", state.sessions) }).to_string())
            }
            ("GET", "") => page(&state, &asked.query),
            ("POST", rest) => self.increment(&mut state, rest.trim_end_matches("/incr"), asked),
            ("GET", key) => self.get(&state, key, asked.headers.contains_key("ck-route")),
            (_, key) => self.change(&mut state, key, asked),
        }
    }

    fn get(&self, state: &State, key: &str, is_direct: bool) -> RawResponse {
        let Some(entry) = state.entries.get(key) else { return problem(404, "not_found_key") };
        let is_stale =
            |_: &String| self.errs(Mistake::StaleRead) || is_direct && self.errs(Mistake::StaleLeader);
        let old = entry.before.clone().filter(is_stale);
        (200, Some(entry.version), old.unwrap_or_else(|| entry.value.clone()))
    }

    /// Executes a put or a delete, if its condition is true.
    fn change(&self, state: &mut State, key: &str, asked: &Asked) -> RawResponse {
        let version = state.entries.get(key).map(|entry| format!("\"{}\"", entry.version));
        let holds = match (asked.headers.get("if-match"), asked.headers.get("if-none-match")) {
            (Some(tag), _) => version.as_ref() == Some(tag),
            (None, Some(_)) => version.is_none(),
            (None, None) => true,
        };
        if !holds && !self.errs(Mistake::BlindSwap) {
            return problem(412, "version_mismatch");
        }
        if asked.method == "DELETE" {
            state.entries.remove(key);
            return (200, None, json!({ "existed": version.is_some() }).to_string());
        }
        self.put(state, key, &asked.body).map_or_else(
            || problem(503, "unavailable"),
            |version| (200, Some(version), json!({ "version": version }).to_string()),
        )
    }

    /// Returns the version, or `None` if the write is refused. Mistakes are only made with keys of the
    /// ledger, which must detect each of them.
    fn put(&self, state: &mut State, key: &str, value: &str) -> Option<u64> {
        let errs = |mistake| key.starts_with(LEDGER) && self.errs(mistake);
        if errs(Mistake::LostWrite) {
            return Some(state.version + 1);
        }
        let version = state.put(key, if errs(Mistake::WrongValue) { "0" } else { value });
        if errs(Mistake::DuplicateWrite) {
            state.put(key, value);
        }
        (!errs(Mistake::RefusedWrite)).then_some(version)
    }

    fn batch(&self, state: &mut State, body: &str) -> RawResponse {
        let asked: Value = serde_json::from_str(body).unwrap_or_default();
        let operations = asked["operations"].as_array().cloned().unwrap_or_default();
        let put = |one: Value| {
            let (key, value) =
                (one["key"].as_str().unwrap_or_default(), one["value"].as_str().unwrap_or_default());
            match self.put(state, key, value) {
                Some(version) => json!({ "version": version }),
                None => json!({ "error": { "code": "unavailable" } }),
            }
        };
        let results: Vec<Value> = operations.into_iter().map(put).collect();
        (200, None, json!({ "results": results }).to_string())
    }

    fn increment(&self, state: &mut State, key: &str, asked: &Asked) -> RawResponse {
        let request = asked.headers.get("ck-request").cloned().unwrap_or_default();
        if let Some(number) = state.answered.get(&request) {
            return (200, None, json!({ "number": number }).to_string());
        }
        let number = state.entries.get(key).and_then(|entry| entry.value.parse().ok()).unwrap_or(0_i64) + 1;
        if !self.errs(Mistake::LostIncrement) {
            state.put(key, &number.to_string());
        }
        // This makes the client repeat the request.
        if self.errs(Mistake::ForgottenSession) {
            return problem(503, "unavailable");
        }
        state.answered.insert(request, number);
        (200, None, json!({ "number": number }).to_string())
    }
}

impl State {
    fn put(&mut self, key: &str, value: &str) -> u64 {
        self.version += 1;
        let before = self.entries.get(key).map(|entry| entry.value.clone());
        let entry = Entry { value: value.to_owned(), version: self.version, before };
        self.entries.insert(key.to_owned(), entry);
        self.version
    }
}

/// Returns all keys with the prefix, as a single page.
fn page(state: &State, query: &str) -> RawResponse {
    let prefix = query.split('&').find_map(|pair| pair.strip_prefix("prefix=")).unwrap_or_default();
    let entries = state.entries.iter().filter(|(key, _)| key.starts_with(prefix));
    let item = |(key, entry): (&String, &Entry)| {
        let value = BASE64_STANDARD.encode(entry.value.as_bytes());
        json!({ "key": key, "version": entry.version, "value_base64": value })
    };
    let items: Vec<Value> = entries.map(item).collect();
    (200, None, json!({ "items": items, "next_cursor": null }).to_string())
}
