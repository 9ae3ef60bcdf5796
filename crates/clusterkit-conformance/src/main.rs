//! The conformance suite of the clients. `docs/sdk.md` has the rules that it checks, and the protocol of the drivers.
//!
//! A case is a function that panics if the client breaks a rule.

#![allow(clippy::unwrap_used, reason = "a panic fails the case")]

mod driver;
mod live;
mod openapi;
mod rust_driver;
mod scripted;
mod sqs;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};

use self::driver::Language;

/// Longest time for one case. Only a client that hangs reaches it.
const CASE_TIMEOUT: Duration = Duration::from_secs(300);
/// Number of cases that run at the same time. Most of their time is spent waiting.
const CASES_AT_ONCE: usize = 3;

/// Number of keys whose partitions are compared, and the same with `--short`.
const KEYS: usize = 1_000_000;
const KEYS_SHORT: usize = 30_000;

/// Lists cases with their names.
macro_rules! cases {
    ($($case:ident,)*) => { &[$((stringify!($case), |argument| Box::pin($case(argument))),)*] };
}
pub(crate) use cases;

/// A case with its name.
type Case<T> = (&'static str, fn(T) -> LocalBoxFuture<'static, ()>);

/// Checks that clients behave as docs/sdk.md says.
#[derive(Debug, Parser)]
struct Options {
    /// The client to check
    client: Selection,
    /// Run only the cases whose name has this text
    #[arg(default_value = "")]
    filter: String,
    /// The program `clusterkit`
    #[arg(long)]
    server: PathBuf,
    /// The directory with the clients
    #[arg(long)]
    clients: PathBuf,
    /// Directory for the build outputs of the clients
    #[arg(long)]
    build_dir: PathBuf,
    /// Compare fewer keys, and run the scripted cases for only one variant of each client
    #[arg(long)]
    short: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Selection {
    All,
    Rust,
    Go,
    Node,
    Python,
    /// Clients of Amazon SQS; not part of `all`
    Sqs,
    /// Clients generated from the OpenAPI document; not part of `all`
    Openapi,
}

/// Whether each case has passed, by language and part of the suite.
#[derive(Default)]
struct Results(BTreeMap<(&'static str, &'static str), Vec<(String, bool)>>);

impl Results {
    /// Runs the cases that match `filter`.
    async fn run<T: Clone>(
        &mut self,
        row: (&'static str, &'static str),
        cases: &[Case<T>],
        with: T,
        filter: &str,
    ) {
        let selected = cases.iter().filter(|(name, _)| name.contains(filter));
        let running = selected.map(|(name, case)| {
            let case = tokio::time::timeout(CASE_TIMEOUT, case(with.clone()));
            async move { (*name, matches!(AssertUnwindSafe(case).catch_unwind().await, Ok(Ok(())))) }
        });
        let mut running = stream::iter(running).buffer_unordered(CASES_AT_ONCE);
        while let Some((name, has_passed)) = running.next().await {
            self.add(row, name, has_passed);
        }
    }

    fn add(&mut self, row: (&'static str, &'static str), name: &str, has_passed: bool) {
        println!("{:<12} {name} ... {}", row.0, if has_passed { "ok" } else { "FAILED" });
        self.0.entry(row).or_default().push((name.to_owned(), has_passed));
    }

    /// Prints the table. Returns true if cases have run, and all have passed.
    fn print(&self) -> bool {
        println!("\n{:<14}{:<16}{:>8}{:>8}", "client", "against", "passed", "failed");
        for ((language, part), cases) in &self.0 {
            let failed: Vec<_> = cases.iter().filter(|case| !case.1).map(|case| case.0.as_str()).collect();
            let passed = cases.len() - failed.len();
            println!("{language:<14}{part:<16}{passed:>8}{:>8}  {}", failed.len(), failed.join(", "));
        }
        // The build of a client runs regardless of the filter.
        let has_run = self.0.values().flatten().any(|case| case.0 != "build");
        if !has_run {
            println!("no case has run; check the filter, and install the programs that are missing");
        }
        has_run && self.0.values().flatten().all(|case| case.1)
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    if std::env::args().nth(1).as_deref() == Some("driver") {
        rust_driver::run().await;
        return ExitCode::SUCCESS;
    }
    let options = Options::parse();
    let mut results = Results::default();
    match options.client {
        Selection::Sqs => sqs::check(&options, &mut results).await,
        Selection::Openapi => openapi::check(&options, &mut results).await,
        _ => check_clients(&options, &mut results).await,
    }
    if results.print() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn check_clients(options: &Options, results: &mut Results) {
    let (mut languages, filter) = (Vec::new(), options.filter.as_str());
    for language in Language::selected(options) {
        if let Some(program) = language.missing_program() {
            println!("{:<12} skipped: {program} is not installed", language.name);
            continue;
        }
        if language.has_script() {
            results.run((language.name, "itself"), cases![build,], language.clone(), "").await;
            results.run((language.name, "itself"), cases![check,], language.clone(), filter).await;
        }
        if !(options.short && language.is_variant()) {
            results.run((language.name, "scripted nodes"), scripted::CASES, language.clone(), filter).await;
        }
        languages.push(language);
    }
    if languages.is_empty() {
        return;
    }
    let mut live_cases =
        live::CASES.iter().map(|case| case.0).chain(live::JOINT_CASES.iter().map(|case| case.0));
    if live_cases.any(|name| name.contains(filter)) || "readme_samples_run".contains(filter) {
        let cluster = Arc::new(
            live::Cluster::start(&options.server, if options.short { KEYS_SHORT } else { KEYS }).await,
        );
        for language in &languages {
            let (row, with) = ((language.name, "real nodes"), (language.clone(), cluster.clone()));
            results.run(row, live::CASES, with.clone(), filter).await;
            if language.has_script() {
                results.run(row, cases![readme_samples_run,], with, filter).await;
            }
        }
        // One at a time, because the last one kills a node.
        for case in live::JOINT_CASES {
            let with = (languages.clone(), cluster.clone());
            results.run(("together", "real nodes"), std::slice::from_ref(case), with, filter).await;
        }
    }
    for python in languages.into_iter().filter(|language| language.name == "python") {
        results
            .run((python.name, "sidecars"), cases![the_session_cache_passes_its_test,], python, filter)
            .await;
    }
}

async fn the_session_cache_passes_its_test(language: Language) {
    language.run_script("sidecar", "").await;
}

async fn build(language: Language) {
    language.run_script("build", "").await;
}

async fn check(language: Language) {
    language.run_script("check", "").await;
}

async fn readme_samples_run((language, cluster): (Language, Arc<live::Cluster>)) {
    language.run_script("samples", &format!("http://{}", cluster.seeds[0])).await;
}
