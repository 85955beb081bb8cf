use super::*;
use crate::testing::{new_store, node};
use futures_util::{FutureExt as _, stream};
use serde_json::json;
use shoal_model::{Change, Object, Service, Timestamp};
use shoal_routes::LATENCY_CLASSES;
use tempfile::TempDir;

/// Nodes `a` and `b`, and service `s` with task `t` on `a`.
async fn cluster() -> (TempDir, Store) {
    let (dir, store) = new_store().await;
    let spec = json!({"Name": "web", "Mode": {"Replicated": {"Replicas": 1}}, "TaskTemplate": {}});
    let service = Service::new("s".into(), serde_json::from_value(spec).unwrap(), Timestamp(0));
    let nodes = ["a", "b"].map(|id| Object::Node(Box::new(node(id))));
    let objects = nodes.into_iter().chain([Object::Service(Arc::new(service))]);
    store.propose(objects.map(Change::Put).collect()).await.unwrap();
    let mut changes =
        store.read(|state| shoal_decisions::orchestrate(state, Timestamp(0), &mut || "t".into()));
    for change in &mut changes {
        if let Change::Put(Object::Task(task)) = change {
            Arc::make_mut(task).node_id = Some("a".into());
        }
    }
    store.propose(changes).await.unwrap();
    (dir, store)
}

fn report(traffic: impl ToString) -> Result<TrafficReport, Status> {
    let cpu = [("t".to_owned(), u64::MAX), ("gone".to_owned(), 1)].into();
    Ok(TrafficReport { traffic: traffic.to_string().into_bytes(), cpu, ..Default::default() })
}

#[tokio::test]
async fn readers_get_only_what_the_state_knows() {
    let ((_dir, store), reports) = (cluster().await, Reports::default());
    let mut reader = reports.subscribe();
    let tally = json!({"count": 1, "errors": 5, "classes": vec![1; 500]});
    let service = json!({
        "name": "<b>",
        "callers": {"web": tally, "outside": tally, "nobody": tally},
        "tasks": {"t": tally, "gone": tally},
    });
    let traffic = json!({"micros": u64::MAX, "services": {"s": service, "x": {}}, "spans": [{}]});
    for node in ["a", "b"] {
        reports.receive(&store, node, stream::iter([report(&traffic)])).await.unwrap();
    }
    let (of_a, of_b) = (reader.try_recv().unwrap(), reader.try_recv().unwrap());
    assert_eq!(of_a.cpu, [("t".to_owned(), MAX_MILLICORES)].into());
    assert!(of_b.cpu.is_empty(), "the task is another node's");
    let Traffic { micros, services, spans, .. } = &of_a.traffic;
    assert_eq!((*micros, services.len(), spans.len()), (MAX_MICROS, 1, 0));
    let web = &services["s"];
    assert_eq!((web.name.as_str(), web.tasks.len()), ("web", 1));
    assert_eq!(web.callers.keys().collect::<Vec<_>>(), ["outside", "web"]);
    assert_eq!((web.tasks["t"].errors, web.tasks["t"].classes.len()), (1, LATENCY_CLASSES));
    for (node, sent) in
        [("a", "?".into()), ("a", " ".repeat(MAX_TRAFFIC_REPORT) + "{}"), ("c", "{}".into())]
    {
        assert!(reports.receive(&store, node, stream::iter([report(sent)])).await.is_err());
    }
    assert!(reader.is_empty());
}

#[tokio::test]
async fn a_node_reports_while_its_newest_stream_is_open() {
    let ((_dir, store), reports) = (cluster().await, Reports::default());
    let open = || Box::pin(reports.receive(&store, "a", stream::pending()));
    let (mut first, mut second) = (open(), open());
    assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
    assert!(first.now_or_never().is_some());
    assert_eq!(reports.reporting(), ["a".to_owned()].into());
    drop(second);
    assert!(reports.reporting().is_empty());
}

#[tokio::test]
async fn a_node_that_sends_too_much_waits_also_in_a_new_stream() {
    let ((_dir, store), reports) = (cluster().await, Reports::default());
    let (reader, started) = (reports.subscribe(), Instant::now());
    for _ in 0..3 {
        reports.receive(&store, "a", stream::repeat_with(|| report("{}"))).now_or_never();
    }
    let allowed = (BURST + started.elapsed()).div_duration_f64(REPORT_COST) as usize;
    assert!((50..=allowed).contains(&reader.len()), "{}", reader.len());
}

#[tokio::test]
async fn the_silence_of_a_node_that_misses_requests_means_nothing() {
    let ((_dir, store), reports) = (cluster().await, Reports::default());
    let said = stream::iter([Ok(TrafficReport { incomplete: true, ..Default::default() })]);
    let mut open = Box::pin(reports.receive(&store, "a", said.chain(stream::pending())));
    assert!((&mut open).now_or_never().is_none());
    assert_eq!((reports.reporting().len(), reports.incomplete().len()), (0, 1));
}
