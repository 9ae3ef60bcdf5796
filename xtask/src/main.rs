//! `cargo xtask`: runs the checks of CI, the simulations and the fault tests, and updates the listings of
//! public APIs.

use std::error::Error;
use std::fs;
use std::io;
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus};
use std::thread;

use xtask::abuse;
use xtask::advisories;
use xtask::checkout::{Checkout, repository_root};
use xtask::fuzz;
use xtask::idle;
use xtask::instructions;
use xtask::loc;
use xtask::metadata::{Metadata, cargo};
use xtask::no_std;
use xtask::promlint;
use xtask::routing;
use xtask::servers;
use xtask::site;
use xtask::steps::{self, Step, StepError};
use xtask::tidy;
use xtask::tidy::public_api::{self, Interface};
use xtask::tools::{self, Workspace};

const USAGE: &str = "\
Runs the checks and tools of the ClusterKit repository.

Usage: cargo xtask <COMMAND>

Commands:
  test                  Run all checks of CI; stop at the first failure
  test --long           Run the slow tests that CI leaves out
  tidy                  Check only the repository rules
  loc                   Count production and test lines of code per crate
  model --steps N       Check the model of the replication protocol with N random steps
  model --mutations     Leave out each protocol rule in turn, and find what breaks
  model --exhaustive    Check all orders of a few events in the model
                        (more options: cargo xtask model --help)
  sim --seeds N         Simulate N clusters of production replicas in virtual time
  sim --mutants         Inject each known bug in turn, and find a seed that detects it
                        (more options: cargo xtask sim --help)
  sim --whole --seeds N Simulate N clusters of complete nodes, with failing networks, disks and clocks
                        (more options: cargo xtask sim --whole --help)
  faults --kills N      Kill server processes under load, and check that no acknowledged write is lost
  faults --all          Test all kinds of faults: pauses, partitions, full disks, power cuts, clocks, ...
                        (more options: cargo xtask faults --help)
  lin --self-test       Test the linearizability checker and the clients that record histories
  sdk all               Check the clients of all languages against scripted and real nodes
                        (or rust, go, node or python; add a text to run only the cases whose names contain it)
  sdk figures           Compare routing by topology with round robin, and conditional polling with full polling
  clients sqs           Run boto3, the AWS SDK for JavaScript, sqs-consumer and Celery against the SQS protocol
  clients openapi       Generate clients from the OpenAPI document, and check them (needs Java, Python and Go)
  ui build              Bundle the admin page in ui/ into the files that the server embeds
  ui test               Test the admin page in Chromium, and keep screenshots
  promlint              Check the metrics, the alert rules and the Grafana dashboard with promtool
  docs                  Build the documentation site, check its links, and run its commands
  deploy check          Build the binary for distribution, and check the files in deploy/ with it (Linux)
  authz                 Try every route, gRPC method and command with every kind of credential
  abuse                 Attack a node with hostile clients for ten minutes (--seconds N; Linux)
  fuzz --seconds N      Run each fuzz target for N seconds
                        (--target NAME: only this one; needs a C++ compiler)
  idle                  Measure CPU time and memory of an idle cluster with 1,024 partitions (Linux)
  bench --instructions  Count the instructions per request, and compare them with the last commit
                        (--against COMMIT: with another commit; needs valgrind)
  peers                 Compare ClusterKit with etcd, Redis, NATS and RabbitMQ on this machine (Linux)
                        (options: cargo xtask peers --help)
  public-api            Show how the public APIs differ from their listings in docs/api
  public-api --bless    Update the listings in docs/api
  help                  Show this help
";

/// Builds the release binary as `cargo run --release` does, so that both share their results.
const BUILD_SERVER: &str = "build --release --bin clusterkit";

/// Builds the programs that tests run.
const BUILD_PROGRAMS: &str = "build --workspace --all-features --bins --examples";

/// Runs tests; targets and filters follow.
const TEST: &str = "test --workspace --all-features";

/// Integration tests with no deadline below an hour of real time, which can therefore run at the lowest priority.
const UNTIMED_TESTS: [&str; 14] = [
    "forming",
    "handoff",
    "lints",
    "member",
    "model",
    "nodes",
    "passes",
    "shared_log",
    "sim",
    "simulated",
    "state_store",
    "suite",
    "tidy",
    "whole",
];

/// Parts of the names of unit tests that only compute, and take long enough to be worth running at the lowest priority.
const UNTIMED_UNIT_TESTS: [&str; 8] = [
    "control::tests::",
    "identity::tests::",
    "linearizability::",
    "placement::tests::",
    "raft::files::tests::",
    "storage::tests::crash::",
    "tests::random_commands::",
    "versioned::tests::",
];

/// Number of tests with real nodes that share a core. They spend over half of their time waiting for timers and disks.
const TESTS_PER_CORE: usize = 2;

/// The integration test that starts clusters of server processes.
const PROCESS_TESTS: &str = "process";

/// Modules of the process tests that mostly wait for timers, and can therefore run beside other tests.
const WAITING_PROCESS_TESTS: [&str; 2] = ["inodes::", "transfer::"];

/// Modules of the process tests that put load on their clusters, and time out if they have to share a core.
const LOAD_TESTS: [&str; 3] = ["authz::", "bench::", "demo::"];

/// Parts of the names of slow tests that check the tools rather than the product. `test --long` runs them instead of CI.
const LONG_TESTS: [&str; 3] =
    ["planted_mistakes_are_detected", "strategies_", "all_benchmarks_run_in_one_command"];

/// Result of a command: true if it found no problem.
type Outcome = Result<bool, Box<dyn Error>>;

/// Result of a test program, whose exit code tells different kinds of failures apart.
type ProgramStatus = Result<ExitStatus, Box<dyn Error>>;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let root = repository_root();
    let outcome = match arguments.as_slice() {
        ["test"] => test(root),
        ["test", "--long"] => run_long_tests(root),
        ["tidy"] => check_rules(root),
        ["loc"] => count_lines(root),
        ["model", options @ ..] => optimised(root, "clusterkit-proof", "model", options),
        ["sim", "--whole", options @ ..] => optimised(root, "clusterkit-whole", "whole", options),
        ["sim", options @ ..] => optimised(root, "clusterkit-proof", "sim", options),
        ["faults", options @ ..] => return exit_code_of(run_faults(root, options)),
        ["lin", options @ ..] => return exit_code_of(run_fault_program(root, "lin", options)),
        ["sdk", "figures"] => with_server(root, routing::measure),
        ["clients", kind @ ("sqs" | "openapi")] => check_clients(root, &[kind]),
        ["sdk", options @ ..] => check_clients(root, options),
        ["ui", "build"] => tools::run_page_script(root, "build").map(|()| true).map_err(Into::into),
        ["ui", "test"] => with_programs(root, |workspace| tools::test_page(workspace, true)),
        ["promlint"] => with_programs(root, promlint::run),
        ["docs"] => with_programs(root, site::run),
        ["deploy", "check"] => check_deployment(root),
        ["authz"] => check_permissions(root),
        ["abuse"] => with_server(root, |server| abuse::run(server, abuse::SECONDS_DEFAULT)),
        ["abuse", "--seconds", seconds] => {
            with_server(root, |server| abuse::run(server, seconds.parse().map_err(io::Error::other)?))
        }
        ["fuzz", "--seconds", seconds] => run_fuzzer(root, seconds, None),
        ["fuzz", "--seconds", seconds, "--target", name] => run_fuzzer(root, seconds, Some(name)),
        ["idle"] => with_server(root, idle::measure),
        ["bench", "--instructions"] => compare_instructions(root, None),
        ["bench", "--instructions", "--against", commit] => compare_instructions(root, Some(commit)),
        ["peers", options @ ..] => return exit_code_of(compare_with_peers(root, options)),
        ["public-api"] => compare_apis(root),
        ["public-api", "--bless"] => update_listings(root),
        ["help" | "--help" | "-h"] => {
            print!("{USAGE}");
            Ok(true)
        }
        _ => {
            eprint!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    exit_code(outcome)
}

fn exit_code(outcome: Outcome) -> ExitCode {
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the exit code of the program, or 1 if it was killed.
fn exit_code_of(program: ProgramStatus) -> ExitCode {
    match program {
        Ok(status) => ExitCode::from(code(status)),
        Err(error) => exit_code(Err(error)),
    }
}

fn code(status: ExitStatus) -> u8 {
    status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

fn test(root: &Path) -> Outcome {
    let metadata = Metadata::of_members(root)?;
    let workspace = workspace(root, &metadata);
    let summary = steps::run(test_steps(&workspace, &metadata), &mut io::stdout())?;
    Ok(summary.failed == 0)
}

fn run_long_tests(root: &Path) -> Outcome {
    let built = single_build(root, BUILD_PROGRAMS).status()?;
    Ok(built.success()
        && single_build(root, TEST)
            .args(["--tests", "--examples", "--"])
            .args(LONG_TESTS)
            .status()?
            .success())
}

fn test_steps<'a>(workspace: &'a Workspace, metadata: &'a Metadata) -> Vec<Step<'a>> {
    let root = workspace.root.as_path();
    let lowest_priority = |line: &str| steps::with_lowest_priority(&single_build(root, line));
    let others =
        metadata.integration_tests().filter(|name| *name != PROCESS_TESTS && !UNTIMED_TESTS.contains(name));
    let other_tests = short_tests(" --lib --bins --examples", others);
    // Steps with real nodes leave a third of the CPU time unused, while they wait for timeouts and disks.
    let (start_background, mut background) = Step::background(
        "background",
        vec![
            ("format", lowest_priority("fmt --all --check")),
            ("test programs", lowest_priority(&format!("{TEST} --all-targets --no-run"))),
            ("untimed tests", lowest_priority(&short_tests("", UNTIMED_TESTS))),
            (
                "untimed unit tests",
                lowest_priority(&format!("{other_tests} {}", UNTIMED_UNIT_TESTS.join(" "))),
            ),
        ],
    );
    let mut steps = vec![
        Step::new("programs", "build or install the programs that tests run", || prepare_programs(root)),
        start_background,
        Step::command("faults", short_faults(root, metadata)),
        Step::command("clients", conformance(root, metadata, &["all", "--short"])),
        Step::command("sqs", conformance(root, metadata, &["sqs", "--short"])).requires(&["python3"]),
        Step::command("openapi", conformance(root, metadata, &["openapi"]))
            .requires(&["java", "python3", "go"]),
        Step::new("page", "test the admin page in Chromium", || tools::test_page(workspace, false)),
        Step::new("monitoring", "check metrics, alert rules and the dashboard", || promlint::run(workspace)),
        Step::new("site", "build the documentation site, and run its commands", || site::run(workspace)),
        Step::new("deployment", "check the files in deploy/", || tools::check_deployment(workspace, false)),
    ];
    // The tests wait for their programs and for the check of the format.
    steps.extend(background.drain(..2));
    let process_tests = || single_build(root, &short_tests("", [PROCESS_TESTS]));
    let (mut with_load, mut light, mut waiting) = (process_tests(), process_tests(), process_tests());
    with_load.args(LOAD_TESTS);
    light.args(LOAD_TESTS.into_iter().chain(WAITING_PROCESS_TESTS).flat_map(|name| ["--skip", name]));
    waiting.args(WAITING_PROCESS_TESTS);
    steps.push(Step::command("process tests with load", with_load));
    steps.push(Step::command("process tests", with_tests_per_core(light)));
    steps.push(Step::new(
        "namespaces",
        "check that the process tests could use namespaces",
        require_namespaces,
    ));
    let mut tests = single_build(root, &other_tests);
    tests.args(UNTIMED_UNIT_TESTS.into_iter().flat_map(|name| ["--skip", name]));
    // Doc tests use only one core. Some start nodes, which time out at a low priority.
    let (start_more, more) = Step::background(
        "more background",
        vec![("doc tests", single_build(root, &format!("{TEST} --doc"))), ("waiting process tests", waiting)],
    );
    steps.extend([start_more, Step::command("tests", with_tests_per_core(tests))]);
    background.extend(more);
    if metadata.packages.iter().any(|package| package.name == no_std::CORE) {
        let description = format!("check that {} does not link std", no_std::CORE);
        steps.push(Step::new("no_std", description, || Ok(no_std::check(root, &metadata.target_directory)?)));
    }
    steps.push(Step::new("browser", "attack a node from a page in Chromium", move || {
        if !servers::has_browser() {
            return Err(StepError::Skipped("Chromium is not installed".to_owned()));
        }
        steps::run_command(&mut single_build(root, &format!("{TEST} --tests -- in_chromium")))
    }));
    steps.extend(background);
    steps.push(Step::new("advisories", "cargo deny check advisories", || advisories::run(root)));
    steps
}

/// Makes `tests` run [`TESTS_PER_CORE`] tests at a time on each core, unless the user has set a number.
fn with_tests_per_core(mut tests: Command) -> Command {
    if std::env::var_os("RUST_TEST_THREADS").is_none() {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        tests.env("RUST_TEST_THREADS", (TESTS_PER_CORE * cores).to_string());
    }
    tests
}

/// Rust's test harness can't skip a test while it runs, so tests that lack namespaces appear to pass.
fn require_namespaces() -> Result<(), StepError> {
    let probe = Command::new("unshare").args(["--mount", "--net", "--pid", "--fork", "ip", "link"]).output();
    if probe.is_ok_and(|output| output.status.success()) {
        return Ok(());
    }
    let reason = "the process tests for inodes, several machines and process 1 did nothing; they need Linux, root, `unshare` and `ip`";
    Err(StepError::Skipped(reason.to_owned()))
}

/// Builds the programs of the workspace, and installs the servers and the browser at the same time.
fn prepare_programs(root: &Path) -> Result<(), StepError> {
    thread::scope(|scope| {
        let installation = scope.spawn(|| servers::install(root));
        steps::run_command(&mut single_build(root, BUILD_PROGRAMS))?;
        installation.join().expect("the installation doesn't panic").map_err(StepError::Spawn)
    })
}

/// Returns the arguments of cargo that run `targets` and some integration tests, without the tests that are slow or need a browser.
fn short_tests<'a>(targets: &str, integration_tests: impl IntoIterator<Item = &'a str>) -> String {
    let tests: String = integration_tests.into_iter().map(|name| format!(" --test {name}")).collect();
    format!("{TEST}{targets}{tests} -- --skip in_chromium --skip {}", LONG_TESTS.join(" --skip "))
}

/// Returns the command for a short run of the fault tests, with the programs that were built for the tests.
fn short_faults(root: &Path, metadata: &Metadata) -> Command {
    let programs = metadata.target_directory.join("debug");
    let mut command = Command::new(programs.join("clusterkit-faults"));
    command.args(["faults", "--short", "--binary"]).arg(programs.join("clusterkit")).current_dir(root);
    command
}

/// Returns the command for the conformance suite of the clients, with the programs that were built for the tests.
fn conformance(root: &Path, metadata: &Metadata, options: &[&str]) -> Command {
    let programs = metadata.target_directory.join("debug");
    let mut command = Command::new(programs.join("clusterkit-conformance"));
    command.args(options).args(["--clients", "clients", "--server"]).arg(programs.join("clusterkit"));
    command.arg("--build-dir").arg(metadata.target_directory.join("clients")).current_dir(root);
    command
}

/// Returns the workspace with the server that is built for the tests.
fn workspace(root: &Path, metadata: &Metadata) -> Workspace {
    let target = metadata.target_directory.clone();
    Workspace { root: root.to_owned(), server: target.join("debug/clusterkit"), target }
}

/// Builds the programs for the tests, and runs a check. A check that is skipped counts as failed.
fn with_programs(root: &Path, check: impl FnOnce(&Workspace) -> Result<(), StepError>) -> Outcome {
    steps::run_command(&mut single_build(root, BUILD_PROGRAMS))?;
    check(&workspace(root, &Metadata::of_members(root)?))?;
    Ok(true)
}

fn check_deployment(root: &Path) -> Outcome {
    tools::check_deployment(&workspace(root, &Metadata::of_members(root)?), true)?;
    Ok(true)
}

fn check_clients(root: &Path, options: &[&str]) -> Outcome {
    let metadata = Metadata::of_members(root)?;
    let built = single_build(root, BUILD_PROGRAMS).status()?;
    Ok(built.success() && conformance(root, &metadata, options).status()?.success())
}

/// Returns a command that compiles with all lints. Unless `CARGO_INCREMENTAL` is set, it leaves out incremental state and line
/// tables: both slow down a build that isn't repeated.
fn single_build(root: &Path, line: &str) -> Command {
    let mut command = cargo_command(root, line);
    command.env("RUSTC_WORKSPACE_WRAPPER", root.join("tools/rustc-with-lints.sh"));
    if std::env::var_os("CARGO_INCREMENTAL").is_none() {
        command.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false");
    }
    if cfg!(target_os = "linux") && std::env::var_os("MALLOC_CONF").is_none() {
        // Huge pages in the compiler's allocator, jemalloc, save most of its page faults.
        command.env("MALLOC_CONF", "thp:always,metadata_thp:always");
    }
    command
}

fn cargo_command(root: &Path, line: &str) -> Command {
    let mut command = cargo();
    command.args(line.split(' ')).current_dir(root);
    command
}

fn check_rules(root: &Path) -> Outcome {
    let checkout = Checkout::open(root)?;
    let mut is_well = true;
    for (name, check) in tidy::RULES {
        let violations = check(&checkout)?;
        println!("{}: {name}", if violations.is_empty() { "ok" } else { "FAILED" });
        violations.iter().for_each(|violation| println!("    {violation}"));
        is_well &= violations.is_empty();
    }
    Ok(is_well)
}

fn count_lines(root: &Path) -> Outcome {
    print!("{}", loc::table(&Checkout::open(root)?));
    Ok(true)
}

/// Runs a program of the workspace in release mode, since it takes millions of steps.
fn optimised(root: &Path, package: &str, program: &str, options: &[&str]) -> Outcome {
    let mut command = cargo_command(root, "run --release --package");
    Ok(command.args([package, "--bin", program, "--"]).args(options).status()?.success())
}

/// Runs the fault tests on the release binary. The binary is built in a separate step, so that it has only
/// its default features.
fn run_faults(root: &Path, options: &[&str]) -> ProgramStatus {
    let built = cargo_command(root, BUILD_SERVER).status()?;
    if !built.success() {
        return Ok(built);
    }
    let binary =
        Metadata::of_members(root)?.target_directory.join("release/clusterkit").display().to_string();
    let has_binary = options.iter().any(|option| option.starts_with("--binary"));
    let own = if has_binary { Vec::new() } else { vec!["--binary", &binary] };
    run_fault_program(root, "faults", &[&own, options].concat())
}

/// Runs a command of `clusterkit-faults` in release mode, since it checks long histories.
fn run_fault_program(root: &Path, name: &str, options: &[&str]) -> ProgramStatus {
    let mut command = cargo_command(root, "run --release --package clusterkit-faults --");
    Ok(command.arg(name).args(options).status()?)
}

fn check_permissions(root: &Path) -> Outcome {
    let mut command = single_build(root, &format!("{TEST} --tests -- authz:: --nocapture"));
    Ok(command.env("CLUSTERKIT_AUTHZ_ALL", "1").status()?.success())
}

/// Builds the release binary, and passes its path to `measure`.
fn with_server(root: &Path, measure: impl FnOnce(&Path) -> io::Result<bool>) -> Outcome {
    let metadata = Metadata::of_members(root)?;
    let built = cargo_command(root, BUILD_SERVER).status()?;
    Ok(built.success() && measure(&metadata.target_directory.join("release/clusterkit"))?)
}

fn run_fuzzer(root: &Path, seconds: &str, only: Option<&str>) -> Outcome {
    let seconds = seconds.parse().map_err(|_| format!("--seconds needs a whole number, not {seconds:?}"))?;
    Ok(fuzz::run(root, &Metadata::of_members(root)?.target_directory, seconds, only)?)
}

fn compare_instructions(root: &Path, against: Option<&str>) -> Outcome {
    Ok(instructions::compare(root, &Metadata::of_members(root)?.target_directory, against)?)
}

/// Runs the comparison with other systems, by default on the release binary. The program is a workspace of
/// its own, with its own directory for build results.
fn compare_with_peers(root: &Path, options: &[&str]) -> ProgramStatus {
    let target = Metadata::of_members(root)?.target_directory;
    let directory = target.join("peers");
    let is_given = |name: &str| options.iter().any(|option| option.starts_with(name));
    let mut command = cargo_command(root, "run --release --quiet --manifest-path tools/peers/Cargo.toml");
    command.arg("--target-dir").arg(&directory).arg("--");
    if !is_given("--binary") {
        let built = cargo_command(root, BUILD_SERVER).status()?;
        if !built.success() {
            return Ok(built);
        }
        command.arg("--binary").arg(target.join("release/clusterkit"));
    }
    if !is_given("--directory") {
        command.arg("--directory").arg(&directory);
    }
    Ok(command.args(options).status()?)
}

fn compare_apis(root: &Path) -> Outcome {
    let violations = public_api::check(&Checkout::open(root)?);
    violations.iter().for_each(|violation| println!("{violation}"));
    Ok(violations.is_empty())
}

fn update_listings(root: &Path) -> Outcome {
    let checkout = Checkout::open(root)?;
    fs::create_dir_all(root.join("docs/api"))?;
    let mut is_well = true;
    for (package, library) in public_api::libraries(&checkout) {
        let result = match public_api::interface(root, &package.name, &library) {
            Ok(interface) => update_listing(&interface)?.to_owned(),
            Err(error) => {
                is_well = false;
                format!("could not list the public API: {error}")
            }
        };
        println!("{}: {result}", package.name);
    }
    Ok(is_well)
}

fn update_listing(interface: &Interface) -> io::Result<&'static str> {
    if fs::read_to_string(&interface.file).is_ok_and(|accepted| accepted == interface.listing) {
        return Ok("unchanged");
    }
    fs::write(&interface.file, &interface.listing)?;
    Ok("updated")
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn the_exit_code_of_a_program_is_returned() {
        let check = |wait_status, expect| assert_eq!(code(ExitStatus::from_raw(wait_status)), expect);
        check(0, 0);
        check(1 << 8, 1);
        check(3 << 8, 3);
        // Killed.
        check(9, 1);
    }
}
