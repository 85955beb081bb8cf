//! A cluster test decodes the messages with OpenTelemetry's own definitions.
use super::*;
use axum::{Router, routing::post};
use shoal_test_support::until;
use tokio::net::TcpListener;

fn named(flag: Option<&str>, variables: &[(&str, &str)]) -> Result<Option<Collector>> {
    Collector::named(flag.map(|flag| endpoint(flag).unwrap()), |name| {
        let name = name.trim_start_matches("OTEL_").trim_start_matches("EXPORTER_OTLP_");
        variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
    })
}

#[test]
fn the_flag_goes_before_the_variable_for_traces_and_that_before_the_general_one() {
    let url = |flag, variables: &[(&str, &str)]| {
        named(flag, variables).unwrap().map(|c| c.url.to_string())
    };
    let (all, traces) =
        (("ENDPOINT", "\"http://all:1/otlp/\"\r"), ("TRACES_ENDPOINT", "https://traces/x"));
    assert_eq!(url(None, &[all]).unwrap(), "http://all:1/otlp/v1/traces");
    assert_eq!(url(None, &[all, traces]).unwrap(), "https://traces/x");
    assert_eq!(
        url(Some("http://f/v1/traces"), &[traces, ("PROTOCOL", "grpc")]).unwrap(),
        "http://f/v1/traces"
    );
    assert_eq!(url(None, &[("ENDPOINT", " ")]), None);
    assert_eq!(url(None, &[all, ("SDK_DISABLED", "TRUE")]), None);
}

#[test]
fn headers_are_decoded_and_errors_name_the_variable_but_no_secret() {
    let at = ("ENDPOINT", "http://c");
    let collector = named(None, &[at, ("HEADERS", "Authorization=Basic%20YQ==, x-team = a,")]);
    let headers = collector.unwrap().unwrap().headers;
    assert!(
        headers["authorization"] == "Basic YQ==" && headers["x-team"] == "a" && headers.len() == 2
    );
    for wrong in [("ENDPOINT", "secret:4318"), ("HEADERS", "a=b,Key: secret"), ("PROTOCOL", "grpc")]
    {
        let error = format!("{:#}", named(None, &[wrong, at]).err().unwrap());
        assert!(error.contains(wrong.0) && !error.contains("secret"), "{error}");
    }
}

/// A queue for a collector at `path` of a server with these routes.
async fn queue_for(routes: Router, path: &str) -> SpanQueue {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}{path}", listener.local_addr().unwrap());
    tokio::spawn(async { axum::serve(listener, routes).await });
    let mut collector = named(None, &[("TRACES_ENDPOINT", &url)]).unwrap().unwrap();
    if path == "/never" {
        collector.timeout = Duration::from_millis(20);
    }
    SpanQueue::start(collector, "alpha").unwrap()
}

#[tokio::test]
async fn a_collector_that_refuses_or_hangs_costs_only_counted_spans() {
    const OFFERED: u64 = MAX_QUEUED as u64 + 100;
    let routes = Router::new()
        .route("/all", post(async || ""))
        // `partial_success { rejected_spans: 2 }`
        .route("/some", post(async || [0x0a_u8, 2, 0x08, 2]))
        .route("/never", post(std::future::pending::<()>));
    let batches = (MAX_QUEUED / MAX_BATCH) as u64;
    let kept = MAX_QUEUED as u64;
    for (path, failed) in [("/all", 0), ("/some", 2 * batches), ("/never", kept), ("/absent", kept)]
    {
        let queue = queue_for(routes.clone(), path).await;
        queue.offer(&vec![Span::default(); OFFERED as usize]);
        let counts = || queue.counts.by_outcome().map(|(_, count)| count);
        until("all spans are counted", || counts().iter().sum::<u64>() >= OFFERED).await;
        assert_eq!(counts(), [kept - failed, failed, 100], "{path}");
    }
}
