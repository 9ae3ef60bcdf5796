//! Queues with several lanes.

use clusterkit::PartitionId;
use clusterkit_api::queue::limits::LANES_MAX;
use clusterkit_api::queue::{QueueName, QueueRefusal, QueueSetting};
use clusterkit_services::{RequestOptions, ServiceError};
use clusterkit_sim::cluster::Cluster;

use super::start;

#[test]
fn too_many_lanes_leave_no_queue_in_any_partition() {
    const COUNT: u32 = LANES_MAX + 1;
    let mut cluster = Cluster::new(1, |seat| start(seat.data(), seat.builder().partitions(COUNT)));
    cluster.form(1);
    let checked = cluster.run_on(1, |node| async move {
        let (name, options) = (QueueName::new("jobs").unwrap(), RequestOptions::default());
        let refused = node.queue.configure(&name, QueueSetting::Lanes(COUNT), &options).await;
        assert_eq!(refused, Err(ServiceError::Queue(QueueRefusal::LanesInvalid)));
        for partition in (0..COUNT).map(PartitionId) {
            assert_eq!(node.queue.everything(partition, &options).await.unwrap().len(), 0, "{partition}");
        }
    });
    checked.unwrap();
}
