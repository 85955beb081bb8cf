//! The server in each task.

use super::{BALANCED, GRPC, PLAIN};
use std::{convert::Infallible, io, net::Ipv4Addr, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::sleep,
};
use tonic::{Request, Response, Status, server::Grpc, transport::Server};
use tonic_prost::ProstCodec;
use tower::service_fn;

pub(super) const BODY: [u8; 1_024] = [b'x'; 1_024];
/// A proxy removes this header, by which a caller knows of it.
pub(super) const OF_THE_CONNECTION: &str = "Keep-Alive: timeout=3600";

/// Answers HTTP/1.1 with [`BODY`] and gRPC with the slot, each after the delay.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn serve(slot: u32, delay: Duration) -> anyhow::Result<()> {
    let method = service_fn(move |_: Request<()>| async move {
        sleep(delay).await;
        Ok::<_, Status>(Response::new(slot))
    });
    let service = service_fn(move |request| async move {
        Ok::<_, Infallible>(Grpc::new(ProstCodec::default()).unary(method, request).await)
    });
    tokio::select! {
        end = accept(PLAIN, delay) => Ok(end?),
        end = accept(BALANCED, delay) => Ok(end?),
        end = Server::builder().serve((Ipv4Addr::UNSPECIFIED, GRPC).into(), service) => Ok(end?),
    }
}

async fn accept(port: u16, delay: Duration) -> io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
    loop {
        tokio::spawn(answer(listener.accept().await?.0, delay));
    }
}

async fn answer(mut stream: TcpStream, delay: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let head = format!(
        "HTTP/1.1 200 OK\r\nServer: bench\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n\
         {OF_THE_CONNECTION}\r\n\r\n",
        BODY.len()
    );
    let (response, mut request) = ([head.as_bytes(), &BODY].concat(), Vec::with_capacity(1_024));
    while stream.read_buf(&mut request).await? > 0 {
        if request.ends_with(b"\r\n\r\n") {
            request.clear();
            if !delay.is_zero() {
                sleep(delay).await;
            }
            stream.write_all(&response).await?;
        }
    }
    Ok(())
}
