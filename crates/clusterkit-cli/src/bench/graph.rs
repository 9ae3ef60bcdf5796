//! The benchmark of graphs: creates, reads and traverses nodes and edges.

use std::sync::Arc;
use std::time::Duration;

use clusterkit_bulk::bench::graph::{Load, Op};
use clusterkit_bulk::bench::{Bounds, Report};

use super::{NAMESPACE, WARM_UP, cluster, finish, part};
use crate::cli::BenchGraph;
use crate::failure::{Failure, Result};
use crate::local_cluster::unless_interrupted;
use crate::terminal::StderrProgress;

/// Runs the benchmark, and prints the results.
pub(super) async fn measure(options: &BenchGraph) -> Result {
    let (fleet, client) = unless_interrupted(cluster(&options.target, None)).await?;
    let graph = client.graph().namespace(NAMESPACE).map_err(Failure::Load)?;
    let load = Arc::new(Load::new(graph, options.batch));
    let remove = async {
        let mut meter = StderrProgress::default();
        meter.show("removing the nodes");
        load.remove().await.map_err(Failure::Load)
    };
    finish(parts(options, &load), options.format, fleet.is_none().then_some(remove)).await
}

async fn parts(options: &BenchGraph, load: &Arc<Load>) -> Result<Vec<Report>> {
    let run = |op, time| load.run(op, part(&options.target, Bounds::time(time, None)));
    run(Op::CreateNode, WARM_UP).await;
    let mut reports = Vec::new();
    for op in [Op::CreateNode, Op::CreateEdge, Op::ReadNode, Op::Walk] {
        reports.extend(run(op, Duration::from_secs(options.seconds)).await);
    }
    Ok(reports)
}
