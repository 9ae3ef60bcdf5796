//! `clusterkit recover`: makes a new cluster from the data directory of a stopped node.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use clusterkit::recovery::{RecoveredData, Recovery};
use clusterkit_api::text::counted;
use serde_json::json;

use super::{print, table};
use crate::cli::{Output, Recover};
use crate::failure::{Failure, Result};
use crate::serve::PARTITIONS_DIR;
use crate::terminal;

pub(crate) fn run(options: &Recover) -> Result {
    check_owner(&options.data_dir)?;
    let recovery = Recovery::open(&options.data_dir)?;
    let partitions = |wanted: RecoveredData| -> Vec<u32> {
        let found = recovery.partitions().iter().filter(|(_, kept)| **kept == wanted);
        found.map(|(partition, _)| partition.0).collect()
    };
    let complete = partitions(RecoveredData::Complete);
    let incomplete = partitions(RecoveredData::Incomplete);
    let missing = partitions(RecoveredData::Nothing);
    let node = recovery.node().to_string();
    let others = recovery.topology().nodes.keys().filter(|other| other.as_str() != node);
    let others: Vec<_> = others.map(ToString::to_string).collect();
    let version = recovery.topology().version.0;
    let partitions_dir = options.data_dir.join(PARTITIONS_DIR);
    let log = partitions_dir.join("log");
    let entries =
        [&partitions_dir, &options.data_dir].into_iter().flat_map(std::fs::read_dir).flatten().flatten();
    let set_aside = entries.map(|entry| entry.path()).find(|path| {
        path.extension().is_some_and(|extension| extension.to_string_lossy().starts_with("damaged-"))
    });
    let warning = if missing.len() == recovery.partitions().len() {
        Some(
            "this node has no replicas, so a cluster made from it is empty; prefer another survivor"
                .to_owned(),
        )
    } else if let Some(damaged) = set_aside.filter(|_| log.exists()) {
        Some(format!(
            "{} shows that this node has lost data; unless it has caught up since, prefer another survivor",
            damaged.display()
        ))
    } else {
        (!log.exists()).then(|| {
            format!(
                "{} is missing; unless this node is a sidecar or has its own storage, the listed partitions may be lost, \
                 so prefer another survivor",
                log.display()
            )
        })
    };
    let output = options.format.output();
    if output == Output::Table {
        terminal::print(&table::properties([
            ("node", node.clone()),
            ("store", recovery.store().to_string()),
            ("other members", table::or_dash(Some(others.join(" ")))),
            ("topology", format!("version {version}")),
            ("complete", counted(complete.len(), "partition")),
            ("lack writes", listed(&incomplete)),
            ("not here", listed(&missing)),
        ]))?;
        terminal::print(
            "The list comes from the node's last topology; the data is not checked. This node does not know about writes \
             that the others made while it was disconnected from them.",
        )?;
        if let Some(warning) = &warning {
            terminal::print(&format!("Warning: {warning}."))?;
        }
    }
    let mut report = json!({
        "node": node, "store": recovery.store().to_string(), "other_members": others,
        "topology_version": version, "complete": complete, "incomplete": incomplete, "missing": missing,
        "warning": warning,
    });
    if !options.yes {
        return print(output, &report, |_| {
            "Nothing was changed. To make a new cluster from this node, add --yes. Do this on only one survivor.".to_owned()
        });
    }
    let cluster = recovery.start_new_cluster()?;
    report["new_cluster"] = json!(cluster.to_string());
    print(output, &report, |_| {
        format!(
            "{node} is the only node of the new cluster {cluster}. Start it, then start the others with empty data directories \
         and its address as a seed. If cluster_id is configured, change it to {cluster} first. \
         Keep their old directories: they may have the only copy of data that this node lacks. \
         In a secure cluster, nodes on other machines need a join token; repeat revocations and CA rotations that this node has missed. \
         Versions and job ids can repeat, so restart all clients and follow \"After a data loss\" in docs/operations.md."
        )
    })
}

/// Refuses the data of another user, whose node couldn't read the files that this command writes. The directory itself can belong to
/// anyone, for example if it is a volume.
fn check_owner(data_dir: &Path) -> Result {
    match data_dir.join("identity").metadata() {
        Ok(file) if file.uid() != rustix::process::geteuid().as_raw() => {
            Err(Failure::OtherOwner { owner: file.uid() })
        }
        _ => Ok(()),
    }
}

/// Formats the number of partitions, and lists the first of them.
fn listed(partitions: &[u32]) -> String {
    const SHOWN_MAX: usize = 20;
    let numbers: Vec<_> = partitions.iter().take(SHOWN_MAX).map(ToString::to_string).collect();
    let more = if partitions.len() > SHOWN_MAX { " ..." } else { "" };
    match partitions.len() {
        0 => "none".to_owned(),
        count => format!("{}: {}{more}", counted(count, "partition"), numbers.join(" ")),
    }
}
