//! `cargo xtask peers`: compares ClusterKit with etcd, Redis, NATS and RabbitMQ on this machine, with the
//! same load generator and three nodes each.

mod install;
mod load;
mod report;
mod servers;
mod systems;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;

use self::load::Operation;
use self::report::{Measurement, Report, Subject};
use self::servers::Servers;
use self::systems::{Etcd, Nats, OverGrpc, OverHttp, Peer, RabbitMq, Redis, System};

/// Errors are only shown, so their type doesn't matter.
pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

/// Maximum number of clients. A client has up to three connections, and processes can usually open 1,024
/// files.
const CLIENTS_MAX: i64 = 300;

/// Compare ClusterKit with other systems on this machine, with three nodes each (Linux)
///
/// Servers that are missing are installed. In each round, one system after the other is started with new
/// data, measured, and stopped.
#[derive(Debug, Parser)]
#[command(
    name = "cargo xtask peers",
    override_usage = "cargo xtask peers [OPTIONS]",
    after_help = "Exit code: 0 if every installed system was measured in every round, otherwise 1."
)]
struct Options {
    /// Measured time for each kind of request and number of clients, in seconds
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Number of times that each system is measured
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Numbers of concurrent clients, up to 300
    #[arg(
        long,
        value_name = "N,...",
        value_delimiter = ',',
        default_value = "1,64,256",
        value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX)
    )]
    clients: Vec<u32>,
    /// Systems to compare with ClusterKit
    #[arg(
        long,
        value_enum,
        value_name = "NAME,...",
        value_delimiter = ',',
        default_value = "etcd,redis,nats,rabbitmq"
    )]
    systems: Vec<System>,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
    /// The program `clusterkit` [default: the release build of this checkout]
    #[arg(long, value_name = "FILE")]
    binary: PathBuf,
    /// Directory for the data of all systems, on the disk to be measured [default: cargo's target directory]
    #[arg(long, value_name = "DIR")]
    directory: PathBuf,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let mut options = Options::parse();
    // Servers start in directories of their own, so relative paths would not work.
    for path in [&mut options.binary, &mut options.directory] {
        match path.canonicalize() {
            Ok(absolute) => *path = absolute,
            Err(error) => {
                eprintln!("error: {}: {error}", path.display());
                return ExitCode::FAILURE;
            }
        }
    }
    let mut report = Report::default();
    let servers = install(&options, &mut report);
    tokio::select! {
        () = measure(&options, &servers, &mut report) => {}
        // Servers are stopped and their data is deleted when `measure` is dropped.
        _ = tokio::signal::ctrl_c() => return ExitCode::FAILURE,
    }
    if options.json {
        println!("{:#}", report.json());
    } else {
        println!("{}", report.text());
    }
    if report.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Finds or installs the server of each system, and prints its version.
fn install(options: &Options, report: &mut Report) -> Vec<(System, PathBuf)> {
    let mut servers = Vec::new();
    let systems = [System::ClusterKitHttp, System::ClusterKitGrpc].iter().chain(&options.systems);
    for system in systems.copied() {
        match install::server(system, &options.binary, &options.directory.join("servers")) {
            Ok(server) => {
                eprintln!("{}: {} ({})", system.name(), server.version, server.program.display());
                report.versions.push((system, server.version));
                servers.push((system, server.program));
            }
            Err(error) => {
                eprintln!("{}: skipped: {error}", system.name());
                report.skipped.push((system, error.to_string()));
            }
        }
    }
    servers
}

/// Measures all systems in turn, round by round.
async fn measure(options: &Options, servers: &[(System, PathBuf)], report: &mut Report) {
    for round in 1..=options.rounds as usize {
        for (system, program) in servers {
            let mut turn = Turn { options, round, system: *system, measurements: &mut report.measurements };
            let outcome = match Servers::new(program, &options.directory) {
                Ok(servers) => turn.run(servers).await,
                Err(error) => Err(error),
            };
            if let Err(error) = outcome {
                eprintln!("round {round}, {}: failed: {error}", system.name());
                report.failed.push((*system, format!("round {round}: {error}")));
            }
        }
    }
}

/// One system in one round.
struct Turn<'a> {
    options: &'a Options,
    round: usize,
    system: System,
    measurements: &'a mut Vec<Measurement>,
}

impl Turn<'_> {
    async fn run(&mut self, servers: Servers) -> Result<(), Error> {
        match self.system {
            System::ClusterKitHttp => self.measure::<OverHttp>(servers).await,
            System::ClusterKitGrpc => self.measure::<OverGrpc>(servers).await,
            System::Etcd => self.measure::<Etcd>(servers).await,
            System::Redis => self.measure::<Redis>(servers).await,
            System::Nats => self.measure::<Nats>(servers).await,
            System::RabbitMq => self.measure::<RabbitMq>(servers).await,
        }
    }

    async fn measure<P: Peer>(&mut self, mut servers: Servers) -> Result<(), Error> {
        let peer = P::start(&mut servers).await?;
        if self.system.operations().contains(&Operation::Get) {
            load::fill(&peer).await?;
        }
        let duration = Duration::from_secs(self.options.seconds);
        for clients in self.options.clients.iter().map(|clients| *clients as usize) {
            for operation in self.system.operations().iter().copied() {
                let (round, system) = (self.round, self.system);
                let name = format!("{}, {clients} clients", operation.name());
                let sample = load::measure(&peer, &servers, operation, clients, duration).await;
                servers.check_running()?;
                let sample = sample.map_err(|error| format!("{name}: {error}"))?;
                eprintln!("round {round}, {}, {name}: {:.0}/s", system.name(), sample.ops_per_s);
                let subject = Subject { operation, clients };
                self.measurements.push(Measurement { round, subject, system, sample });
            }
        }
        Ok(())
    }
}
