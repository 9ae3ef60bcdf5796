//! Checks the metrics of running nodes, the alert rules and the Grafana dashboard, with promtool.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::Command;

use serde_json::{Value, json};

use crate::nodes::{self, Client};
use crate::steps::{StepError, run_command};
use crate::tools::Workspace;

const ALERTS: &str = "deploy/prometheus/alerts.yml";
const ALERT_TESTS: &str = "deploy/prometheus/alerts.test.yml";
const DASHBOARD: &str = "deploy/grafana/dashboard.json";

/// Runs all checks.
pub fn run(workspace: &Workspace) -> Result<(), StepError> {
    let (tool, dir) = (workspace.tool("promtool")?, workspace.empty_dir("promlint")?);
    let promtool = |line: &str| {
        let mut command = Command::new(&tool);
        command.args(line.split(' ')).current_dir(&workspace.root);
        command
    };
    let nodes = nodes::start(&workspace.server, &dir, 8, nodes::CHECK_OPTIONS)?;
    let mut client = Client::new(nodes[0].public);
    client.request("PUT /v1/kv/key", b"value")?;
    client.request("POST /v1/queues/queue/enqueue", br#"{"payload": 1}"#)?;
    let metrics = client.request("GET /metrics", b"")? + &client.request("GET /metrics/partitions", b"")?;
    fs::write(dir.join("metrics.txt"), &metrics)?;
    println!("Checking the metrics of a node");
    run_command(promtool("check metrics").stdin(File::open(dir.join("metrics.txt"))?))?;
    run_command(&mut promtool("check config deploy/prometheus/prometheus.yml"))?;
    run_command(promtool("test rules").arg(ALERT_TESTS))?;

    let read = |path: &str| fs::read_to_string(workspace.root.join(path));
    let (alerts, dashboard) = (read(ALERTS)?, read(DASHBOARD)?);
    let parsed: Value = serde_json::from_str(&dashboard).map_err(std::io::Error::other)?;
    // promtool checks only rules, so each query of the dashboard becomes a rule. JSON is valid YAML.
    let queries = queries(&parsed);
    let rule = |(number, query): (usize, &String)| json!({ "record": format!("query{number}"), "expr": query.replace("$__rate_interval", "1m") });
    let rules = json!({ "groups": [{ "name": "dashboard", "rules": queries.iter().enumerate().map(rule).collect::<Vec<_>>() }] });
    fs::write(dir.join("dashboard.yml"), rules.to_string())?;
    run_command(promtool("check rules").arg(dir.join("dashboard.yml")))?;
    fs::write(dir.join("outage.yml"), outage_test(&parsed).to_string())?;
    run_command(promtool("test rules").arg(dir.join("outage.yml")))?;

    let unknown = unknown_metrics(&(alerts.clone() + &dashboard), &metrics).into_iter();
    let mut problems: Vec<_> = unknown.map(|name| format!("no node exports {name}")).collect();
    for path in [ALERT_TESTS, "docs/monitoring.md"] {
        let text = read(path)?;
        let names = alerts.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
        problems.extend(
            names.filter(|name| !text.contains(name)).map(|name| format!("{name} is missing in {path}")),
        );
    }
    StepError::unless_empty(problems)
}

/// Returns a test for promtool: while no node is ready, the counts of the dashboard have no value. A 0 would look healthy.
fn outage_test(dashboard: &Value) -> Value {
    let panels = dashboard["panels"].as_array().into_iter().flatten();
    let counts = panels.filter(|panel| panel["type"] == "stat" && panel["title"] != "Nodes ready");
    let checks: Vec<_> =
        counts.flat_map(queries).map(|query| json!({ "expr": query, "exp_samples": [] })).collect();
    let series = ["clusterkit_ready", "clusterkit_moves_running", "clusterkit_queue_dead_jobs"]
        .map(|name| json!({ "series": format!(r#"{name}{{job="$job", instance="a"}}"#), "values": "0" }));
    json!({ "tests": [{ "input_series": series, "promql_expr_test": checks }] })
}

/// Returns all values of fields named `expr`.
fn queries(json: &Value) -> Vec<String> {
    match json {
        Value::Array(items) => items.iter().flat_map(queries).collect(),
        Value::Object(fields) => {
            let own = fields.get("expr").and_then(Value::as_str).map(str::to_owned);
            own.into_iter().chain(fields.values().flat_map(queries)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the names of metrics in `text` for which the scrape `metrics` has no family.
fn unknown_metrics(text: &str, metrics: &str) -> BTreeSet<String> {
    let words = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    let is_known =
        |name: &str| metrics.contains(&format!("# TYPE {} ", name.strip_suffix("_bucket").unwrap_or(name)));
    words.filter(|word| word.starts_with("clusterkit_") && !is_known(word)).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_metric_is_found() {
        let metrics = "# TYPE clusterkit_nodes gauge\n# TYPE clusterkit_sync_seconds histogram\n";
        let text = "clusterkit_nodes{a} + rate(clusterkit_sync_seconds_bucket[1m]) + clusterkit_node";
        assert_eq!(unknown_metrics(text, metrics), BTreeSet::from(["clusterkit_node".to_owned()]));
    }
}
