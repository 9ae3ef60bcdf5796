//! Finds the programs of the other systems, and installs those that are missing.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use crate::Error;
use crate::systems::System;

/// Installs one package. Its comments explain how.
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/install-server.sh");

/// A package of Debian that contains a server.
struct Package {
    name: &'static str,
    /// The oldest version that this program can configure.
    version_min: &'static str,
    program: &'static str,
}

/// Returns the package of a system, or `None` for ClusterKit.
fn package(system: System) -> Option<Package> {
    let (name, version_min, program) = match system {
        System::ClusterKitHttp | System::ClusterKitGrpc => return None,
        System::Etcd => ("etcd-server", "3.4", "etcd"),
        System::Redis => ("redis-server", "5:6.0", "redis-server"),
        // Earlier versions don't sync the Raft log before they respond.
        System::Nats => ("nats-server", "2.10.23", "nats-server"),
        System::RabbitMq => ("rabbitmq-server", "3.8", "rabbitmq-server"),
    };
    Some(Package { name, version_min, program })
}

/// An installed server.
#[derive(Debug, Clone)]
pub(crate) struct Server {
    pub(crate) program: PathBuf,
    pub(crate) version: String,
}

/// Returns the server of a system. Installs it if necessary, partly into `directory`.
///
/// `clusterkit` is the program of ClusterKit, which is never installed.
pub(crate) fn server(system: System, clusterkit: &Path, directory: &Path) -> Result<Server, Error> {
    let inspect = |program: PathBuf| -> Result<Server, Error> {
        let version = match system {
            System::RabbitMq => rabbitmq_version(&program)?,
            _ => first_line(&Command::new(&program).arg("--version").output()?)?,
        };
        Ok(Server { program, version })
    };
    let Some(package) = package(system) else { return inspect(clusterkit.to_owned()) };
    let is_recent =
        |server: &Server| version_numbers(&server.version) >= version_numbers(package.version_min);
    if let Some(found) = find(package.program, directory).map(inspect).transpose()?.filter(is_recent) {
        return Ok(found);
    }
    let installed = inspect(install(&package, directory)?)?;
    if !is_recent(&installed) {
        let (program, version_min) = (installed.program.display(), package.version_min);
        return Err(format!("{program} is older than {version_min}; upgrade or remove it").into());
    }
    Ok(installed)
}

/// Returns the parts of the first number with dots in `text`.
fn version_numbers(text: &str) -> Vec<u32> {
    let mut numbers = text.split(|character: char| !character.is_ascii_digit() && character != '.');
    let version = numbers.find(|number| number.contains('.')).unwrap_or_default();
    version.split('.').map_while(|part| part.parse().ok()).collect()
}

/// Returns the version in the name of RabbitMQ's main library. `rabbitmqctl version` would start a service.
fn rabbitmq_version(program: &Path) -> Result<String, Error> {
    let libraries = program.canonicalize()?.with_file_name("../plugins");
    let names = fs::read_dir(libraries)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let version = names.filter_map(|name| Some(name.strip_prefix("rabbit-")?.to_owned())).next();
    version.ok_or_else(|| "RabbitMQ's main library was not found".into())
}

fn install(package: &Package, directory: &Path) -> Result<PathBuf, Error> {
    eprintln!("installing {}", package.name);
    let mut install = Command::new("sh");
    install.arg(SCRIPT).args([package.name, package.version_min]).arg(directory);
    first_line(&install.output()?)?;
    find(package.program, directory)
        .ok_or_else(|| format!("{} has no {}", package.name, package.program).into())
}

/// Finds a program in `directory`, in PATH, and in the directories where Debian installs servers.
fn find(program: &str, directory: &Path) -> Option<PathBuf> {
    // Debian has wrappers for RabbitMQ in PATH, which start the programs as another user.
    let first = ["usr/sbin", "usr/bin", "bin"].map(|place| directory.join(place));
    let first = first.into_iter().chain([PathBuf::from("/usr/lib/rabbitmq/bin")]);
    let path: OsString = std::env::var_os("PATH").unwrap_or_default();
    let places = first.chain(std::env::split_paths(&path)).chain([PathBuf::from("/usr/sbin")]);
    places.map(|place| place.join(program)).find(|file| file.is_file())
}

/// Returns the first line that a command has printed. Fails with its last message if the command failed.
fn first_line(output: &Output) -> Result<String, Error> {
    if !output.status.success() {
        let messages = String::from_utf8_lossy(&output.stderr);
        return Err(messages.trim().lines().last().unwrap_or("the command failed without a message").into());
    }
    Ok(String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_found_in_the_output_of_servers_and_in_those_of_packages() {
        assert_eq!(version_numbers("nats-server: v2.10.7"), [2, 10, 7]);
        assert_eq!(version_numbers("Redis server v=7.0.15 sha=00000000:0 bits=64"), [7, 0, 15]);
        assert_eq!(version_numbers("5:6.0"), [6, 0]);
    }
}
