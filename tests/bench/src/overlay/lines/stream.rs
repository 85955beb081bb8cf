//! Both ends of an endless gRPC stream. They run in containers.

use anyhow::Context as _;
use std::{
    convert::Infallible,
    iter,
    net::{Ipv4Addr, SocketAddr},
    time::{Duration, Instant},
};
use tonic::{
    Request, Response, Status, client, codegen::tokio_stream, server, transport::Endpoint,
    transport::Server,
};
use tonic_prost::ProstCodec;
use tower::service_fn;

const MESSAGE_BYTES: usize = 32 << 10;

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn send_streams(port: u16) -> anyhow::Result<()> {
    let method = service_fn(|_: Request<()>| async {
        let messages = iter::repeat_with(|| Ok::<Vec<u8>, Status>(vec![1; MESSAGE_BYTES]));
        Ok::<_, Status>(Response::new(tokio_stream::iter(messages)))
    });
    let service = service_fn(move |request| async move {
        let mut grpc = server::Grpc::new(ProstCodec::default());
        Ok::<_, Infallible>(grpc.server_streaming(method, request).await)
    });
    Ok(Server::builder().serve((Ipv4Addr::UNSPECIFIED, port).into(), service).await?)
}

/// Prints Mbit/s.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn receive_stream(from: SocketAddr, length: Duration) -> anyhow::Result<()> {
    let channel = Endpoint::from_shared(format!("http://{from}"))?.connect().await?;
    let mut client = client::Grpc::new(channel);
    client.ready().await?;
    let began = Instant::now();
    let codec = ProstCodec::<(), Vec<u8>>::default();
    let call = client.server_streaming(Request::new(()), "/bench.Task/Stream".parse()?, codec);
    let mut messages = call.await?.into_inner();
    let mut bytes: usize = 0;
    while began.elapsed() < length {
        bytes += messages.message().await?.context("the stream has ended")?.len();
    }
    println!("{}", bytes as f64 * 8e-6 / began.elapsed().as_secs_f64());
    Ok(())
}
