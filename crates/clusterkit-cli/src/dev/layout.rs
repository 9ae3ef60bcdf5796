//! Directories and ports of the nodes of a test cluster.

use std::fs;
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::{NODES_DEFAULT, NODES_MAX};
use crate::failure::{Failure, Result};

/// The public address of the first node of `dev`, if the port is free.
pub(crate) const FIRST_PUBLIC: &str = "127.0.0.1:8080";
/// Selects any free port.
pub(crate) const ANY_PORT: &str = "127.0.0.1:0";
/// Prefix of node ids and directories, before the number.
const NODE_PREFIX: &str = "node-";

/// The directory of the whole cluster.
#[derive(Debug)]
pub(crate) struct ClusterDir {
    pub(crate) path: PathBuf,
    /// Deletes the directory at the end. `None` if the directory is kept, and may have the data of an earlier run.
    pub(super) temporary: Option<TempDir>,
}

impl ClusterDir {
    pub(crate) fn open(kept: Option<&Path>) -> Result<Self> {
        if let Some(path) = kept {
            let made = fs::create_dir_all(path).and_then(|()| path.canonicalize());
            return Ok(Self { path: made.map_err(Failure::file("use", path))?, temporary: None });
        }
        let dir = tempfile::Builder::new().prefix("clusterkit-dev-").tempdir();
        let dir = dir.map_err(Failure::file("use", &std::env::temp_dir()))?;
        Ok(Self { path: dir.path().to_owned(), temporary: Some(dir) })
    }

    /// Prepares a start. Returns the number of nodes of the cluster: the highest number of a node's directory or log, so that a node whose
    /// directory was deleted still counts. If no node has a directory, returns `wanted`, and removes the logs of further nodes.
    pub(crate) fn prepare(&self, wanted: Option<u32>) -> Result<u32> {
        let path = || self.path.clone();
        let entries = fs::read_dir(&self.path).map_err(Failure::file("use", &self.path))?.count();
        let present = |name: fn(u32) -> String| {
            Vec::from_iter((1..=NODES_MAX).filter(|number| self.path.join(name(*number)).exists()))
        };
        let logs = present(log_name);
        if let Some(last) = present(node_id).pop() {
            let present = logs.into_iter().fold(last, u32::max);
            return match wanted {
                Some(wanted) if wanted != present => {
                    Err(Failure::OtherCount { path: path(), present, wanted })
                }
                _ => Ok(present),
            };
        }
        // A failed first start leaves only logs.
        if entries > logs.len() {
            return Err(Failure::ForeignDirectory { path: path() });
        }
        let count = wanted.unwrap_or(NODES_DEFAULT);
        for log in
            logs.into_iter().filter(|number| *number > count).map(|number| self.path.join(log_name(number)))
        {
            fs::remove_file(&log).map_err(Failure::file("remove", &log))?;
        }
        Ok(count)
    }
}

fn log_name(number: u32) -> String {
    format!("{}.log", node_id(number))
}

fn node_id(number: u32) -> String {
    format!("{NODE_PREFIX}{number}")
}

/// The options of `serve` for one node.
#[derive(Debug, Clone)]
pub(crate) struct NodePlan {
    pub(crate) id: String,
    pub(crate) public_addr: String,
    pub(crate) node_addr: String,
    pub(crate) data_dir: PathBuf,
    pub(crate) log: PathBuf,
}

impl NodePlan {
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.public_addr)
    }
}

/// Chooses free ports for `count` nodes. The first node gets the public address `first` if it is free. All ports
/// are bound until the last one is chosen, and then released. If another process takes one before the node binds
/// it, the node fails and the cluster is started again.
pub(crate) fn plan(home: &Path, count: u32, first: &str) -> Result<Vec<NodePlan>> {
    let mut held = Vec::new();
    let mut bind = |addr: &str| {
        let listener = TcpListener::bind(addr)?;
        let local = listener.local_addr()?.to_string();
        held.push(listener);
        Ok::<_, io::Error>(local)
    };
    let mut nodes = Vec::new();
    for number in 1..=count {
        let public = if number == 1 { first } else { ANY_PORT };
        let public_addr = bind(public).or_else(|_| bind(ANY_PORT)).map_err(Failure::NoPort)?;
        let node_addr = bind(ANY_PORT).map_err(Failure::NoPort)?;
        let id = node_id(number);
        nodes.push(NodePlan {
            public_addr,
            node_addr,
            data_dir: home.join(&id),
            log: home.join(log_name(number)),
            id,
        });
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn holding(names: &[&str]) -> (TempDir, ClusterDir) {
        let dir = tempfile::tempdir().expect("a directory");
        for name in names {
            fs::create_dir(dir.path().join(name)).expect("made");
        }
        let home = ClusterDir::open(Some(dir.path())).expect("usable");
        (dir, home)
    }

    #[test]
    fn the_number_of_nodes_comes_from_the_directory() {
        let check = |names: &[&str], wanted: Option<u32>, expect: Option<u32>| {
            let (_dir, home) = holding(names);
            assert_eq!(home.prepare(wanted).ok(), expect, "{names:?} {wanted:?}");
        };
        check(&[], None, Some(3));
        check(&[], Some(5), Some(5));
        check(&["node-1", "node-2", "node-1.log"], None, Some(2));
        check(&["node-1", "node-2"], Some(2), Some(2));
        check(&["node-1", "node-2"], Some(3), None);
        check(&["node-1.log"], None, Some(3));
        check(&["node-2", "node-3.log"], None, Some(3));
        check(&["photos"], None, None);
    }

    #[test]
    fn logs_of_a_failed_first_start_do_not_add_nodes_later() {
        let (dir, home) = holding(&[]);
        fs::write(dir.path().join("node-5.log"), "").expect("written");
        assert_eq!(home.prepare(Some(1)).ok(), Some(1));
        fs::create_dir(dir.path().join("node-1")).expect("made");
        assert_eq!(home.prepare(None).ok(), Some(1));
    }

    #[test]
    fn all_ports_are_different() {
        let nodes = plan(Path::new("home"), NODES_MAX, FIRST_PUBLIC).expect("ports");
        let addrs: BTreeSet<_> = nodes.iter().flat_map(|node| [&node.public_addr, &node.node_addr]).collect();
        assert_eq!(addrs.len(), 2 * NODES_MAX as usize);
    }

    #[test]
    fn the_default_port_is_not_used_after_a_conflict() {
        let nodes = plan(Path::new("home"), 1, ANY_PORT).expect("ports");
        assert_ne!(nodes[0].public_addr, FIRST_PUBLIC);
    }
}
