use super::*;
use crate::forward::TIMEOUT;
use hickory_proto::op::{Message, OpCode};
use parking_lot::Mutex;
use std::{io, net::SocketAddr, sync::Arc};
use tokio::time::{sleep, timeout};

const FAST: Duration = Duration::from_millis(10);
const NEVER: Duration = Duration::from_secs(3_600);
/// `options timeout:1`.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
struct Server {
    query_time: Duration,
    probe_time: Duration,
    code: ResponseCode,
    queries: usize,
}

const ALIVE: Server =
    Server { query_time: FAST, probe_time: FAST, code: ResponseCode::NoError, queries: 0 };
const DEAD: Server = Server { query_time: NEVER, probe_time: NEVER, ..ALIVE };
/// It knows no internal names.
const PUBLIC: Server = Server { code: ResponseCode::NXDomain, ..ALIVE };

/// A server's port is its index, which it returns as the id of its responses.
#[derive(Clone)]
struct Servers(Arc<Mutex<Vec<Server>>>);

impl Transport for Servers {
    type Query = ();

    async fn exchange(&self, resolver: SocketAddr, (): &()) -> io::Result<Vec<u8>> {
        let index = usize::from(resolver.port());
        self.0.lock()[index].queries += 1;
        let server = self.0.lock()[index];
        timeout(TIMEOUT, sleep(server.query_time)).await?;
        let mut response = Message::response(resolver.port(), OpCode::Query);
        response.metadata.response_code = server.code;
        Ok(response.to_vec().unwrap())
    }

    async fn probe(&self, resolver: SocketAddr) -> io::Result<()> {
        let server = self.0.lock()[usize::from(resolver.port())];
        Ok(timeout(TIMEOUT, sleep(server.probe_time)).await?)
    }
}

struct Scene {
    servers: Servers,
    resolvers: Vec<Resolver<Servers>>,
}

impl Scene {
    fn new(all: &[Server]) -> Scene {
        let servers = Servers(Arc::new(Mutex::new(all.to_vec())));
        let resolver =
            |port| Resolver::new(servers.clone(), SocketAddr::from(([192, 0, 2, 1], port)));
        let resolvers = (0_u16..).take(all.len()).map(resolver).collect();
        Scene { servers, resolvers }
    }

    /// The index of the server whose response a client gets within this simulated time.
    async fn responder(&self, limit: Duration) -> u8 {
        timeout(limit, ask(&self.resolvers, &())).await.unwrap().unwrap().response[1]
    }

    fn queries(&self, index: usize) -> usize {
        self.servers.0.lock()[index].queries
    }
}

#[tokio::test(start_paused = true)]
async fn two_dead_resolvers_delay_only_the_first_lookup_and_by_less_than_a_second() {
    for last in [ALIVE, PUBLIC] {
        let scene = Scene::new(&[DEAD, DEAD, last]);
        assert_eq!(scene.responder(CLIENT_TIMEOUT).await, 2);
        for _ in 0..100 {
            assert_eq!(scene.responder(FAST).await, 2);
            sleep(Duration::from_secs(1)).await;
        }
        assert!(scene.queries(0) < 20, "probes back off");
    }
}

#[tokio::test(start_paused = true)]
async fn a_resolver_that_returns_is_first_again_even_if_it_drops_probes() {
    for returned in [ALIVE, Server { probe_time: NEVER, ..ALIVE }] {
        let scene = Scene::new(&[DEAD, PUBLIC]);
        assert!(!ask(&scene.resolvers, &()).await.unwrap().may_be_cached);
        sleep(NEVER).await;
        scene.servers.0.lock()[0] = returned;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(scene.responder(FAST).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_resolver_decides_even_if_the_second_is_quicker() {
    let scene = Scene::new(&[Server { query_time: 60 * FAST, ..ALIVE }, PUBLIC]);
    assert_eq!(scene.responder(CLIENT_TIMEOUT).await, 0);
    assert_eq!(scene.queries(1), 0, "the second learns no internal names");
    scene.servers.0.lock()[0].query_time = 300 * FAST;
    assert_eq!(scene.responder(TIMEOUT).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_distant_resolver_keeps_its_place() {
    let distant = Server { query_time: 60 * FAST, probe_time: 60 * FAST, ..ALIVE };
    let scene = Scene::new(&[distant, PUBLIC]);
    for _ in 0..5 {
        assert_eq!(scene.responder(CLIENT_TIMEOUT).await, 0);
    }
    assert_eq!(scene.queries(1), 1, "only until the distance is known");
}

#[tokio::test(start_paused = true)]
async fn a_name_without_a_response_does_not_take_a_resolver_out_of_use() {
    let scene = Scene::new(&[Server { query_time: NEVER, ..ALIVE }, ALIVE]);
    assert_eq!(scene.responder(CLIENT_TIMEOUT).await, 1);
    scene.servers.0.lock()[0] = ALIVE;
    assert_eq!(scene.responder(FAST).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_failure_reaches_the_client_although_another_resolver_is_dead() {
    let scene = Scene::new(&[DEAD, Server { code: ResponseCode::ServFail, ..ALIVE }]);
    for _ in 0..2 {
        assert_eq!(scene.responder(CLIENT_TIMEOUT).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn resolvers_that_are_all_down_are_still_asked() {
    let scene = Scene::new(&[DEAD, DEAD]);
    assert!(ask(&scene.resolvers, &()).await.is_none());
    scene.servers.0.lock()[1] = ALIVE;
    assert_eq!(scene.responder(CLIENT_TIMEOUT).await, 1);
}

#[tokio::test(start_paused = true)]
async fn probes_end_with_the_forwarder() {
    let mut scene = Scene::new(&[DEAD, ALIVE]);
    scene.responder(CLIENT_TIMEOUT).await;
    scene.resolvers.clear();
    let before = scene.queries(0);
    sleep(NEVER).await;
    assert_eq!(scene.queries(0), before);
}

#[tokio::test(start_paused = true)]
async fn a_query_with_a_fallback_waits_for_a_slow_name_but_not_for_dead_resolvers() {
    let slow_name = Server { query_time: NEVER, ..ALIVE };
    let waited = async |scene: &Scene| {
        let began = Instant::now();
        patience(&scene.resolvers, &()).await;
        began.elapsed()
    };
    for servers in [&[slow_name][..], &[DEAD, slow_name]] {
        assert_eq!(waited(&Scene::new(servers)).await, STALE_AFTER);
    }
    for servers in [&[DEAD][..], &[DEAD, DEAD, DEAD]] {
        let scene = Scene::new(servers);
        assert!(waited(&scene).await < 2 * LATE);
        assert_eq!(waited(&scene).await, STALE_AGAIN_AFTER);
        scene.servers.0.lock()[0] = slow_name;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(waited(&scene).await, STALE_AFTER, "the resolver is back");
    }
}
