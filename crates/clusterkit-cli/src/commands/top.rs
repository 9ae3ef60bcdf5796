//! `clusterkit top`: a dashboard in the terminal, with the same data as the overview of the admin page.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use clusterkit_api::activity::{Activity, ActivitySecond};
use clusterkit_api::cluster::{Event, Status};
use clusterkit_client::{Admin, Error};
use ratatui::crossterm::event::{self, KeyCode, KeyModifiers};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Paragraph, Row, Sparkline, Table, Wrap};
use ratatui::{DefaultTerminal, Frame};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{admin, events, get_request, status, table};
use crate::cli::Endpoint;
use crate::failure::{Failure, Result};
use crate::local_cluster::unless_interrupted;
use crate::terminal;

/// Time between two updates.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which another node is asked.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two checks whether the dashboard has ended, while no key is pressed.
const KEY_INTERVAL: Duration = Duration::from_millis(100);

/// The responses of one node.
#[derive(Debug)]
struct Snapshot {
    status: Status,
    activity: Activity,
    events: Vec<Event>,
    at: Instant,
}

pub(crate) async fn run(endpoint: &Endpoint) -> Result {
    unless_interrupted(show(admin(endpoint)?)).await
}

/// Shows the dashboard until the user quits. If the node of `admin` fails, another node continues.
pub(crate) async fn show(admin: Admin) -> Result {
    if !terminal::is_terminal() || !io::stdin().is_terminal() {
        return Err(Failure::NoTerminal);
    }
    let snapshot = fetch(&admin).await?;
    let ended = CancellationToken::new();
    let (_end_guard, mut restore) = (ended.clone().drop_guard(), RestoreTerminal(None));
    let screen = restore.0.insert(ratatui::try_init()?);
    tokio::select! {
        _ = tokio::task::spawn_blocking(move || wait_for_quit(&ended)) => Ok(()),
        failure = refresh(screen, admin, snapshot) => Err(failure.into()),
    }
}

/// Leaves the raw mode and the alternate screen when it is dropped.
struct RestoreTerminal(Option<DefaultTerminal>);

impl Drop for RestoreTerminal {
    fn drop(&mut self) {
        // `Terminal::drop` and `ratatui::restore` report errors with `eprintln!`, which panics if the terminal is closed.
        if let Some(mut screen) = self.0.take()
            && screen.show_cursor().is_err()
        {
            std::mem::forget(screen);
        }
        drop(ratatui::try_restore());
    }
}

fn wait_for_quit(ended: &CancellationToken) -> io::Result<()> {
    while !ended.is_cancelled() {
        if event::poll(KEY_INTERVAL)?
            && let Some(key) = event::read()?.as_key_press_event()
            && matches!(
                (key.code, key.modifiers),
                (KeyCode::Char('q') | KeyCode::Esc, _) | (KeyCode::Char('c'), KeyModifiers::CONTROL)
            )
        {
            break;
        }
    }
    Ok(())
}

/// Updates the screen. Returns only if the terminal fails.
async fn refresh(screen: &mut DefaultTerminal, first: Admin, snapshot: Snapshot) -> io::Error {
    let mut source = SnapshotSource::new(first, snapshot);
    loop {
        let stale = source.is_stale.then(|| source.snapshot.at.elapsed());
        if let Err(error) = screen.draw(|frame| draw(frame, &source.snapshot, stale)) {
            return error;
        }
        sleep(REFRESH_INTERVAL).await;
        source.update().await;
    }
}

/// The latest snapshot, and the node that it is from.
struct SnapshotSource {
    /// The node that the user gave. It may be a load balancer, which the status doesn't list.
    first: Admin,
    current: Admin,
    snapshot: Snapshot,
    /// The latest status that names the cluster and its members. That of a starting node doesn't.
    known: Status,
    /// True if the last update has failed.
    is_stale: bool,
    /// Number of times that another node was tried.
    attempts: usize,
}

impl SnapshotSource {
    fn new(first: Admin, snapshot: Snapshot) -> Self {
        let known = snapshot.status.clone();
        Self { current: first.clone(), first, snapshot, known, is_stale: false, attempts: 0 }
    }

    /// Gets a newer snapshot. Tries another node first if the current one has failed, or has no controller: it may be
    /// cut off or drained while the cluster works.
    async fn update(&mut self) {
        if self.is_stale || !status::is_current(&self.snapshot.status) {
            let other = self.next_node();
            let is_better = |newer: &Snapshot| self.is_stale || status::is_current(&newer.status);
            if let Some(newer) = self.fetch_from(&other).await.filter(is_better) {
                self.current = other;
                return self.accept(newer);
            }
        }
        match self.fetch_from(&self.current).await {
            Some(newer) => self.accept(newer),
            None => self.is_stale = true,
        }
    }

    fn accept(&mut self, newer: Snapshot) {
        if newer.status.cluster.is_some() {
            self.known.clone_from(&newer.status);
        }
        (self.snapshot, self.is_stale) = (newer, false);
    }

    fn next_node(&mut self) -> Admin {
        let others = self.known.nodes.iter().filter(|node| node.id != self.snapshot.status.node);
        let addrs: Vec<_> = others.map(|node| node.public_addr.as_str()).chain([self.first.addr()]).collect();
        self.attempts += 1;
        self.first.at(addrs[(self.attempts - 1) % addrs.len()])
    }

    /// Returns `None` if the node fails, or belongs to another cluster.
    async fn fetch_from(&self, admin: &Admin) -> Option<Snapshot> {
        let newer = timeout(NODE_TIMEOUT, fetch(admin)).await.ok()?.ok()?;
        let clusters = self.known.cluster.as_ref().zip(newer.status.cluster.as_ref());
        clusters.is_none_or(|(known, found)| known.id == found.id).then_some(newer)
    }
}

async fn fetch(admin: &Admin) -> Result<Snapshot, Error> {
    let activity = admin.json(get_request("/v1/activity?seconds=300"));
    let (status, activity, events) = tokio::join!(admin.status(), activity, admin.events());
    // Sidecars and embedded nodes have no route for their activity.
    let activity = activity.unwrap_or_default();
    Ok(Snapshot { status: status?, activity, events: events?, at: Instant::now() })
}

/// Draws the dashboard. `stale` is the age of the snapshot if the last update has failed.
fn draw(frame: &mut Frame<'_>, snapshot: &Snapshot, stale: Option<Duration>) {
    let Snapshot { status, activity, .. } = snapshot;
    let node_rows = u16::try_from(status.nodes.len()).unwrap_or(u16::MAX).min(frame.area().height / 3);
    let [health, summary, charts, nodes, recent] = frame.area().layout(&Layout::vertical([
        Constraint::Length(2),
        Constraint::Length(1),
        Constraint::Length(7),
        Constraint::Length(node_rows + 3),
        Constraint::Fill(1),
    ]));
    frame.render_widget(Paragraph::new(health_line(status, stale)).wrap(Wrap { trim: true }), health);
    let (partitions, moves, node) = (status::counts(status), status.moves, &status.node);
    frame.render_widget(
        format!("partitions {partitions} | moves {moves} | seen by {node} | q quits"),
        summary,
    );

    let [left, right] = charts.layout(&Layout::horizontal([Constraint::Fill(1); 2]));
    let latest = activity.seconds.last().copied().unwrap_or_default();
    let title = format!("{} reads/s, {} writes/s, {} errors/s", latest.reads, latest.writes, latest.errors);
    chart(frame, left, title, &activity.seconds, |second| second.reads + second.writes);
    let title = format!("write p99 {}", milliseconds(latest.write_p99_us));
    chart(frame, right, title, &activity.seconds, |second| second.write_p99_us.unwrap_or_default());

    frame.render_widget(node_table(status, activity), nodes);
    let lines =
        snapshot.events.iter().rev().take(recent.height.into()).map(|event| events::line(event).into());
    let block = Block::bordered().title("Events, newest first");
    frame.render_widget(Paragraph::new(lines.collect::<Vec<Line<'_>>>()).block(block), recent);
}

fn health_line(status: &Status, stale: Option<Duration>) -> Line<'_> {
    let colour = match status.health.state.as_str() {
        _ if !terminal::has_colours() => Color::Reset,
        "healthy" => Color::Green,
        "degraded" => Color::Yellow,
        _ => Color::Red,
    };
    let warning = stale.map(|age| format!("STALE: no response for {} s. Last known: ", age.as_secs()));
    let sentence = Span::styled(&status.health.sentence, Style::new().fg(colour).bold());
    Line::from_iter(warning.map(Span::from).into_iter().chain([sentence]))
}

fn chart(
    frame: &mut Frame<'_>,
    area: Rect,
    title: String,
    seconds: &[ActivitySecond],
    value: fn(&ActivitySecond) -> u64,
) {
    let shown = &seconds[seconds.len().saturating_sub(area.width.saturating_sub(2).into())..];
    let block = Block::bordered().title(title).title_bottom(format!("last {} s", shown.len()));
    frame.render_widget(Sparkline::default().block(block).data(shown.iter().map(value)), area);
}

fn node_table(status: &Status, activity: &Activity) -> Table<'static> {
    let rows = status.nodes.iter().map(|node| {
        let latest = activity.nodes.iter().find(|active| active.node == node.id).map(|active| active.latest);
        Row::new([
            node.id.clone(),
            status::node_status(status, node),
            if node.is_controller { "controller".to_owned() } else { node.raft.clone() },
            node.leaders.to_string(),
            node.replicas.to_string(),
            table::or_dash(latest.map(|latest| latest.reads + latest.writes)),
            milliseconds(latest.and_then(|latest| latest.write_p99_us)),
        ])
    });
    let head = Row::new(["NODE", "STATUS", "CONTROL", "LEADS", "HOLDS", "REQUESTS/S", "WRITE P99"]);
    let widths = [4, 3, 3, 2, 2, 3, 3].map(Constraint::Fill);
    Table::new(rows, widths).header(head.style(Style::new().bold())).block(Block::bordered().title("Nodes"))
}

fn milliseconds(micros: Option<u64>) -> String {
    table::or_dash(micros.map(|micros| format!("{:.1} ms", micros as f64 / 1_000.0)))
}

#[cfg(test)]
mod tests {
    use axum::Json;
    use axum::routing::get;
    use clusterkit_api::activity::NodeActivity;
    use clusterkit_api::cluster::{Cluster, EventList, Health, NodeStatus, Reason};
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    /// Serves a fixed status, and returns a client for it.
    async fn fake_node(status: Status) -> Admin {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let admin = Admin::new(&listener.local_addr().expect("an address").to_string()).expect("a URL");
        let header = [("ck-topology", "1")];
        let routes = axum::Router::new()
            .route("/v1/status", get(async move || (header, Json(status))))
            .route("/v1/events", get(async move || (header, Json(EventList::default()))));
        tokio::spawn(axum::serve(listener, routes).into_future());
        admin
    }

    fn status(node: &str, cluster: Option<&str>, reasons: &[&str]) -> Status {
        let cluster = cluster.map(|id| Cluster { id: id.into(), ..Cluster::default() });
        let reasons = reasons.iter().map(|code| Reason { code: (*code).into(), ..Reason::default() });
        let health = Health { reasons: reasons.collect(), ..Health::default() };
        Status { node: node.into(), cluster, health, ..Status::default() }
    }

    /// Returns the node that is shown after an update, if the snapshot is `own` and the other member responds with `other`.
    async fn shown_after_update(mut own: Status, is_stale: bool, other: Status) -> String {
        let public_addr = fake_node(other).await.addr().to_owned();
        own.nodes.push(NodeStatus { public_addr, ..NodeStatus::default() });
        let first = fake_node(own).await;
        let snapshot = fetch(&first).await.expect("a snapshot");
        let mut source = SnapshotSource { is_stale, ..SnapshotSource::new(first, snapshot) };
        source.update().await;
        assert!(source.known.cluster.is_some(), "a starting node doesn't replace the known members");
        source.snapshot.status.node
    }

    #[tokio::test]
    async fn a_failed_node_is_not_replaced_by_a_node_of_another_cluster() {
        for (cluster, shown) in [(Some("x"), "b"), (Some("y"), "a"), (None, "b")] {
            assert_eq!(
                shown_after_update(status("a", Some("x"), &[]), true, status("b", cluster, &[])).await,
                shown
            );
        }
    }

    #[tokio::test]
    async fn a_node_without_a_controller_is_replaced_by_a_node_that_has_one() {
        for (reasons, shown) in [(&[][..], "b"), (&["no_controller"], "a")] {
            let own = status("a", Some("x"), &["no_controller"]);
            assert_eq!(shown_after_update(own, false, status("b", Some("x"), reasons)).await, shown);
        }
    }

    fn screen(width: u16, height: u16, stale: Option<Duration>) -> String {
        let node = |id: &str, status: &str| NodeStatus {
            id: id.into(),
            status: status.into(),
            ..NodeStatus::default()
        };
        let health = Health {
            state: "degraded".into(),
            sentence: "degraded: node-2 is dead".into(),
            reasons: Vec::new(),
        };
        let latest =
            ActivitySecond { reads: 7, writes: 500, write_p99_us: Some(2_560), ..ActivitySecond::default() };
        let snapshot = Snapshot {
            status: Status {
                health,
                nodes: vec![node("node-1", "alive"), node("node-2", "dead")],
                ..Status::default()
            },
            activity: Activity {
                seconds: vec![latest],
                nodes: vec![NodeActivity { node: "node-1".into(), latest }],
            },
            events: vec![Event {
                kind: "node_failed".into(),
                node: Some("node-2".into()),
                ..Event::default()
            }],
            at: Instant::now(),
        };
        let mut terminal = Terminal::new(TestBackend::new(width, height)).expect("a terminal");
        terminal.draw(|frame| draw(frame, &snapshot, stale)).expect("drawn");
        terminal.backend().to_string()
    }

    #[test]
    fn the_dashboard_shows_health_rates_nodes_and_events() {
        let text = screen(80, 24, None);
        for part in [
            "degraded: node-2 is dead",
            "7 reads/s, 500 writes/s",
            "write p99 2.6 ms",
            " 507 ",
            "node_failed",
        ] {
            assert!(text.contains(part), "{part:?} in\n{text}");
        }
        assert!(!text.contains("STALE"), "{text}");
    }

    #[test]
    fn old_data_is_marked_even_on_a_tiny_terminal() {
        assert!(screen(30, 8, Some(Duration::from_secs(4))).contains("STALE: no response for 4 s"));
    }
}
