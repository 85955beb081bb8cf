//! Queries over UDP, which hickory's server receives and reads.
use super::{ERROR_PAUSE, Outcome, Responder, Tasks};
use crate::{query::MAX_UDP_QUERY, response::Response, slots::Slots};
use hickory_proto::op::{Header, HeaderCounts, Metadata, ResponseCode};
use hickory_server::{
    Server,
    net::runtime::Time,
    server::{Request, RequestHandler, ResponseHandler, ResponseInfo},
};
use socket2::{SockFilter, SockRef};
use std::{
    io,
    net::{SocketAddr, UdpSocket},
    sync::Arc,
};
use tokio::time::sleep;

/// Maximum number of forwarded queries of one server, with those that wait for their turn. A
/// further one displaces the oldest, which is answered SERVFAIL.
const MAX_WAITING: usize = 1_024;
/// Length of UDP's header, bytes (RFC 768).
const UDP_HEADER: u32 = 8;
/// The instruction of a socket filter that keeps a number of bytes: `BPF_RET | BPF_K`.
const KEEP: u16 = 0x06;

/// Prepares the socket. It is served while the future is polled, which never completes.
pub(super) fn serve<R: Responder>(
    responder: Arc<R>,
    socket: UdpSocket,
    tasks: Tasks,
) -> io::Result<impl Future<Output = ()>> {
    socket.set_nonblocking(true)?;
    // hickory reads 4,096 bytes, and follows all pointers in them before the handler can refuse
    // anything. The time for that grows with the square of the length.
    let length = UDP_HEADER + u32::from(MAX_UDP_QUERY);
    SockRef::from(&socket).attach_filter(&[SockFilter::new(KEEP, 0, 0, length)])?;
    let socket = Arc::new(socket);
    let duplicate = |socket: &UdpSocket| tokio::net::UdpSocket::from_std(socket.try_clone()?);
    let mut receiving = Ok(duplicate(&socket)?);
    let waiting = Slots::new(MAX_WAITING);
    let mut server =
        Server::new(Handler { responder, socket: Arc::clone(&socket), waiting, tasks });
    Ok(async move {
        loop {
            // hickory gives a socket up after some errors, such as that of `ss --kill`.
            let served = async {
                server.register_socket(receiving?);
                server.block_until_done().await.map_err(io::Error::other)
            };
            if let Err(error) = served.await {
                tracing::debug!(%error, "cannot receive DNS queries");
            }
            sleep(ERROR_PAUSE).await;
            receiving = duplicate(&socket);
        }
    })
}

struct Handler<R> {
    responder: Arc<R>,
    /// Responses are sent here, and not by hickory's [`ResponseHandler`]. That takes no bytes, and
    /// sends nothing after its server has left the socket to another process.
    socket: Arc<UdpSocket>,
    /// A slot for each forwarded query.
    waiting: Arc<Slots>,
    tasks: Tasks,
}

#[async_trait::async_trait]
impl<R: Responder> RequestHandler for Handler<R> {
    /// Never waits, since hickory cancels the call when its server is dropped.
    async fn handle_request<H: ResponseHandler, T: Time>(
        &self,
        request: &Request,
        _: H,
    ) -> ResponseInfo {
        let client = request.src();
        match self.responder.answer(request) {
            Outcome::Response(response) => send(&self.socket, &response, client),
            Outcome::Forward(query) => {
                let slot = self.waiting.take_now();
                let responder = Arc::clone(&self.responder);
                let socket = Arc::clone(&self.socket);
                self.tasks.spawn(async move {
                    let response = tokio::select! {
                        biased;
                        response = responder.forward(&query) => response,
                        () = slot.displaced() => Response::new(&query).finish(ResponseCode::ServFail),
                    };
                    send(&socket, &response, client);
                });
            }
        }
        // hickory's server makes no use of the result.
        let metadata = Metadata::response_from_request(&request.metadata);
        Header { metadata, counts: HeaderCounts::default() }.into()
    }
}

/// While the socket's buffer is full the response is dropped, as the network may do.
fn send(socket: &UdpSocket, response: &[u8], client: SocketAddr) {
    if let Err(error) = socket.send_to(response, client) {
        tracing::debug!(%error, "cannot send a DNS response");
    }
}
