//! Copies bytes between a connection and the messages that carry them.
use super::{Connection, PIECE};
use bytes::BytesMut;
use shoal_rpc::ConnectionData;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, split},
    sync::mpsc,
};
use tonic::Streaming;

/// Runs until both directions have ended. `wrap` makes the items of the outgoing stream.
pub(crate) async fn copy<T>(
    connection: Connection,
    mut incoming: Streaming<ConnectionData>,
    outgoing: mpsc::Sender<T>,
    wrap: fn(ConnectionData) -> T,
) {
    let (mut from, mut to) = split(connection);
    let receive = async move {
        // An error means that the other node is gone, which is the end of the input as well.
        while let Ok(Some(piece)) = incoming.message().await {
            if to.write_all(&piece.data).await.is_err() {
                return;
            }
        }
        let _ = to.shutdown().await; // fails if the reader has left
    };
    let send = async move {
        loop {
            let mut data = BytesMut::with_capacity(PIECE);
            let read = tokio::select! {
                read = from.read_buf(&mut data) => read,
                () = outgoing.closed() => return,
            };
            let Ok(1..) = read else { return };
            if outgoing.send(wrap(ConnectionData { data: data.freeze() })).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(receive, send);
}
