//! Health routes: liveness and readiness probes of the node, and the health of the cluster.

use axum::Json;
use axum::extract::{RawQuery, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use clusterkit_api::cluster::Health;
use clusterkit_core::handoff;
use clusterkit_core::id::PartitionId;
use serde::Serialize;
use utoipa::{IntoParams, ToSchema};

use super::endpoint::{JSON, TEXT};
use super::{Api, Endpoint};
use crate::handle::ClusterKit;
use crate::node::{Phase, Shared};

pub(super) fn endpoints() -> Vec<Endpoint<Api>> {
    let live = |endpoint: Endpoint<Api>| {
        endpoint.query::<ProbeQuery>().json::<Live>("Node is alive.").text(TEXT, "Node is alive.").probe()
    };
    vec![
        live(Endpoint::get("/livez", livez)).summary("Liveness probe: checks only that this node runs."),
        live(Endpoint::get("/healthz", livez)).summary("Liveness probe, the same as `/livez`."),
        Endpoint::get("/readyz", readyz)
            .summary("Readiness probe: status 503 while the node isn't ready for traffic.")
            .query::<ProbeQuery>()
            .json::<Ready>("The node is ready for traffic.")
            .text(TEXT, "The node is ready for traffic.")
            .probe(),
        Endpoint::get("/ready", ready)
            .summary("Readiness probe, the same as `/readyz` but always JSON.")
            .query::<ProbeQuery>()
            .json::<Ready>("The node is ready for traffic.")
            .probe(),
        Endpoint::get("/health", health)
            .summary("Returns the health of the cluster. The status is always 200.")
            .json::<HealthResponse>("Health of the cluster, with reasons."),
        Endpoint::get("/health/detailed", detailed)
            .summary("Returns the health of the cluster and the state of this node.")
            .json::<HealthDetailed>("Health of the cluster, with reasons."),
    ]
}

/// Query of a probe. Handlers parse it by hand, because a probe must not fail because of its query.
#[derive(IntoParams)]
#[allow(dead_code)]
pub(super) struct ProbeQuery {
    /// Lists every check, even if all passed.
    verbose: Option<String>,
    /// Names of checks to skip, separated by commas.
    exclude: Option<String>,
}

/// Result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
struct Check {
    name: &'static str,
    ok: bool,
    /// `ok`, or the reason why the check failed. Can be a warning if the check passed.
    message: String,
}

fn check(name: &'static str, ok: bool, wrong: &str) -> Check {
    Check { name, ok, message: if ok { "ok" } else { wrong }.to_owned() }
}

/// Returns true if clients may send requests to this node. `/readyz` uses the same checks.
pub(crate) fn is_ready(shared: &Shared) -> bool {
    passed(&member_checks(shared))
}

fn ready_checks(ck: &ClusterKit) -> Vec<Check> {
    let late = ck.protocol().hooks_in_progress().into_iter().filter(|status| status.overdue_since.is_some());
    let late: Vec<_> = late.map(|status| (status.stage, status.partition)).collect();
    let mut checks = member_checks(ck.shared());
    checks.push(hooks_check(&late));
    checks
}

/// Checks that the node is a working member of its cluster.
fn member_checks(shared: &Shared) -> Vec<Check> {
    let phase = shared.phase.borrow().clone();
    let joined = matches!(phase, Phase::Registering | Phase::Ready);
    let registered = matches!(phase, Phase::Ready);
    let wait = shared.start_wait();
    let serving = !registered || wait.is_none();
    let waits_for = wait.map_or_else(|| "the node has stopped".to_owned(), |wait| wait.to_string());
    vec![
        check("joined", joined, "not a member of its cluster"),
        check("registered", registered, &waits_for),
        check("serving", serving, &waits_for),
        check("controller", shared.has_controller(), "not reachable"),
        check("staying", !shared.closing.is_cancelled(), "the node is about to stop"),
    ]
}

/// Reports overdue hooks as a warning. The check always passes, because the node still serves the
/// partitions that it leads.
fn hooks_check(late: &[(handoff::Stage, PartitionId)]) -> Check {
    let message = match late {
        [] => "ok".to_owned(),
        [(stage, partition)] => format!("{stage} of {partition} is past its deadline"),
        [(stage, partition), others @ ..] => {
            format!("{stage} of {partition} and {} more are past their deadlines", others.len())
        }
    };
    Check { name: "hooks", ok: true, message }
}

/// Options of a probe request.
#[derive(Debug, Default, PartialEq, Eq)]
struct Probe {
    verbose: bool,
    excluded: Vec<String>,
    json: bool,
}

impl Probe {
    fn of(query: Option<&str>, headers: &HeaderMap) -> Self {
        let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
        let json = accept.is_some_and(|accept| accept.contains(JSON));
        let mut probe = Self { json, ..Self::default() };
        for pair in query.unwrap_or_default().split('&') {
            match pair.split_once('=').unwrap_or((pair, "")) {
                ("verbose", value) => probe.verbose = !matches!(value, "0" | "false"),
                ("exclude", names) => probe.excluded.extend(names.split(',').map(ToOwned::to_owned)),
                _ => {}
            }
        }
        probe
    }

    fn left(&self, checks: Vec<Check>) -> Vec<Check> {
        checks.into_iter().filter(|check| !self.excluded.iter().any(|name| name == check.name)).collect()
    }

    /// Formats the checks as lines if the client asked for them or one failed, otherwise as `ok`.
    fn text(&self, what: &str, checks: &[Check]) -> String {
        let passed = passed(checks);
        if passed && !self.verbose {
            return "ok".to_owned();
        }
        let lines: String = checks
            .iter()
            .map(|check| {
                let sign = if check.ok { '+' } else { '-' };
                format!("[{sign}]{} {}\n", check.name, check.message)
            })
            .collect();
        format!("{lines}{what} check {}\n", if passed { "passed" } else { "failed" })
    }
}

fn passed(checks: &[Check]) -> bool {
    checks.iter().all(|check| check.ok)
}

fn status_code(checks: &[Check]) -> StatusCode {
    if passed(checks) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

/// Result of the liveness probe.
#[derive(Debug, Serialize, ToSchema)]
struct Live {
    /// `ok` or `failed`.
    status: &'static str,
    checks: Vec<Check>,
}

async fn livez(State(api): State<Api>, headers: HeaderMap, RawQuery(query): RawQuery) -> Response {
    let probe = Probe::of(query.as_deref(), &headers);
    let stopped = matches!(*api.ck.shared().phase.borrow(), Phase::Stopped(_));
    let checks = probe.left(vec![check("running", !stopped, "the node has stopped")]);
    if probe.json {
        let status = if passed(&checks) { "ok" } else { "failed" };
        return (status_code(&checks), Json(Live { status, checks })).into_response();
    }
    (status_code(&checks), probe.text("livez", &checks)).into_response()
}

/// Result of the readiness probe.
#[derive(Debug, Serialize, ToSchema)]
struct Ready {
    ready: bool,
    /// `ready`, or the checks that failed.
    message: String,
    /// Number of live nodes.
    nodes: usize,
    /// Number of partitions.
    partitions: usize,
    /// Number of partitions that have a leader.
    valid_partitions: usize,
    checks: Vec<Check>,
}

async fn readyz(State(api): State<Api>, headers: HeaderMap, RawQuery(query): RawQuery) -> Response {
    let probe = Probe::of(query.as_deref(), &headers);
    let checks = probe.left(ready_checks(&api.ck));
    if probe.json {
        return readiness(&api.ck, checks);
    }
    (status_code(&checks), probe.text("readyz", &checks)).into_response()
}

async fn ready(State(api): State<Api>, headers: HeaderMap, RawQuery(query): RawQuery) -> Response {
    let probe = Probe::of(query.as_deref(), &headers);
    readiness(&api.ck, probe.left(ready_checks(&api.ck)))
}

fn readiness(ck: &ClusterKit, checks: Vec<Check>) -> Response {
    let failed = checks.iter().filter(|check| !check.ok);
    let failed: Vec<_> = failed.map(|check| format!("{}: {}", check.name, check.message)).collect();
    let topology = ck.topology();
    let response = Ready {
        ready: failed.is_empty(),
        message: if failed.is_empty() { "ready".to_owned() } else { failed.join("; ") },
        nodes: ck.nodes().len(),
        partitions: topology.partitions.len(),
        valid_partitions: topology.partitions.iter().filter(|record| record.leader.is_some()).count(),
        checks,
    };
    (status_code(&response.checks), Json(response)).into_response()
}

/// Health of the cluster in a short format.
#[derive(Debug, Serialize, ToSchema)]
struct HealthResponse {
    /// Always `true`: the node could answer.
    success: bool,
    /// Health of the cluster: `healthy`, `degraded` or `unavailable`.
    message: String,
    /// Health of the cluster, the same value as in `message`.
    status: String,
    node_id: String,
    /// Number of partitions.
    partitions: usize,
    #[serde(flatten)]
    health: Health,
}

async fn health(State(api): State<Api>) -> Json<HealthResponse> {
    let health = Health::new(&api.ck.health(), &api.ck.topology());
    Json(HealthResponse {
        success: true,
        message: health.state.clone(),
        status: health.state.clone(),
        node_id: api.ck.node_id().to_string(),
        partitions: api.ck.topology().partitions.len(),
        health,
    })
}

/// Health of the cluster and the state of the node that answers.
#[derive(Debug, Serialize, ToSchema)]
struct HealthDetailed {
    /// True if the cluster is healthy.
    healthy: bool,
    node_id: String,
    node_name: String,
    /// True if this node is the controller.
    is_leader: bool,
    node_count: usize,
    partition_count: usize,
    /// State of this node in the control plane's Raft group.
    raft_state: &'static str,
    /// How long the node has served this interface, in seconds, for example `30s`.
    uptime: String,
    #[serde(flatten)]
    health: Health,
}

async fn detailed(State(api): State<Api>) -> Json<HealthDetailed> {
    let (health, topology) = (api.ck.health(), api.ck.topology());
    let control_plane = api.ck.protocol().control_plane();
    Json(HealthDetailed {
        healthy: health.is_healthy(),
        node_id: api.ck.node_id().to_string(),
        node_name: api.ck.node_id().to_string(),
        is_leader: control_plane.controller.as_ref() == Some(api.ck.node_id()),
        node_count: topology.nodes.len(),
        partition_count: topology.partitions.len(),
        raft_state: control_plane.state,
        uptime: api.uptime(),
        health: Health::new(&health, &topology),
    })
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn checks() -> Vec<Check> {
        vec![check("joined", true, ""), check("controller", false, "not reachable")]
    }

    #[test]
    fn failed_checks_are_always_listed() {
        let expect = "[+]joined ok\n[-]controller not reachable\nreadyz check failed\n";
        assert_eq!(Probe::default().text("readyz", &checks()), expect);
        assert_eq!(status_code(&checks()), StatusCode::SERVICE_UNAVAILABLE);
    }

    #[test]
    fn overdue_hooks_are_reported_but_the_check_passes() {
        let late = [(handoff::Stage::CatchUp, PartitionId(5)), (handoff::Stage::Seal, PartitionId(7))];
        let check = |late: &[(handoff::Stage, PartitionId)], expect: &str| {
            let found = hooks_check(late);
            assert_eq!((found.ok, found.message.as_str()), (true, expect));
        };
        check(&[], "ok");
        check(&late[..1], "catch_up of partition-5 is past its deadline");
        check(&late, "catch_up of partition-5 and 1 more are past their deadlines");
    }

    #[test]
    fn excluded_checks_are_skipped() {
        let probe = Probe::of(Some("verbose&exclude=controller,x"), &HeaderMap::new());
        let left = probe.left(checks());
        assert_eq!(status_code(&left), StatusCode::OK);
        assert_eq!(probe.text("readyz", &left), "[+]joined ok\nreadyz check passed\n");
    }

    #[test]
    fn passed_probe_answers_ok_unless_json_is_requested() {
        let well = [check("joined", true, "")];
        assert_eq!(Probe::default().text("livez", &well), "ok");
        let mut headers = HeaderMap::new();
        headers.insert(header::ACCEPT, HeaderValue::from_static("application/json"));
        assert_eq!(Probe::of(None, &headers), Probe { json: true, ..Probe::default() });
    }
}
