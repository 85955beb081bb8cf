//! Clients that misbehave, against a backend that only fetches the context.

use crate::{
    grpc,
    messages::{Decision, Packet, PolicyResponse, SolveRequest, Stat},
    session::ID_HEADER,
    *,
};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Request};
use hyper::{server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use shoal_common::{boxed, spawn};
use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};
use tokio::{task::JoinHandle, time::sleep};
use tonic::Status;

struct Fetcher;

#[boxed]
impl Backend for Fetcher {
    fn worker(&self) -> Worker {
        Worker::default()
    }

    async fn build(
        &self,
        request: BuildRequest,
        sessions: Sessions,
        _: &mut Progress,
    ) -> Result<String, Error> {
        let session = sessions.get(&request.session).await?;
        let transfer = session.list("context", &Filter::default()).await?;
        let mut packing = transfer.pack(BTreeSet::new());
        while packing.next_bytes().await?.is_some() {}
        Ok("sha256:12".to_owned())
    }

    async fn cache(&self) -> Result<Vec<CacheEntry>, Error> {
        Ok(Vec::new())
    }

    async fn prune(&self, _: PruneOptions) -> Result<Vec<CacheEntry>, Error> {
        Ok(Vec::new())
    }
}

/// Opens the session `one`. It lists a file of one byte, sends these packets, and then stays silent.
async fn offer(sessions: &Sessions, then: Vec<Packet>) -> JoinHandle<()> {
    let mut headers = HeaderMap::new();
    headers.insert(ID_HEADER, "one".parse().unwrap());
    let connection = TokioIo::new(sessions.open(&headers).await.unwrap());
    let stat = Some(Stat { path: "file".into(), size: 1, ..Stat::default() });
    let packets = [vec![Packet { stat, ..Packet::default() }, Packet::default()], then].concat();
    let service = service_fn(move |request| {
        let silence = stream::once(async move {
            let _open = request;
            std::future::pending().await
        });
        let response = grpc::respond_with(stream::iter(packets.clone()).chain(silence));
        async { Ok::<_, Infallible>(response) }
    });
    let served = http2::Builder::new(TokioExecutor::new()).serve_connection(connection, service);
    spawn(async { drop(served.await) })
}

fn rest_of_transfer() -> Vec<Packet> {
    let packet = |kind, data: &str| Packet { kind, data: data.into(), ..Packet::default() };
    vec![packet(Packet::DATA, "x"), packet(Packet::DATA, ""), packet(Packet::FINISH, "")]
}

/// Builds with the session `one`, and returns the error.
async fn build(client: Client) -> Option<String> {
    build_with_policies(client, "").await
}

async fn build_with_policies(client: Client, checker: &str) -> Option<String> {
    let solve = SolveRequest {
        source_policy_session: checker.to_owned(),
        id: "build".to_owned(),
        session: "one".to_owned(),
        frontend: "dockerfile.v0".to_owned(),
        ..SolveRequest::default()
    };
    let request = Request::post("/moby.buildkit.v1.Control/Solve");
    let response =
        client.answer(request.body(grpc::outgoing(stream::iter([solve]))).unwrap()).await;
    Status::from_header_map(response.headers()).map(|status| status.message().to_owned())
}

#[tokio::test(start_paused = true)]
async fn a_session_serves_only_builds_of_its_own_user() {
    let endpoint = Endpoint::default();
    let owner = endpoint.client("token:owner", Arc::new(Fetcher));
    offer(&owner.sessions, rest_of_transfer()).await;
    let refusal = build(endpoint.client("token:other", Arc::new(Fetcher))).await.unwrap();
    assert!(refusal.contains("belongs to another user"), "{refusal}");
    assert_eq!(build(owner).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_build_fails_when_its_client_stalls() {
    let client = Endpoint::default().client("uid:0", Arc::new(Fetcher));
    offer(&client.sessions, Vec::new()).await;
    assert_eq!(build(client).await, Some(Error::Stalled.to_string()));
}

#[tokio::test(start_paused = true)]
async fn a_build_fails_and_its_session_is_forgotten_when_its_client_disappears() {
    let client = Endpoint::default().client("uid:0", Arc::new(Fetcher));
    let session = offer(&client.sessions, Vec::new()).await;
    let disappear = async {
        sleep(Duration::from_secs(1)).await;
        session.abort();
    };
    let (error, ()) = tokio::join!(build(client.clone()), disappear);
    assert!(error.unwrap().starts_with("cannot get the build's input"));
    assert!(client.sessions.get("one").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_client_that_offers_to_check_sources_builds_only_if_it_allows_all() {
    let denial = Some(Decision { action: 1 });
    for (decision, builds) in [(Some(Decision::ALLOW), true), (denial, false), (None, false)] {
        let client = Endpoint::default().client("uid:0", Arc::new(Fetcher));
        offer(&client.sessions, rest_of_transfer()).await;
        let mut headers = HeaderMap::new();
        headers.insert(ID_HEADER, "checker".parse().unwrap());
        let connection = TokioIo::new(client.sessions.open(&headers).await.unwrap());
        let service = service_fn(move |_| {
            let response = grpc::respond(PolicyResponse { decision: decision.clone() });
            async { Ok::<_, Infallible>(response) }
        });
        spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(connection, service));
        let refusal = Error::Unsupported("source policies".to_owned()).to_string();
        assert_eq!(build_with_policies(client, "checker").await, (!builds).then_some(refusal));
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_with_instructions_may_grow_but_must_be_readable() {
    let packet = |kind, data: &str| Packet { kind, data: data.into(), ..Packet::default() };
    for content in ["longer", ""] {
        let client = Endpoint::default().client("uid:0", Arc::new(Fetcher));
        let transfer = vec![
            packet(Packet::DATA, content),
            packet(Packet::DATA, ""),
            packet(Packet::FINISH, ""),
        ];
        offer(&client.sessions, transfer).await;
        let session = client.sessions.get("one").await.unwrap();
        let read = session.read_files("context", &["file".to_owned()]).await;
        if content.is_empty() {
            assert!(read.unwrap_err().to_string().contains("cannot be read"));
        } else {
            assert_eq!(read.unwrap()["file"], content.as_bytes());
        }
    }
}
