//! `clusterkit data-loss ...`

use std::collections::BTreeSet;
use std::time::Duration;

use clusterkit_api::cluster::{Changed, DataLoss, MissingCopy};
use clusterkit_api::text::counted;
use clusterkit_client::Admin;

use super::{admin, print, status, table};
use crate::cli::{self, Remote, RemoteCommand};
use crate::failure::{Failure, Result};

/// Time between two requests while `dismiss` waits for elections.
const ELECTION_PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of these requests.
const ELECTION_POLLS_MAX: u32 = 15;
/// Output of `dismiss` if it changes nothing. Partitions may still be unavailable.
const NOTHING_DISMISSED: &str =
    "no data loss to dismiss; `clusterkit data-loss list` shows whether partitions still wait for replicas";

pub(crate) async fn run(RemoteCommand { command, to }: RemoteCommand<cli::DataLoss, Remote>) -> Result {
    match command {
        cli::DataLoss::List => {
            let admin = admin(&to.endpoint)?;
            let losses = admin.data_loss().await?;
            status::warn_if_outdated(&admin).await;
            print(to.output(), &losses, text)
        }
        cli::DataLoss::Accept { yes: _, partitions } => decide(partitions, &to, true).await,
        cli::DataLoss::Dismiss { partitions } => decide(partitions, &to, false).await,
    }
}

fn text(DataLoss { partitions }: &DataLoss) -> String {
    if partitions.is_empty() {
        return "no partition waits for missing replicas or has lost data".to_owned();
    }
    let copy = |copy: &MissingCopy| match copy.exchanged {
        true => format!("{} (earlier disk, store {})", copy.node, copy.store),
        false => copy.node.clone(),
    };
    let rows = partitions.iter().map(|loss| {
        let copies = table::or_dash(Some(loss.copies.iter().map(copy).collect::<Vec<_>>().join(", ")));
        table::row([&loss.partition, &loss.state, &copies, &table::or_dash(Some(loss.incomplete.join(" ")))])
    });
    table::columns(["PARTITION", "STATE", "COMPLETE REPLICA ON", "INCOMPLETE REPLICAS"], rows)
}

/// Waits a moment while partitions have no new leader, because a loss that was just accepted can be dismissed only then.
async fn wait_for_elections(admin: &Admin) -> Result {
    for _ in 0..ELECTION_POLLS_MAX {
        if admin.data_loss().await?.partitions.iter().all(|loss| loss.state == "suffered") {
            break;
        }
        tokio::time::sleep(ELECTION_PAUSE).await;
    }
    Ok(())
}

/// Accepts or dismisses the loss of the given partitions, or of all that are affected if none are given.
async fn decide(mut partitions: Vec<u32>, to: &Remote, accepts: bool) -> Result {
    let (admin, output) = (admin(&to.endpoint)?, to.output());
    if !accepts {
        wait_for_elections(&admin).await?;
    }
    if partitions.is_empty() {
        let states = if accepts { &["waiting", "accepted"][..] } else { &["suffered"] };
        let losses = admin.data_loss().await?.partitions;
        partitions
            .extend(losses.iter().filter(|loss| states.contains(&&*loss.state)).map(|loss| loss.partition));
    }
    if partitions.is_empty() {
        if !status::is_current(&admin.status().await?) {
            return Err(Failure::Outdated { addr: admin.addr().to_owned() });
        }
        let text = if accepts { "no partition waits for missing replicas" } else { NOTHING_DISMISSED };
        return print(output, &Changed { changed: false }, |_| text.to_owned());
    }
    let affected = counted(partitions.len(), "partition");
    if accepts {
        let changed = admin.accept_data_loss(partitions.clone()).await?;
        // The loss is accepted, even if the list can't be read.
        let losses = admin.data_loss().await.unwrap_or_default().partitions;
        let stuck =
            losses.iter().filter(|loss| partitions.contains(&loss.partition) && loss.incomplete.is_empty());
        let nodes: BTreeSet<_> = stuck.filter_map(|loss| Some(loss.copies.first()?.node.as_str())).collect();
        print(output, &changed, |_| match Vec::from_iter(nodes).join(", ").as_str() {
            "" => format!("{affected} will become available without the missing data"),
            nodes => format!(
                "the loss of {affected} is accepted, but a partition needs a live replica; start {nodes} before other nodes that are down, with an empty data directory only if the data is lost"
            ),
        })
    } else {
        let changed = admin.dismiss_data_loss(partitions).await?;
        print(output, &changed, |done| match done.changed {
            true => format!("the data loss of {affected} is dismissed"),
            false => NOTHING_DISMISSED.to_owned(),
        })
    }
}
