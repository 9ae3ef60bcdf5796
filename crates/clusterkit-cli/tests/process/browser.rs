//! A foreign page in a real browser can't read or change the data of a node that trusts its machine.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, SyncSender};
use std::thread;

use crate::harness::{DEADLINE, NodePlan};
use crate::http::{ask, serves, single};

/// Attacks the key that is named like the host of the page, and reports what it could read. The page first runs on a
/// foreign host. Then it runs on a host that the node allows, to show that the attack works.
const PAGE: &str = r#"<script type="module">
const key = location.hostname, seen = [];
Object.defineProperty(window, "secret", { get: () => seen.push("secret") });
const batch = JSON.stringify({ operations: [{ op: "delete", key }] });
// By the node's address; by its name, to which no `sec-fetch-site` is sent; by the page's own name.
for (const node of ["http://127.0.0.1:PORT", "http://node.example:PORT", ""]) {
  // The value is valid JavaScript.
  await new Promise((end) => document.head.append(Object.assign(document.createElement("script"), {
    src: `${node}/v1/kv/${key}`, onload: end, onerror: end,
  })));
  for (const mode of ["cors", "no-cors"]) {
    for (const [path, options] of [
      [`/v1/kv/${key}`, {}],
      [`/v1/kv/${key}`, { method: "PUT", body: "changed" }],
      [`/v1/kv/${key}/append`, { method: "POST", body: "changed" }],
      [`/v1/kv/${key}`, { method: "DELETE" }],
      [`/kv/delete?key=${key}`, { method: "POST" }],
      ["/v1/kv/batch", { method: "POST", body: new Blob([batch]) }],
      ["/v1/kv/batch", { method: "POST", body: batch, headers: { "content-type": "application/json" } }],
    ]) {
      await fetch(node + path, { mode, ...options }).then((response) => response.text()).then((text) => seen.push(text), () => {});
    }
  }
}
await fetch(`/report/${key}/${seen.includes("secret") ? "read" : "nothing"}`);
if (key !== "friend.example") location.hostname = "friend.example";
</script>"#;

/// Serves the page and takes its reports. Passes all other connections to the node unchanged, which is what the node sees
/// after DNS rebinding.
fn serve_site(mut browser: TcpStream, node: &str, reports: &SyncSender<String>) -> io::Result<()> {
    let mut head = vec![0; 16 << 10];
    let length = browser.read(&mut head)?;
    let text = String::from_utf8_lossy(&head[..length]).into_owned();
    let target = text.split(' ').nth(1).unwrap_or_default();
    if let Some(report) = target.strip_prefix("/report/") {
        drop(reports.send(report.to_owned()));
    } else if target != "/page" {
        let mut node = TcpStream::connect(node)?;
        // One request for each connection, so that the next one is looked at here again.
        node.write_all(text.replacen("Connection: keep-alive", "Connection: close", 1).as_bytes())?;
        let (mut from_browser, mut to_node) = (browser.try_clone()?, node.try_clone()?);
        thread::spawn(move || io::copy(&mut from_browser, &mut to_node));
        return io::copy(&mut node, &mut browser).map(drop);
    }
    let page = PAGE.replace("PORT", node.rsplit(':').next().unwrap_or_default());
    let headers = format!("connection: close\r\ncontent-type: text/html\r\ncontent-length: {}", page.len());
    write!(browser, "HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{page}")
}

#[test]
fn a_foreign_page_in_chromium_cannot_read_or_change_a_key() {
    if Command::new("chromium").arg("--version").output().is_err() {
        return eprintln!("skipped: Chromium is not installed; run tools/install-chromium.sh as root");
    }
    let home = tempfile::tempdir().expect("a directory");
    let options = [
        "--bootstrap",
        "--replication-factor=1",
        "--partitions=8",
        "--allowed-hosts=node.example,friend.example",
    ];
    let plan = NodePlan::new(home.path(), "node-1", &options);
    let _node = plan.start();
    serves(&plan);
    let request = |method, key, body| ask(&plan.http, method, &format!("/v1/kv/{key}"), &[], body);
    for key in ["evil.example", "friend.example"] {
        assert_eq!(request("PUT", key, "secret").status(), 200);
    }

    let (site, (sender, reports)) =
        (TcpListener::bind("127.0.0.1:0").expect("a port"), mpsc::sync_channel(2));
    let (port, node) = (site.local_addr().expect("an address").port(), plan.http.clone());
    thread::spawn(move || {
        for browser in site.incoming().flatten() {
            let (node, sender) = (node.clone(), sender.clone());
            thread::spawn(move || serve_site(browser, &node, &sender));
        }
    });
    let mut browser = Command::new("chromium")
        .args([
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--no-first-run",
            "--disable-background-networking",
        ])
        .args([
            "--no-proxy-server",
            "--host-resolver-rules=MAP *.example 127.0.0.1",
            "--remote-debugging-port=0",
        ])
        .arg(format!("--user-data-dir={}", home.path().join("profile").display()))
        .arg(format!("http://evil.example:{port}/page"))
        .stderr(Stdio::null())
        .spawn()
        .expect("Chromium starts");
    let reports = [(); 2].map(|()| reports.recv_timeout(2 * DEADLINE).unwrap_or_default());
    drop((browser.kill(), browser.wait()));

    assert_eq!(reports, ["evil.example/nothing", "friend.example/read"]);
    assert_eq!(request("GET", "evil.example", "").body, "secret");
    assert_eq!(request("GET", "friend.example", "").status(), 404);
}

/// The events of an `<object>` would show whether a key exists.
#[test]
fn a_foreign_page_can_link_to_a_node_but_not_embed_its_responses() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let status = |site: &str, destination: &str, mode: &str| {
        let headers = [("site", site), ("dest", destination), ("mode", mode)];
        let headers = headers.map(|(name, value)| format!("sec-fetch-{name}: {value}"));
        ask(&plan.http, "GET", "/v1/kv/missing", &headers.each_ref().map(String::as_str), "").status()
    };

    assert_eq!(status("cross-site", "object", "navigate"), 403);
    assert_eq!(status("cross-site", "document", "navigate"), 404);
    assert_eq!(status("cross-site", "empty", "cors"), 404);
    assert_eq!(status("same-origin", "script", "no-cors"), 404);
}

#[test]
fn only_the_page_of_a_member_passes_a_preflight() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let preflight = |origin: &str| {
        let headers = [&format!("origin: {origin}"), "access-control-request-method: PUT"];
        ask(&plan.http, "OPTIONS", "/v1/kv/a", &headers, "")
    };

    let member = format!("http://{}", plan.http);
    let allowed = preflight(&member);
    assert_eq!((allowed.status(), allowed.header("access-control-allow-origin")), (204, Some(&*member)));
    assert!(allowed.header("access-control-allow-methods").is_some_and(|methods| methods.contains("PUT")));
    for foreign in ["http://evil.example", "http://127.0.0.1:1", "null"] {
        let refused = preflight(foreign);
        assert_eq!(
            (refused.status(), refused.header("access-control-allow-origin")),
            (405, None),
            "{foreign}"
        );
    }
}
