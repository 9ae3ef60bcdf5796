//! Runs clients of Amazon SQS against real nodes. Their cases are in `clients/sqs`.

use std::process::Stdio;

use clusterkit_client::Admin;
use clusterkit_client::access::{CreatedToken, NewToken};
use hyper::Request;
use hyper::header::CONTENT_TYPE;

use crate::driver::Language;
use crate::live::Cluster;
use crate::{CASE_TIMEOUT, Options, Results};

/// The clients, and the programs that install them. `--short` runs the first two.
const CLIENTS: [(&str, &str); 4] =
    [("boto3", "python3"), ("aws-sdk-js", "npm"), ("sqs-consumer", "npm"), ("celery", "python3")];

pub(crate) async fn check(options: &Options, results: &mut Results) {
    let cluster = Cluster::start(&options.server, 0).await;
    let url = format!("http://{}", cluster.seeds[0]);
    let role = Request::put("/v1/roles/team").header(CONTENT_TYPE, "application/json");
    let role = role.body(r#"{"permissions":["queue:team:write"]}"#.into()).unwrap();
    cluster.admin.json::<serde_json::Value>(role).await.unwrap();
    let (admin, team) = (token(&cluster.admin, "admin").await, token(&cluster.admin, "team").await);
    let (key, team_key) = (admin.access_key.unwrap(), team.access_key.unwrap());
    let variables = [
        ("AWS_ENDPOINT_URL_SQS", format!("{url}/sqs")),
        ("AWS_ACCESS_KEY_ID", key.id),
        ("AWS_SECRET_ACCESS_KEY", key.secret),
        ("CK_URL", url),
        ("TEAM_KEY_ID", team_key.id),
        ("TEAM_SECRET", team_key.secret),
        ("TEAM_TOKEN_ID", team.info.id),
    ];
    for (client, program) in CLIENTS.into_iter().take(if options.short { 2 } else { CLIENTS.len() }) {
        let scripts = Language::new(options, "sqs", Some(program));
        if scripts.missing_program().is_some() {
            println!("{client:<12} skipped: {program} is not installed");
            continue;
        }
        let mut script = scripts.script(client);
        let output =
            tokio::time::timeout(CASE_TIMEOUT, script.envs(variables.clone()).stdin(Stdio::null()).output());
        let output = output.await.expect("the cases end in time").unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        let has_run = output.status.success() && !text.is_empty();
        if !has_run || text.contains("FAILED") {
            eprintln!("{}", String::from_utf8_lossy(&output.stderr));
        }
        for line in text.lines().chain((!has_run).then_some("FAILED the_cases_run")) {
            let (outcome, name) = line.split_once(' ').unwrap_or(("FAILED", line));
            results.add((client, "real nodes"), name, outcome == "ok");
        }
    }
}

/// Creates a user with the role of the same name, and returns a token of the user.
async fn token(admin: &Admin, name: &str) -> CreatedToken {
    admin.set_user(name, &[name]).await.unwrap();
    admin.create_token(&NewToken { user: Some(name.to_owned()), ..NewToken::default() }).await.unwrap()
}
