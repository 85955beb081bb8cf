//! Connections whose bytes are only copied: those of routers for TCP, and WebSockets.
use super::{POSTGRES_TLS, wire::Wire};
use crate::{
    ledger::Call,
    upstream::{self, Retry, Search, Source},
    worker::Worker,
};
use bytes::Bytes;
use std::io;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::TcpStream,
    time::{sleep, timeout},
};

/// How often in its allowed silence a tunnel is looked at.
const LOOKS: u32 = 8;

/// `asks_for_tls`: the client has asked the proxy, as PostgreSQL's do, and the server is to agree.
pub(super) async fn serve(worker: &'static Worker, client: Wire, pool: &str, asks_for_tls: bool) {
    let Some(pool) = worker.pool_named(pool) else { return };
    let call = upstream::call(worker, &pool).map(Call::uncounted);
    let mut search = Search::new(worker, pool, call, Source::Outside(None), Retry::default());
    let (mut server, mut lease) = loop {
        let Ok((_, lease)) = search.next(None).await else { return };
        match worker.dialer.tcp(&lease.peer.target, None).await {
            Ok(_) if lease.peer.is_retired() => {}
            Ok(server) => break (server, lease),
            Err(error) => search.handle_unreachable(lease, &error),
        }
    };
    lease.attempt.handle_connected();
    lease.attempt.call = search.call.take();
    drop(search);
    let head = worker.shared.tuning.head;
    if !asks_for_tls || matches!(timeout(head, ask_for_tls(&mut server)).await, Ok(Ok(b'S'))) {
        join(worker, client, Wire::new(Box::new(server), Bytes::new())).await;
    }
}

async fn ask_for_tls(server: &mut TcpStream) -> io::Result<u8> {
    server.write_all(POSTGRES_TLS).await?;
    server.read_u8().await
}

/// Copies in both directions until both have ended, one fails, or nothing has moved for long.
pub(super) async fn join(worker: &Worker, mut client: Wire, mut server: Wire) {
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
    }
}
