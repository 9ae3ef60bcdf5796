//! Messages to systemd, as in `sd_notify(3)`. They have no effect unless systemd has started the node.

use std::time::Duration;

use clusterkit::ClusterKit;
use clusterkit_api::cluster::Health;
use sd_notify::NotifyState;
use tokio::time::sleep;

/// Time between two checks whether the status line has changed.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// Number of signs of life in each period of the watchdog.
const PINGS_PER_PERIOD: u32 = 3;

/// Starts a task that shows the watchdog that the runtime makes progress. It doesn't depend on other nodes: a restart
/// wouldn't bring a lost majority back.
pub(super) fn feed_watchdog() {
    let Some(period) = sd_notify::watchdog_enabled() else { return };
    tokio::spawn(async move {
        loop {
            notify(NotifyState::Watchdog);
            sleep(period / PINGS_PER_PERIOD).await;
        }
    });
}

/// Keeps the health of the cluster in the status line of `systemctl status`. Never returns.
pub(super) async fn report_health(node: &ClusterKit) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return std::future::pending().await;
    }
    let mut shown = String::new();
    loop {
        let Health { sentence, .. } = Health::new(&node.health(), &node.topology());
        if sentence != shown {
            notify(NotifyState::Status(&sentence));
            shown = sentence;
        }
        sleep(STATUS_INTERVAL).await;
    }
}

pub(super) fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot send a message to systemd; check NOTIFY_SOCKET");
    }
}
