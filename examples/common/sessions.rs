//! The test that the session caches in Rust and Python share.
//!
//! - `PUT /sessions/{id}?user=ann` stores the query as the data of the session. The response is 200 once the session
//!   survives the failure of any node. `DELETE /sessions/{id}` deletes it in the same way.
//! - `GET /sessions/{id}` returns the data, or 404.
//!
//! A node serves these routes at the address in its metadata `sessions`, or else at its public address.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clusterkit::BoxError;
use futures_util::future::try_join_all;
use hyper::{Method, StatusCode};

use crate::http::{Http, RetryingClient};
use crate::limits::{READY_TIMEOUT, STORY_TIMEOUT};
use crate::process::{Processes, Program};
use crate::view::NodeView;

/// Number of concurrent clients.
const CLIENTS: usize = 16;
/// Duration of the load after a node was killed.
const AFTERMATH: Duration = Duration::from_secs(5);

/// Starts three nodes, and puts load on them while a node joins, another one is drained and a third one is killed.
///
/// Clients repeat a request at the next node if a connection fails, or after the status 503. Responses with that status are
/// counted, but don't fail the test, because an overloaded machine causes them too.
///
/// # Errors
///
/// A request has failed despite its retries, a session was lost or has wrong data, a deleted session came back, or a node has failed.
pub async fn check(program: Program) -> Result<(), BoxError> {
    let mut cluster = Processes::start(program, 3).await?;
    let addr = |node: &NodeView| node.metadata.get("sessions").unwrap_or(&node.public_addr).clone();
    let addrs: Vec<_> = cluster.wait_until_whole(READY_TIMEOUT).await?.nodes.iter().map(addr).collect();
    let stop = AtomicBool::new(false);
    let clients: Vec<_> = (0..CLIENTS).map(|_| RetryingClient::new(Http::new(), addrs.clone())).collect();
    let loads = try_join_all(clients.iter().enumerate().map(|(client, http)| load(client, http, &stop)));
    let changes = async {
        cluster.add()?;
        cluster.wait_until_whole(READY_TIMEOUT).await?;
        println!("node-4 has joined");
        cluster.drain("node-2").await?;
        cluster.ended("node-2").await?;
        println!("node-2 has left");
        println!("{} was killed", cluster.kill(1).await?);
        tokio::time::sleep(AFTERMATH).await;
        stop.store(true, Ordering::Relaxed);
        Ok(())
    };
    let both = Box::pin(async { tokio::try_join!(loads, changes) });
    let (counts, ()) = tokio::time::timeout(STORY_TIMEOUT, both).await??;
    let unavailable: usize = clients.iter().map(RetryingClient::unavailable_count).sum();
    println!("responses with the status 503: {unavailable}");
    cluster.stop().await?;
    println!(
        "ok: {} sessions were written, half of them were deleted, and no change was lost",
        counts.iter().sum::<u64>()
    );
    Ok(())
}

/// Writes and deletes sessions until `stop` is set, and then reads all of them. Returns their number.
async fn load(client: usize, http: &RetryingClient, stop: &AtomicBool) -> Result<u64, BoxError> {
    let expect = async |method: Method, number: u64, query: &str, expected: StatusCode| {
        let path = format!("/sessions/{client}-{number}{query}");
        let response = http.ask(method.clone(), &path).await?;
        match response.status {
            status if status == expected => Ok::<_, BoxError>(response.body),
            status => Err(format!("{method} {path} has the status {status}, not {expected}").into()),
        }
    };
    let (mut count, is_deleted) = (0_u64, |number: u64| number.is_multiple_of(2));
    // The method decides whether a session is stored or deleted, whether or not there is a query.
    let query_of = |number: u64| {
        if number.is_multiple_of(3) { String::new() } else { format!("?user={client}-{number}") }
    };
    while !stop.load(Ordering::Relaxed) {
        count += 1;
        let query = &query_of(count);
        expect(Method::PUT, count, query, StatusCode::OK).await?;
        if is_deleted(count) {
            expect(Method::DELETE, count, query, StatusCode::OK).await?;
        }
    }
    for number in 1..=count {
        let status = if is_deleted(number) { StatusCode::NOT_FOUND } else { StatusCode::OK };
        let data = expect(Method::GET, number, "", status).await?;
        if !is_deleted(number) && data != query_of(number).trim_start_matches('?') {
            return Err(format!("session {client}-{number} has the wrong data {data:?}").into());
        }
    }
    Ok(count)
}
