//! Tries every HTTP route, gRPC method and command with every kind of credential. `cargo xtask authz` runs these tests.

mod rows;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::{fs, thread};

use clusterkit::security::Verb;

use self::rows::{
    COMMANDS, LOCAL_COMMANDS, LONG_COMMANDS, Needs, PARAMETERS, ROUTES, SQS_ACTIONS, SQS_BODY, SQS_ROUTES,
};
use crate::harness::{eventually, run};
use crate::secure::{Credential, SecureCluster};

/// If this variable is set, commands are run with all credentials. Otherwise each runs with one that lacks the permission.
const ALL_COMMANDS: &str = "CLUSTERKIT_AUTHZ_ALL";
/// Number of requests at the same time. A node holds each request with an unknown token for half a second.
const THREADS: usize = 16;

/// A sender of requests, and what it may do in the default namespace and in the cluster.
struct Sender {
    name: &'static str,
    credential: Credential,
    is_valid: bool,
    /// The services and the highest verb that the sender has for them.
    may: (&'static [&'static str], Verb),
    writes_elsewhere: bool,
}

impl Sender {
    fn may(&self, needs: Needs) -> bool {
        let (services, highest) = self.may;
        match needs {
            Needs::Nothing => true,
            Needs::Credential => self.is_valid,
            Needs::AnyWrite => self.writes_elsewhere || (highest >= Verb::Write && services.contains(&"kv")),
            Needs::Permission(service, verb) => services.contains(&service) && verb <= highest,
        }
    }
}

fn senders(cluster: &SecureCluster) -> Vec<Sender> {
    const ALL: &[&str] = &["bench", "cluster", "graph", "kv", "queue"];
    let sender =
        |name, credential, may| Sender { name, credential, is_valid: true, may, writes_elsewhere: false };
    let invalid =
        |name, credential| Sender { is_valid: false, ..sender(name, credential, (&[], Verb::Read)) };
    let user = |name, permission, may| sender(name, cluster.user(name, permission), may);
    let token = |args: &[&str]| cluster.admin(&[&["token", "create", "-o", "json"], args].concat()).json();
    let text = |created: &serde_json::Value| {
        Credential::Token(created["token"].as_str().expect("a token").to_owned())
    };
    let mut senders = vec![
        Sender { writes_elsewhere: true, ..user("other-namespace", "*:other*:admin", (&[], Verb::Read)) },
        user("reader", "*:*:read", (ALL, Verb::Read)),
        user("writer", "*:*:write", (ALL, Verb::Write)),
        user("admin", "*:*:admin", (ALL, Verb::Admin)),
        user("kv-admin", "kv:default:admin", (&["kv"], Verb::Admin)),
        user("cluster-admin", "cluster:*:admin", (&["cluster"], Verb::Admin)),
        sender("node certificate", cluster.node_certificate(), (&["cluster"], Verb::Read)),
        invalid("none", Credential::None),
        invalid(
            "other cluster",
            Credential::Token(run(&["token", "create", "--founding"]).stdout.trim().to_owned()),
        ),
        invalid("join token", text(&token(&["--join"]))),
    ];
    let revoked = token(&["--user", "admin"]);
    cluster.admin(&["token", "revoke", revoked["info"]["id"].as_str().expect("an id")]);
    senders.extend([
        invalid("revoked", text(&revoked)),
        invalid("expired", text(&token(&["--user", "admin", "--ttl", "1ms"]))),
    ]);
    // Changes reach the other node a moment later.
    for sender in &senders {
        let status = || cluster.send(1, &sender.credential, "GET /v1/topology", &[], b"").status();
        eventually(sender.name, || (status() == if sender.is_valid { 200 } else { 401 }).then_some(()));
    }
    senders
}

/// Calls `is_denied` for each row and sender, and fails unless exactly the senders without the permission are denied.
fn check<T: Sync + std::fmt::Debug>(
    cases: Vec<(Needs, &T, &Sender)>,
    is_denied: impl Fn(&T, &Sender) -> (bool, String) + Sync,
) {
    let count = cases.len();
    let (cases, wrong) = (Mutex::new(cases), Mutex::new(Vec::new()));
    let next = || cases.lock().expect("no panic").pop();
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some((needs, row, sender)) = next() {
                    let (is_denied, response) = is_denied(row, sender);
                    if is_denied == sender.may(needs) {
                        let what = if is_denied { "denied" } else { "not denied" };
                        wrong
                            .lock()
                            .expect("no panic")
                            .push(format!("{row:?} for {}: {what}: {response}", sender.name));
                    }
                }
            });
        }
    });
    let wrong = wrong.into_inner().expect("no panic");
    println!("{count} combinations, {} unexpected results", wrong.len());
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn all<'a, T>(rows: &'a [(Needs, T)], senders: &'a [Sender]) -> Vec<(Needs, &'a T, &'a Sender)> {
    rows.iter().flat_map(|(needs, row)| senders.iter().map(move |sender| (*needs, row, sender))).collect()
}

/// The two nodes have no partition in common, and each request goes to both. So one of them forwards it.
#[test]
fn every_route_and_method_denies_exactly_the_credentials_without_its_permission() {
    let cluster = SecureCluster::start(2);
    let senders = senders(&cluster);
    let send =
        |sender: &Sender, request: &str, headers: &[&str], body: &[u8], is_denied: fn(&str) -> bool| {
            // An invalid credential is refused before anything could be forwarded.
            let heads: Vec<_> = (usize::from(!sender.is_valid)..2)
                .map(|node| {
                    // A busy node may lose contact with the controller, and then can't be sure that a token is invalid.
                    let is_sure = |head: &String| {
                        sender.is_valid
                            || !(head.starts_with("HTTP/1.1 503") || head.contains("grpc-status: 14"))
                    };
                    eventually(request, || {
                        Some(cluster.send(node, &sender.credential, request, headers, body).head)
                            .filter(is_sure)
                    })
                })
                .collect();
            assert_eq!(
                heads.iter().any(|head| is_denied(head)),
                heads.iter().all(|head| is_denied(head)),
                "{heads:?}"
            );
            (is_denied(&heads[0]), heads[0].replace("\r\n", "; "))
        };

    let routes: Vec<_> =
        ROUTES.iter().flat_map(|(needs, lines)| lines.lines().map(|line| (*needs, line.trim()))).collect();
    let listed = routes.iter().map(|(_, line)| line.split([' ', '?']).take(2).collect::<Vec<_>>().join(" "));
    let listed: BTreeSet<_> = listed.chain(SQS_ROUTES.map(|path| format!("POST {path}"))).collect();
    let document = cluster.send(0, &cluster.founder(), "GET /v1/openapi.json", &[], b"").read_body().json();
    let paths = document["paths"].as_object().expect("paths").iter();
    let served = paths.flat_map(|(path, methods)| {
        methods
            .as_object()
            .expect("methods")
            .keys()
            .map(move |method| format!("{} {path}", method.to_uppercase()))
    });
    assert_eq!(
        served.collect::<BTreeSet<_>>().symmetric_difference(&listed).collect::<Vec<_>>(),
        [""; 0],
        "add a row"
    );
    check(all(&routes, &senders), |line, sender| {
        let mut parts = line.splitn(3, ' ');
        let request = parts.by_ref().take(2).collect::<Vec<_>>().join(" ");
        let request = with_parameters(request);
        let body = parts.next().unwrap_or_default().as_bytes();
        let is_denied = |head: &str| head.starts_with("HTTP/1.1 401") || head.starts_with("HTTP/1.1 403");
        send(sender, &request, &["content-type: application/json"], body, is_denied)
    });

    check_sqs(&cluster, &senders);

    let methods: Vec<_> =
        rows::methods().into_iter().map(|(needs, path, message)| (needs, (path, message))).collect();
    let listed =
        methods.iter().map(|(_, (path, _))| path.clone()).filter(|path| path.starts_with("/clusterkit."));
    assert_eq!(
        listed.collect::<BTreeSet<_>>().symmetric_difference(&grpc_methods()).collect::<Vec<_>>(),
        [""; 0],
        "add a row"
    );
    check(all(&methods, &senders), |(path, message), sender| {
        let frame =
            [&[0, 0, 0, 0, u8::try_from(message.len()).expect("a short message")], &message[..]].concat();
        let is_denied = |head: &str| head.contains("grpc-status: 7\r") || head.contains("grpc-status: 16\r");
        send(sender, &format!("POST {path}"), &["content-type: application/grpc"], &frame, is_denied)
    });
}

fn with_parameters(request: String) -> String {
    PARAMETERS.iter().fold(request, |request, (name, value)| request.replace(name, value))
}

/// Tries the actions of the SQS protocol with tokens. `cargo xtask clients sqs` tries signatures.
fn check_sqs(cluster: &SecureCluster, senders: &[Sender]) {
    let actions =
        SQS_ACTIONS.iter().flat_map(|(needs, actions)| actions.split(' ').map(|action| (*needs, action)));
    let rows: Vec<_> = actions
        .zip(SQS_ROUTES.iter().cycle())
        .map(|((needs, action), path)| (needs, (action, *path)))
        .collect();
    let founder = cluster.founder();
    check(all(&rows, senders), |(action, path), sender| {
        let queue = format!("{action}-{}", sender.name.replace(' ', "-"));
        if sender.is_valid && *action != "CreateQueue" {
            let (enqueue, json) =
                (format!("POST /v1/queues/{queue}/enqueue"), "content-type: application/json");
            let status = || cluster.send(0, &founder, &enqueue, &[json], br#"{"payload":1}"#).status();
            eventually(&enqueue, || (status() < 300).then_some(()));
        }
        let (request, target) =
            (with_parameters(format!("POST {path}")), format!("x-amz-target: AmazonSQS.{action}"));
        let body = SQS_BODY.replace("QUEUE", &queue);
        let send = || cluster.send(1, &sender.credential, &request, &[&target], body.as_bytes()).read_body();
        let reply = eventually(&request, || Some(send()).filter(|reply| reply.status() != 503));
        // A batch reports the denial of each entry.
        (reply.status() == 403 || reply.body.contains("AccessDenied"), reply.body)
    });
}

/// Returns the paths of the methods in the schemas of the server's services.
fn grpc_methods() -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto/clusterkit");
    let mut methods = BTreeSet::new();
    for entry in fs::read_dir(&root).expect("the schemas") {
        let package = entry.expect("a schema").file_name().into_string().expect("a name");
        let schema =
            fs::read_to_string(root.join(format!("{package}/v1/{package}.proto"))).expect("a schema");
        let after = |word| {
            schema.lines().filter_map(move |line| line.trim().strip_prefix(word)?.split([' ', '(']).next())
        };
        // Only programs with their own storage serve copies of partitions.
        let service = after("service ").find(|service| *service != "MigrationService");
        methods.extend(service.into_iter().flat_map(|service| {
            after("rpc ")
                .map(|method| format!("/clusterkit.{package}.v1.{service}/{method}"))
                .collect::<Vec<_>>()
        }));
    }
    methods
}

#[test]
fn every_command_reports_that_a_permission_is_missing() {
    let cluster = SecureCluster::start(2);
    let has_all = std::env::var_os(ALL_COMMANDS).is_some();
    let commands: Vec<_> =
        COMMANDS.iter().flat_map(|(needs, lines)| lines.split(", ").map(|line| (*needs, line))).collect();
    for verb in verbs(&[]) {
        let has_row = commands.iter().any(|(_, line)| format!("{line} ").starts_with(&format!("{verb} ")));
        assert!(has_row || LOCAL_COMMANDS.contains(&verb.as_str()), "add a row for `{verb}`");
    }
    let write = |name: &str, line: &str| {
        fs::write(cluster.home.path().join(name), format!("{line}\n")).expect("a file");
    };
    write("keys.ndjson", r#"{"key":"k","value_base64":"MQ=="}"#);
    write(
        "jobs.ndjson",
        r#"{"id":"1-3-3-0","state":"ready","at_ms":1,"payload":1,"headers":{},"priority":0,"tries":0,"max_retries":3,"enqueued_at_ms":1}"#,
    );
    write("graph.ndjson", r#"{"node":{"id":"n","properties":{}}}"#);
    let senders = senders(&cluster);
    let mut cases = all(&commands, &senders);
    cases.retain(|(needs, line, sender)| {
        let is_long = LONG_COMMANDS.iter().any(|long| line.starts_with(long));
        let is_usable = !matches!(sender.credential, Credential::Certificate(_));
        // Some commands also read, or check their arguments first, so only these results are certain.
        let is_certain = if sender.may(*needs) {
            sender.name == "admin" && !is_long
        } else {
            !line.contains("none")
                || !sender.may(Needs::Permission("cluster", Verb::Read))
                || line.starts_with(['r', 't', 'u'])
        };
        let is_usual = sender.name == if *needs == Needs::Credential { "none" } else { "other-namespace" };
        is_usable && is_certain && (has_all || is_usual)
    });
    check(cases, |line, sender| {
        let run = || cluster.command(1, &sender.credential, &line.split(' ').collect::<Vec<_>>());
        // A command that got no response from a busy node shows nothing, so it runs again.
        let timeouts = ["deadline has elapsed", "no response in time"];
        let finished = eventually(line, || {
            Some(run()).filter(|it| !timeouts.iter().any(|text| it.stderr.contains(text)))
        });
        // The last reason is that of a node that is too busy to stay in contact with the controller.
        let reasons = ["lacks the permission", "send `authorization", "doesn't know the token"];
        let has_reason = reasons.iter().any(|text| finished.stderr.contains(text));
        (finished.code != Some(0) && has_reason, finished.stderr)
    });
}

/// Returns the commands below `group`, from their help texts.
fn verbs(group: &[&str]) -> Vec<String> {
    let help = run(&[group, &["--help"]].concat()).stdout;
    let listed =
        help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    let names: Vec<_> = listed
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !name.is_empty())
        .collect();
    if names.is_empty() {
        return vec![group.join(" ")];
    }
    names.into_iter().flat_map(|name| verbs(&[group, &[name]].concat())).collect()
}

#[test]
fn ids_of_another_user_or_namespace_give_no_access() {
    let cluster = SecureCluster::start(1);
    let (ann, bob) = (cluster.user("ann", "*:ann:admin"), cluster.user("bob", "*:bob:admin"));
    let send = |who, request: &str, header: &str, body: &str| {
        let headers = ["content-type: application/json", header];
        cluster
            .send(0, who, request, &headers[..1 + usize::from(!header.is_empty())], body.as_bytes())
            .read_body()
    };
    let text = |value: &serde_json::Value| value.as_str().expect("a text").to_owned();

    // A session keeps its responses, and repeats them for the same request number.
    let session = text(&send(&ann, "POST /v1/kv/sessions?key=k", "", "").json()["session"]);
    assert_eq!(send(&ann, "PUT /v1/kv/k?ns=ann", "", "secret").status(), 200);
    let numbered = format!("ck-request: {session}.1");
    assert!(send(&ann, "POST /v1/kv/k/getset?ns=ann", &numbered, "new").body.contains("c2VjcmV0"));
    let unsigned = format!("ck-request: {}.1", session.rsplit_once('.').expect("a signature").0);
    for header in [&numbered, &unsigned] {
        assert_eq!(send(&bob, "POST /v1/kv/k/getset?ns=bob", header, "new").status(), 410, "{header}");
    }

    send(&ann, "POST /v1/queues/q/enqueue?ns=ann", "", r#"{"payload":"secret"}"#);
    send(&bob, "POST /v1/queues/q/enqueue?ns=bob", "", r#"{"payload":"own"}"#);
    let leased = send(&ann, "POST /v1/queues/q/lease?ns=ann", "", "{}").json();
    let (job, lease) = (text(&leased["jobs"][0]["id"]), &leased["jobs"][0]["lease_id"]);
    for request in ["GET", "DELETE"] {
        assert_eq!(
            send(&bob, &format!("{request} /v1/jobs/{job}?ns=bob"), "", "").status(),
            404,
            "{request}"
        );
    }
    let held = format!(r#"{{"job_id":"{job}","lease_id":{lease}}}"#);
    for verb in ["ack", "nack"] {
        assert_eq!(send(&bob, &format!("POST /v1/{verb}?ns=bob"), "", &held).status(), 404, "{verb}");
    }
    assert_eq!(send(&ann, "POST /v1/ack?ns=ann", "", &held).status(), 200);

    let cid = text(&send(&ann, "POST /v1/graph/nodes?ns=ann", "", r#"{"id":"n"}"#).json()["cid"]);
    assert_eq!(send(&ann, &format!("GET /v1/graph/blocks/{cid}?ns=ann"), "", "").status(), 200);
    assert_eq!(send(&bob, &format!("GET /v1/graph/blocks/{cid}?ns=bob"), "", "").status(), 404);

    for key in ["{a}1", "{a}2"] {
        send(
            &ann,
            &format!("PUT /v1/kv/{}?ns=ann", key.replace('{', "%7B").replace('}', "%7D")),
            "",
            "secret",
        );
    }
    let cursor = text(&send(&ann, "GET /v1/kv?ns=ann&prefix=&limit=1", "", "").json()["next_cursor"]);
    let page = send(&bob, &format!("GET /v1/kv?ns=bob&prefix=&values&cursor={cursor}"), "", "");
    assert!(
        page.status() == 400 || page.json()["items"].as_array().is_some_and(Vec::is_empty),
        "{}",
        page.body
    );
}
