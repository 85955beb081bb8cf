use super::*;
use crate::checks::{
    liveness::{DEAD_AFTER, LATE_AFTER},
    messages::Relayed,
    relay_client::RelayClient,
    sources::{Event, RelayId},
};
use shoal_model::checks::{ResultReport, ResultVersion};
use tokio_stream::wrappers::ReceiverStream;

/// Returns the node's end.
fn link(relay: &ResultRelay, node: &str) -> RelayLink {
    let end = |outgoing, queue| RelayLink {
        outgoing,
        incoming: Box::pin(ReceiverStream::new(queue).map(Ok)),
    };
    let (to_relay, from_node) = mpsc::channel(1);
    let (to_node, from_relay) = mpsc::channel(1);
    assert!(relay.accept(node, end(to_node, from_node)));
    end(to_relay, from_relay)
}

fn client(link: RelayLink, own: Option<watch::Receiver<ResultReport>>) -> mpsc::Receiver<Event> {
    let (events, received) = mpsc::channel(100);
    tokio::spawn(
        async move { RelayClient { relay: RelayId(1), own, events }.exchange(link).await },
    );
    received
}

async fn next_change(events: &mut mpsc::Receiver<Event>) -> Option<Relayed> {
    match events.recv().await.unwrap() {
        Event::Relayed { mut changes, is_late: false, .. } => changes.remove("db").unwrap(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_link_reports_nothing_and_then_a_change_without_delay() {
    let relay = ResultRelay::default();
    let own = watch::Sender::default();
    let _db = client(link(&relay, "db"), Some(own.subscribe()));
    let mut events = client(link(&relay, "web"), None);
    assert!(next_change(&mut events).await.is_some());
    sleep(10 * DEAD_AFTER).await;
    assert!(events.is_empty());

    let changed = Instant::now();
    own.send_modify(|report| report.version = ResultVersion(7));
    assert_eq!(next_change(&mut events).await.unwrap().report.version, ResultVersion(7));
    assert!(changed.elapsed().is_zero());
    drop(own);
    assert_eq!(next_change(&mut events).await, None);
    relay.close();
    assert_eq!(events.recv().await, Some(Event::RelayLost { relay: RelayId(1) }));
}

#[tokio::test(start_paused = true)]
async fn a_node_without_pings_is_first_late_and_then_gone() {
    let began = Instant::now();
    let relay = ResultRelay::default();
    let db = link(&relay, "db");
    let message = ToRelay { is_ping: true, report: Some(ResultReport::default()) };
    db.outgoing.send(encode(&message)).await.unwrap();
    let mut events = client(link(&relay, "web"), None);
    assert!(!next_change(&mut events).await.unwrap().is_late);
    assert!(next_change(&mut events).await.unwrap().is_late);
    assert_eq!(began.elapsed(), LATE_AFTER);
    assert_eq!(next_change(&mut events).await, None);
    assert_eq!(began.elapsed(), DEAD_AFTER);
}

#[tokio::test(start_paused = true)]
async fn a_silent_relay_gets_only_one_ping() {
    let (outgoing, pings) = mpsc::channel(100);
    let mut events =
        client(RelayLink { outgoing, incoming: Box::pin(tokio_stream::pending()) }, None);
    assert!(matches!(events.recv().await, Some(Event::Relayed { is_late: true, .. })));
    assert!(matches!(events.recv().await, Some(Event::RelayLost { .. })));
    assert_eq!(pings.len(), 1);
}
