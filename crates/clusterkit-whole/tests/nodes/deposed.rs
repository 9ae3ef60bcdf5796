//! Writes at a leader that is replaced before it learns whether they were committed.

use std::assert_matches;

use clusterkit::PartitionId;
use clusterkit_api::kv::Write;
use clusterkit_data::{SessionRequest, WriteError, WriteOptions};
use clusterkit_services::{RequestOptions, ServiceError};
use clusterkit_sim::cluster::Progress;

use super::{NODES, cluster, leader, put};

/// `NotLeader` would tell the client that nothing was written, and that it can write again.
#[test]
fn a_write_that_must_not_be_forwarded_ends_with_an_unknown_outcome() {
    for has_session in [false, true] {
        let mut cluster = cluster();
        put(&mut cluster, 1, "first");
        let old = leader(&cluster).unwrap();
        put(&mut cluster, old, "second");
        let opened = cluster.run_on(old, |node| async move {
            node.data.open_session(PartitionId(0), &WriteOptions::default()).await
        });
        let session = SessionRequest { session: opened.unwrap().unwrap(), sequence: 1 };
        let others: Vec<u32> = (1..=NODES).filter(|number| *number != old).collect();
        cluster.partition(&[&[old], &others]);
        let mut write = cluster.spawn_on(old, move |node| async move {
            let mut options = RequestOptions::default();
            (options.forward, options.session) = (false, has_session.then_some(session));
            node.kv.write(Write::put("key", "third"), &options).await.map(drop)
        });
        put(&mut cluster, others[0], "fourth");
        cluster.heal();
        let written = loop {
            match write.progress() {
                Progress::Done(written) => break written,
                Progress::Lost => panic!("the node has ended"),
                Progress::Running => cluster.step(),
            }
        };
        assert_matches!(written, Err(ServiceError::Write(WriteError::OutcomeUnknown)));
    }
}
