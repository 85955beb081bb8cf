//! Connections whose bytes are only copied: those of routers for TCP, and WebSockets.
use super::{POSTGRES_TLS, progress::Progress, wire::Wire};
use crate::{
    cores::proxy_protocol::{self, Ends},
    ledger::Call,
    upstream::{self, Lease, Retry, Search, Source},
    worker::Worker,
};
use bytes::Bytes;
use http::HeaderMap;
use std::{io, net::IpAddr, rc::Rc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::TcpStream,
    time::{sleep, timeout},
};

/// How often in its allowed silence a tunnel is looked at.
const LOOKS: u32 = 8;
/// A WebSocket has no answer to finish, and gets only this part of a stream's time to give way.
const WEBSOCKET_PART: u32 = 5;
/// A connection of TCP that carries so many bytes in that time is taken for a transfer, which may finish.
const TRANSFER: usize = 16 << 10;

/// `asks_for_tls`: the client has asked the proxy, as PostgreSQL's do, and the server is to agree.
pub(super) async fn serve(
    worker: &'static Worker,
    client: Wire,
    visitor: IpAddr,
    ends: Option<&Ends>,
    name: &str,
    asks_for_tls: bool,
) {
    let Some(pool) = worker.pool_named(name) else { return };
    let header = match (pool.plan.proxy_protocol, ends) {
        (None, _) => Vec::new(),
        (Some(version), Some(ends)) => proxy_protocol::write(version, *ends),
        // The pool has changed meanwhile. Its server would take the client's own header for the proxy's.
        (Some(_), None) => return,
    };
    let pool = upstream::canaries::choose(worker, pool, &HeaderMap::new(), Some(visitor));
    let call = upstream::call(worker, &pool).map(Call::uncounted);
    let mut search = Search::new(worker, pool, call, Source::Outside(None), Retry::default());
    search.visitor = Some(visitor);
    let (mut server, mut lease) = loop {
        let Ok((_, lease)) = search.next(None).await else {
            return worker.ledger.handle_tunnel(name, true);
        };
        match search.connect(lease.peer.clone(), worker.dialer.tcp(&lease.peer.target, None)).await
        {
            Ok(_) if lease.peer.is_retired() => {}
            Ok(server) => break (server, lease),
            Err(error) => search.handle_unreachable(lease, &error),
        }
    };
    worker.ledger.handle_tunnel(name, false);
    lease.attempt.handle_connected();
    lease.attempt.call = search.call.take();
    drop(search);
    if server.write_all(&header).await.is_err() {
        return;
    }
    let head = worker.shared.tuning.head;
    if !asks_for_tls || matches!(timeout(head, ask_for_tls(&mut server)).await, Ok(Ok(b'S'))) {
        let server = Wire::new(Box::new(server), Bytes::new());
        let both = [client.progress.clone(), server.progress.clone()];
        let end = idle_in_the_way(&lease, both, worker.shared.tuning.give_way);
        join(worker, client, server, end).await;
    }
}

/// Returns when a connection keeps its service away, and has carried next to nothing for this time.
async fn idle_in_the_way(lease: &Lease, both: [Rc<Progress>; 2], time: Duration) {
    loop {
        lease.in_the_way_for(Duration::ZERO).await;
        both.iter().for_each(|side| side.written.set(0));
        sleep(time).await;
        if both.iter().all(|side| side.written.get() < TRANSFER && !side.has_unsent.get()) {
            return lease.in_the_way_for(time).await;
        }
    }
}

/// Serves a connection of HTTP that has switched to another protocol.
pub(super) async fn switch(worker: &Worker, client: Wire, server: Wire, lease: &Lease) {
    let end = lease.in_the_way_for(worker.shared.tuning.give_way / WEBSOCKET_PART);
    join(worker, client, server, end).await;
}

async fn ask_for_tls(server: &mut TcpStream) -> io::Result<u8> {
    server.write_all(POSTGRES_TLS).await?;
    server.read_u8().await
}

/// Copies in both directions until both have ended, one fails, nothing has moved for long, or `end` comes.
async fn join(worker: &Worker, mut client: Wire, mut server: Wire, end: impl Future<Output = ()>) {
    let both = [client.progress.clone(), server.progress.clone()];
    let allowed = worker.shared.tuning.tunnel_silence;
    let silence = async {
        loop {
            sleep(allowed / LOOKS).await;
            if both.iter().map(|side| side.look(allowed / LOOKS)).min() >= Some(allowed) {
                break;
            }
        }
    };
    tokio::select! {
        biased;
        _ = async { client.drain().await.and(copy_bidirectional(&mut client, &mut server).await) } => {}
        () = silence => {}
        () = end => {}
    }
}
