//! A connection of HTTP/1. hyper has it only while requests come: its buffers are larger than all
//! else that an idle connection needs.
use super::{
    Client, exchange,
    gate::Gate,
    progress::Fin,
    tunnel,
    wire::{Wire, read_some},
};
use crate::{
    cores::{preview::Heads, responses::MAX_HEAD},
    meters::Refusal,
    worker::Shared,
};
use hyper::{
    Request,
    body::{Body, Incoming},
    server::conn::http1::Builder,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use std::{cell::RefCell, future::poll_fn, pin::pin, rc::Rc, task::Poll, time::Duration};
use tokio::{
    io::AsyncWriteExt,
    time::{Instant, sleep, timeout, timeout_at},
};

/// For so long the rest of a refused request is read. A close before that would be a reset, by which
/// the client might lose the response.
const LINGER: Duration = Duration::from_secs(2);

pub(super) async fn serve(client: Rc<Client>, mut wire: Wire) {
    let shared = client.worker.shared;
    // When the request that has begun must have its head.
    let mut deadline = Some(Instant::now() + shared.tuning.head);
    loop {
        let Some(idle) = Box::pin(converse(&client, wire)).await else { return };
        wire = idle;
        if wire.progress.has_request.take() {
            deadline = None;
        }
        if !wire.has_unread() {
            let end = deadline.unwrap_or_else(|| Instant::now() + shared.tuning.keep_alive);
            tokio::select! {
                biased;
                read = timeout_at(end, read_some(&mut wire)) => match read {
                    Ok(Ok(bytes)) => wire.put_back(&bytes),
                    Ok(Err(_)) => return,
                    Err(_) => break,
                },
                () = farewell(shared) => break,
            }
        }
        if Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + shared.tuning.head) {
            return client.refuse(Refusal::Slow);
        }
    }
    let _ = timeout(LINGER, wire.shutdown()).await;
}

/// Returns when an idle connection has had its time for a last request to a process that is replaced.
pub(super) async fn farewell(shared: &Shared) {
    shared.finishing.cancelled().await;
    sleep(shared.tuning.farewell).await;
}

/// hyper's settings for every connection.
pub(crate) fn settings() -> Builder {
    let mut builder = Builder::new();
    builder.title_case_headers(true).max_buf_size(MAX_HEAD).header_read_timeout(None);
    builder
}

/// Serves requests. Gives the connection back when it is between two of them.
async fn converse(client: &Rc<Client>, mut wire: Wire) -> Option<Wire> {
    let (worker, progress) = (client.worker, wire.progress.clone());
    let heads = Rc::new(RefCell::new(Heads::default()));
    let preview = heads.clone();
    wire.gate = Some(Gate::new(move |bytes| preview.borrow_mut().look(bytes)));
    let service = service_fn(|mut request: Request<Incoming>| {
        let (mut heads, length) = (heads.borrow_mut(), request.body().size_hint().exact());
        heads.handle_request(request.headers_mut(), length);
        client.session.set_spelling(&heads.spelling);
        exchange::begin(client, &progress, request, true)
    });
    let mut builder = settings();
    builder.auto_date_header(client.link.is_none());
    let mut connection = builder.serve_connection(TokioIo::new(wire), service);
    progress.has_moved.set(true);
    progress.look(Duration::ZERO);
    progress.fin.set(Fin::Awaited(Instant::now()));
    let mut pause = progress.pause();
    let mut timer = pin!(sleep(pause));
    let end = loop {
        // It needs no waker: it is asked after each poll of the connection, and after each look.
        let release =
            poll_fn(|_| if progress.release_fin() { Poll::Ready(()) } else { Poll::Pending });
        tokio::select! {
            biased;
            end = &mut connection => break Some(end),
            () = release => continue,
            () = &mut timer => {}
        }
        let is_quiet = !progress.look(pause).is_zero();
        let is_busy = progress.is_busy();
        if is_quiet && !is_busy && !progress.has_unread.get() {
            break None;
        }
        let tuning = &worker.shared.tuning;
        if !is_busy && progress.look(Duration::ZERO) >= tuning.head {
            // Only hyper knows whether the last body has ended.
            return None;
        }
        if progress.is_stuck(client) {
            return None;
        }
        pause = progress.pause();
        timer.as_mut().reset(Instant::now() + pause);
    };
    progress.fin.set(Fin::Passes);
    let parts = connection.into_parts();
    let mut wire = parts.io.into_inner();
    if let Some(gate) = wire.gate.take() {
        wire.put_back(&gate.rest(&parts.read_buf));
    }
    drop(parts.read_buf);
    let Some(end) = end else { return Some(wire) };
    let is_malformed = end.as_ref().is_err_and(hyper::Error::is_parse);
    if let (Ok(()), Some(mut lease)) = (end, client.switched.take()) {
        let (server, early) = lease.take_stream()?;
        Box::pin(tunnel::switch(worker, wire, Wire::new(server, early), &lease)).await;
    } else if is_malformed || progress.has_unread.get() {
        if is_malformed {
            client.refuse(Refusal::Malformed);
        }
        let discard = async {
            let _ = wire.shutdown().await;
            while read_some(&mut wire).await.is_ok() {}
        };
        let _ = timeout(LINGER, discard).await;
    }
    None
}
