use futures_util::future::join_all;

use super::*;

#[tokio::test(start_paused = true)]
async fn call_is_answered_on_every_class() {
    let net = MemNet::new();
    let (a, _b) = (node(&net, "a").await, node(&net, "b").await);
    for class in TrafficClass::ALL {
        let body = Bytes::from(vec![class.index() as u8; 1_000_000]);
        let answer = a.transport.call(&target("b"), class, kinds::ECHO, body.clone(), SECOND).await;
        assert_eq!(answer.unwrap(), body);
    }
}

#[tokio::test(start_paused = true)]
async fn node_can_call_itself() {
    let net = MemNet::new();
    let a = node(&net, "a").await;
    assert_echo(a.echo("a").await);
    assert_eq!(a.probe("a:7000").await, ProbeOutcome::Answered(identity("a")));
}

#[tokio::test(start_paused = true)]
async fn error_of_the_service_is_returned_with_its_code() {
    let net = MemNet::new();
    let (a, _b) = (node(&net, "a").await, node(&net, "b").await);
    let error = a.call("b", kinds::FAIL, "why").await.unwrap_err();
    assert_matches!(error, CallError::Remote { code: 7, body } if body == "why");
}

#[tokio::test(start_paused = true)]
async fn panic_of_the_service_is_an_error_response() {
    let net = MemNet::new();
    let (a, _b) = (node(&net, "a").await, node(&net, "b").await);
    for kind in [kinds::PANIC_AT_ONCE, kinds::PANIC_LATER] {
        let error = a.call("b", kind, "").await.unwrap_err();
        assert_matches!(error, CallError::Remote { code: ServiceError::PANICKED, .. });
    }
    assert_echo(a.echo("b").await);
    assert!(a.losses.is_empty());
}

#[tokio::test(start_paused = true)]
async fn more_calls_than_the_limit_are_all_answered() {
    let net = MemNet::new();
    let limits = Limits { in_flight_max: 10, ..Limits::DEFAULT };
    let a = node_with(&net, identity("a"), limits).await;
    let _b = node_with(&net, identity("b"), limits).await;
    let calls = (0..3_000_u32).map(|number| {
        let body = Bytes::copy_from_slice(&number.to_le_bytes());
        let a = &a;
        async move {
            let answer =
                a.transport.call(&target("b"), TrafficClass::Data, kinds::ECHO, body.clone(), MINUTE).await;
            assert_eq!(answer.unwrap(), body);
        }
    });
    join_all(calls).await;
}

#[tokio::test(start_paused = true)]
async fn slow_call_delays_no_other_call() {
    let net = MemNet::new();
    let (a, b) = (node(&net, "a").await, node(&net, "b").await);
    let slow = a.call("b", kinds::GATED, "slow");
    let fast = async {
        assert_echo(a.echo("b").await);
        b.gate.send_replace(true);
    };
    let (slow, ()) = tokio::join!(slow, fast);
    assert_eq!(slow.unwrap(), "slow");
}

#[tokio::test(start_paused = true)]
async fn requests_of_one_connection_are_handled_in_order() {
    let net = MemNet::new();
    let (a, mut b) = (node(&net, "a").await, node(&net, "b").await);
    let body = |number: u32| Bytes::copy_from_slice(&number.to_le_bytes());
    for number in 0..500 {
        a.transport.notify(&target("b"), TrafficClass::Data, kinds::TELL, body(number)).unwrap();
    }
    for number in 0..500 {
        assert_eq!(b.notices.recv().await.unwrap(), body(number));
    }
}

#[tokio::test(start_paused = true)]
async fn a_one_way_message_that_waits_or_panics_does_not_delay_the_next() {
    let net = MemNet::new();
    let (a, mut b) = (node(&net, "a").await, node(&net, "b").await);
    let messages = [
        (kinds::PANIC_AT_ONCE, ""),
        (kinds::PANIC_LATER, ""),
        (kinds::TELL_LATER, "second"),
        (kinds::TELL, "first"),
    ];
    for (kind, body) in messages {
        a.transport.notify(&target("b"), TrafficClass::Data, kind, body.into()).unwrap();
    }
    assert_eq!(b.notices.recv().await.unwrap(), "first");
    b.gate.send(true).unwrap();
    assert_eq!(b.notices.recv().await.unwrap(), "second");
    assert!(a.losses.is_empty());
}

#[tokio::test(start_paused = true)]
async fn notify_fails_at_once_when_the_queue_is_full() {
    let net = MemNet::new();
    let a = node(&net, "a").await;
    net.block("a", "b");
    let tell = || a.transport.notify(&target("b"), TrafficClass::Data, kinds::TELL, Bytes::new());
    let queued = (0..10_000).take_while(|_| tell().is_ok()).count();
    assert_eq!(queued, limits::CALL_QUEUE_MAX);
    assert_matches!(tell().unwrap_err(), CallError::NotSent { reason: NotSent::Busy });
}

#[tokio::test(start_paused = true)]
async fn too_large_request_is_not_sent() {
    let net = MemNet::new();
    let a = node(&net, "a").await;
    let bytes_max = TrafficClass::Control.frame_bytes_max();
    let call = async |bytes: usize| {
        let body = Bytes::from(vec![0; bytes]);
        a.transport.call(&target("a"), TrafficClass::Control, kinds::ECHO, body, MINUTE).await
    };
    let most = bytes_max - clusterkit_wire::limits::FRAME_HEADER_BYTES;
    assert_eq!(call(most).await.unwrap().len(), most);
    let error = call(most + 1).await.unwrap_err();
    assert_matches!(error, CallError::TooLarge { bytes, bytes_max: max } if bytes == max + 1 && max == bytes_max);
}

#[tokio::test(start_paused = true)]
async fn too_large_response_is_an_error() {
    let net = MemNet::new();
    let (a, _b) = (node(&net, "a").await, node(&net, "b").await);
    let error = a.call("b", kinds::TOO_MUCH, "").await.unwrap_err();
    assert_matches!(error, CallError::Remote { code: ServiceError::RESPONSE_TOO_LARGE, .. });
    assert_echo(a.echo("b").await);
}

#[tokio::test(start_paused = true)]
async fn service_sees_the_sender_and_its_current_cluster() {
    let net = MemNet::new();
    let (a, _b) = (node(&net, "a").await, node(&net, "b").await);
    a.identity.send_modify(|identity| identity.cluster = None);
    assert_eq!(a.call("b", kinds::WHO, "").await.unwrap(), "a None");
    a.identity.send_modify(|identity| identity.cluster = Some(ClusterId(1)));
    assert_eq!(a.call("b", kinds::WHO, "").await.unwrap(), "a Some(0000000000000001)");
}

#[tokio::test(start_paused = true)]
async fn slow_node_does_not_delay_calls_to_others() {
    let net = MemNet::new();
    let limits = Limits { in_flight_max: 2, ..Limits::DEFAULT };
    let a = node_with(&net, identity("a"), limits).await;
    let b = node_with(&net, identity("b"), limits).await;
    let _c = node_with(&net, identity("c"), limits).await;
    let stuck = join_all((0..10).map(|_| a.call("b", kinds::GATED, "")));
    let others = async {
        tokio::task::yield_now().await;
        assert_echo(a.echo("c").await);
        assert_echo(b.echo("a").await);
    };
    let (stuck, ()) = tokio::join!(stuck, others);
    let sent = stuck.iter().filter(|end| matches!(end, Err(CallError::TimedOut))).count();
    let unsent = stuck.iter().filter(|end| matches!(end, Err(CallError::NotSent { .. }))).count();
    assert_eq!((sent, unsent), (2, 8));
    b.gate.send_replace(true);
    assert_echo(a.echo("b").await);
}

#[tokio::test(start_paused = true)]
async fn idle_link_closes_without_a_loss_and_reconnects_for_the_next_call() {
    let net = MemNet::new();
    let (a, b) = (node(&net, "a").await, node(&net, "b").await);
    assert_echo(a.echo("b").await);
    tokio::time::sleep(10 * MINUTE).await; // tidy: the clock is paused
    assert_eq!(b.transport.shared.connection_permits.available_permits(), Limits::DEFAULT.connections_max);
    assert_echo(a.echo("b").await);
    assert!(a.losses.is_empty() && b.losses.is_empty());
}

#[tokio::test(start_paused = true)]
async fn connection_stays_open_while_a_call_is_in_flight() {
    let net = MemNet::new();
    let (a, b) = (node(&net, "a").await, node(&net, "b").await);
    let b_target = target("b");
    let long = a.transport.call(&b_target, TrafficClass::Data, kinds::GATED, Bytes::new(), 10 * MINUTE);
    let open = async {
        tokio::time::sleep(5 * MINUTE).await; // tidy: the clock is paused
        b.gate.send_replace(true);
    };
    let (long, ()) = tokio::join!(long, open);
    long.unwrap();
    assert!(a.losses.is_empty() && b.losses.is_empty());
}

#[tokio::test(start_paused = true)]
async fn stopped_transport_sends_nothing_and_ends_every_task() {
    let net = MemNet::new();
    let (a, mut b) = (node(&net, "a").await, node(&net, "b").await);
    let stopping = async {
        assert_echo(a.echo("b").await);
        a.stop.cancel();
    };
    let (unanswered, ()) = tokio::join!(a.call("b", kinds::GATED, ""), stopping);
    assert_matches!(unanswered, Err(CallError::Lost));
    assert_matches!(a.echo("b").await, Err(CallError::NotSent { reason: NotSent::Stopping }));
    let notified = a.transport.notify(&target("b"), TrafficClass::Data, kinds::TELL, Bytes::new());
    assert_matches!(notified, Err(CallError::NotSent { reason: NotSent::Stopping }));
    a.transport.shared.options.tracker.close();
    timeout(SECOND, a.transport.shared.options.tracker.wait()).await.unwrap();
    assert_eq!(b.loss().await, name("a"));
    assert!(a.losses.is_empty());
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "belongs to the transport")]
async fn reserved_kinds_are_rejected() {
    let net = MemNet::new();
    let a = node(&net, "a").await;
    let _ = a.call("a", 0xf0, "").await;
}

#[tokio::test(start_paused = true)]
async fn links_are_limited_and_removed_when_idle() {
    let net = MemNet::new();
    let (a, _b) = (node(&net, "a").await, node(&net, "b").await);
    let tell = |addr: String| {
        let target = Target { addr, node: None };
        a.transport.notify(&target, TrafficClass::Data, kinds::TELL, Bytes::new())
    };
    for number in 0..limits::LINK_ADDRS_MAX {
        tell(format!("gone-{number}:7000")).unwrap();
    }
    assert_matches!(a.echo("b").await, Err(CallError::NotSent { reason: NotSent::Busy }));
    tell("gone-7:7000".into()).unwrap();
    tokio::time::sleep(2 * limits::LINK_IDLE_MAX).await; // tidy: the clock is paused
    assert_echo(a.echo("b").await);
    assert_eq!(a.transport.shared.links.addrs_count(), 1);
}

#[tokio::test(start_paused = true)]
async fn unanswered_requests_do_not_delay_one_way_messages() {
    for (count, bytes) in [(3_000, 0), (10, 8 << 20)] {
        let net = MemNet::new();
        let (a, mut b) = (node(&net, "a").await, node(&net, "b").await);
        let (to, body) = (target("b"), Bytes::from(vec![0; bytes]));
        let call = |_| a.transport.call(&to, TrafficClass::Data, kinds::GATED, body.clone(), SECOND);
        let mut calls = join_all((0..count).map(call));
        assert!(futures_util::FutureExt::now_or_never(&mut calls).is_none());
        a.transport
            .notify(&to, TrafficClass::Data, kinds::ECHO, "while the requests are queued".into())
            .unwrap();
        calls.await;
        a.transport.notify(&to, TrafficClass::Data, kinds::TELL, "ack".into()).unwrap();
        assert_eq!(tokio::time::timeout(SECOND, b.notices.recv()).await.unwrap().unwrap(), "ack");
    }
}
