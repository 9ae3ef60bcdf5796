use std::io;

use tokio::time::Instant;

use super::*;

#[tokio::test(start_paused = true)]
async fn calls_time_out_during_a_partition_and_work_after_it() {
    let net = MemNet::new();
    let (a, b) = (node(&net, "a").await, node(&net, "b").await);
    assert_echo(a.echo("b").await);
    net.partition(&[&["a"], &["b"]]);
    assert_matches!(a.echo("b").await, Err(CallError::TimedOut));
    net.heal();
    assert_echo(a.echo("b").await);
    assert!(a.losses.is_empty() && b.losses.is_empty());
}

#[tokio::test(start_paused = true)]
async fn silent_connection_is_lost_at_both_ends() {
    let net = MemNet::new();
    let (mut a, mut b) = (node(&net, "a").await, node(&net, "b").await);
    assert_echo(a.echo("b").await);
    net.partition(&[&["a"], &["b"]]);
    let start = Instant::now();
    let call = a.transport.call(&target("b"), TrafficClass::Control, kinds::ECHO, Bytes::new(), MINUTE).await;
    assert_matches!(call, Err(CallError::Lost));
    assert!(start.elapsed() <= limits::SILENCE_MAX);
    assert_eq!(a.loss().await, name("b"));
    assert_eq!(b.loss().await, name("a"));
    assert_matches!(a.echo("b").await, Err(CallError::NotSent { .. }));
    net.heal();
    tokio::time::sleep(limits::DIAL_BACKOFF_MAX).await; // tidy: the clock is paused
    assert_echo(a.echo("b").await);
}

#[tokio::test(start_paused = true)]
async fn timeout_before_sending_is_reported_as_not_sent() {
    let net = MemNet::new();
    let (a, mut b) = (node(&net, "a").await, node(&net, "b").await);
    net.block("b", "a");
    let error = a.call("b", kinds::TELL, "late").await.unwrap_err();
    assert_matches!(error, CallError::NotSent { reason: NotSent::TimedOut });
    net.heal();
    a.call("b", kinds::TELL, "told").await.unwrap();
    assert_eq!(b.notices.recv().await.unwrap(), "told");
    assert!(b.notices.is_empty());
}

#[tokio::test(start_paused = true)]
async fn one_way_block_does_not_affect_the_other_direction() {
    let net = MemNet::new();
    let (a, mut b) = (node(&net, "a").await, node(&net, "b").await);
    assert_echo(a.echo("b").await);
    net.block("b", "a");
    assert_matches!(a.call("b", kinds::TELL, "heard").await, Err(CallError::TimedOut));
    assert_eq!(b.notices.recv().await.unwrap(), "heard");
}

#[tokio::test(start_paused = true)]
async fn killed_node_is_reported_at_once_to_all_connected_nodes() {
    let net = MemNet::new();
    let (mut a, b, mut c) = (node(&net, "a").await, node(&net, "b").await, node(&net, "c").await);
    assert_echo(a.echo("b").await);
    assert_echo(b.echo("c").await);
    let start = Instant::now();
    net.kill("b");
    assert_eq!(a.loss().await, name("b"));
    assert_eq!(c.loss().await, name("b"));
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert_eq!(a.probe("b:7000").await, ProbeOutcome::Refused);
    assert_matches!(a.echo("b").await, Err(CallError::NotSent { reason: NotSent::Unreachable(_) }));
}

#[tokio::test(start_paused = true)]
async fn store_is_heard_while_it_has_an_open_connection_to_this_node() {
    let net = MemNet::new();
    let (a, mut b) = (node(&net, "a").await, node(&net, "b").await);
    let (store_a, store_b) = (identity("a").store, identity("b").store);
    assert!(!b.transport.has_connection_from(store_a));
    assert_echo(a.echo("b").await);
    assert!(b.transport.has_connection_from(store_a) && !a.transport.has_connection_from(store_b));
    net.kill("a");
    assert_eq!(b.loss().await, name("a"));
    assert!(
        !b.transport.has_connection_from(store_a),
        "the connection is removed before its loss is reported"
    );
}

#[tokio::test(start_paused = true)]
async fn call_in_flight_to_a_killed_node_is_lost() {
    let net = MemNet::new();
    let (a, _b) = (node(&net, "a").await, node(&net, "b").await);
    let kill = async {
        assert_echo(a.echo("b").await);
        net.kill("b");
    };
    let (call, ()) = tokio::join!(a.call("b", kinds::GATED, ""), kill);
    assert_matches!(call, Err(CallError::Lost));
}

#[tokio::test(start_paused = true)]
async fn returning_node_is_reached_within_the_backoff() {
    let net = MemNet::new();
    let (a, b) = (node(&net, "a").await, node(&net, "b").await);
    assert_echo(a.echo("b").await);
    net.kill("b");
    drop(b);
    for _ in 0..100 {
        let error = a.echo("b").await.unwrap_err();
        assert_matches!(error, CallError::NotSent { .. } | CallError::Lost);
        tokio::time::sleep(Duration::from_millis(50)).await; // tidy: the clock is paused
    }
    let _b = node(&net, "b").await;
    let start = Instant::now();
    while a.echo("b").await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await; // tidy: the clock is paused
    }
    assert!(start.elapsed() <= limits::DIAL_BACKOFF_MAX);
}

#[tokio::test(start_paused = true)]
async fn backoff_ends_when_the_other_node_connects() {
    let net = MemNet::new();
    let (a, b) = (node(&net, "a").await, node(&net, "b").await);
    net.kill("b");
    drop(b);
    // Long enough to reach the longest pause between attempts to connect.
    for _ in 0..100 {
        a.echo("b").await.unwrap_err();
        tokio::time::sleep(Duration::from_millis(50)).await; // tidy: the clock is paused
    }
    let b = node(&net, "b").await;
    let start = Instant::now();
    assert_echo(b.echo("a").await);
    while a.echo("b").await.is_err() {
        tokio::time::sleep(Duration::from_millis(1)).await; // tidy: the clock is paused
    }
    assert!(start.elapsed() <= Duration::from_millis(2), "it took {:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn calls_fail_at_once_during_the_backoff() {
    let net = MemNet::new();
    let a = node(&net, "a").await;
    let start = Instant::now();
    for _ in 0..100 {
        let error = a.echo("nobody").await.unwrap_err();
        let CallError::NotSent { reason: NotSent::Unreachable(source) } = error else {
            panic!("{error:?}");
        };
        assert_eq!(source.kind(), io::ErrorKind::ConnectionRefused);
    }
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn probe_of_a_disconnected_node_times_out() {
    let net = MemNet::new();
    let (a, _b) = (node(&net, "a").await, node(&net, "b").await);
    net.block("b", "a");
    let start = Instant::now();
    assert_eq!(a.probe("b:7000").await, ProbeOutcome::TimedOut);
    assert_eq!(start.elapsed(), SECOND);
    assert_eq!(a.probe("b").await, ProbeOutcome::Unreachable(io::ErrorKind::InvalidInput));
}

#[tokio::test(start_paused = true)]
async fn latency_delays_a_call_by_one_round_trip() {
    let net = MemNet::new();
    let (a, _b) = (node(&net, "a").await, node(&net, "b").await);
    assert_echo(a.echo("b").await);
    net.delay("a", "b", Duration::from_millis(30));
    net.delay("b", "a", Duration::from_millis(20));
    let start = Instant::now();
    assert_echo(a.echo("b").await);
    assert_eq!(start.elapsed(), Duration::from_millis(50));
}
