//! Archives that arrive in several requests, because the client's connection broke. Not part of
//! Docker's API.
//!
//! The client names its upload in the header `Shoal-Upload`. After an interruption it pauses the
//! upload, learns how many bytes have arrived, and sends the rest. The image store reads one archive.
//!
//! Each upload has a tokio task, which ends with the work, or after [`RETENTION`] without data.
use super::transfer::{self, Upload};
use crate::error::ApiError;
use axum::{
    body::{Body, BodyDataStream, Bytes},
    http::HeaderMap,
};
use futures_util::StreamExt;
use parking_lot::Mutex;
use shoal_common::{spawn, transfers::RETENTION};
use shoal_images::{Cancel, ImageError, in_own_thread};
use std::{collections::BTreeMap, future::pending, io, ops::RangeInclusive};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

/// Each keeps a thread and its files. Further uploads cannot be resumed.
const MAX_UPLOADS: usize = 16;
/// Characters of an id. It is random, so that no other client can add to the upload.
const ID_LENGTH: RangeInclusive<usize> = 32..=64;

/// The uploads by id. `T` is the result of their work.
pub(super) struct Uploads<T>(Mutex<BTreeMap<String, mpsc::Sender<Order<T>>>>);

enum Order<T> {
    /// Ends the present request, whose connection may only seem open, and asks for the bytes so far.
    Pause(oneshot::Sender<u64>),
    Resume {
        from: u64,
        request: Request<T>,
    },
}

struct Request<T> {
    chunks: BodyDataStream,
    reply: oneshot::Sender<Result<T, ApiError>>,
}

/// The id of a request's upload, if it has one.
pub(super) fn id(headers: &HeaderMap) -> Result<Option<&str>, ApiError> {
    let Some(value) = headers.get("shoal-upload") else { return Ok(None) };
    let id = value.to_str().ok().filter(|id| ID_LENGTH.contains(&id.len()));
    id.map(Some).ok_or_else(|| ApiError::bad("the header Shoal-Upload needs 32 to 64 characters"))
}

fn interrupted() -> ApiError {
    ApiError::conflict("the upload was interrupted: send the image again")
}

impl<T: Send> Uploads<T> {
    pub(super) const fn new() -> Uploads<T> {
        Uploads(Mutex::new(BTreeMap::new()))
    }

    /// Passes the bodies of this and later requests to `work`. The last request gets the result.
    pub(super) async fn begin(
        &'static self,
        id: &str,
        body: Body,
        work: impl FnOnce(Upload, &Cancel) -> Result<T, ImageError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let Some(mut orders) = self.register(id) else {
            tracing::debug!("no room to keep an upload, so it cannot be resumed");
            return transfer::receive(body, None, work).await;
        };
        let (reply, result) = oneshot::channel();
        let first = Request { chunks: body.into_data_stream(), reply };
        spawn(async move {
            let (archive, upload) = Upload::channel();
            let work = in_own_thread(move || work(upload, &Cancel::default()));
            if let Some(last) = join(first, &mut orders, archive).await {
                // Fails if the client has left. It then finds the layers in the store.
                let _ = last.reply.send(work.await.map_err(ApiError::from));
            }
        });
        result.await.map_err(|_| interrupted())?
    }

    /// The bytes that have arrived. `None` if the upload is unknown or has ended.
    pub(super) async fn pause(&self, id: &str) -> Option<u64> {
        let orders = self.0.lock().get(id)?.clone();
        let (reply, received) = oneshot::channel();
        orders.send(Order::Pause(reply)).await.ok()?;
        received.await.ok()
    }

    /// Continues an upload of which exactly `from` bytes have arrived.
    pub(super) async fn resume(&self, id: &str, from: u64, body: Body) -> Result<T, ApiError> {
        let orders = self.0.lock().get(id).cloned().ok_or_else(interrupted)?;
        let (reply, result) = oneshot::channel();
        let request = Request { chunks: body.into_data_stream(), reply };
        orders.send(Order::Resume { from, request }).await.map_err(|_| interrupted())?;
        result.await.map_err(|_| interrupted())?
    }

    fn register(&self, id: &str) -> Option<mpsc::Receiver<Order<T>>> {
        let mut all = self.0.lock();
        all.retain(|_, orders| !orders.is_closed());
        if all.len() >= MAX_UPLOADS || all.contains_key(id) {
            return None;
        }
        let (orders, queued) = mpsc::channel(1);
        all.insert(id.to_owned(), orders);
        Some(queued)
    }
}

/// Joins the requests' bodies into one archive. Returns the request that has completed it.
async fn join<T>(
    first: Request<T>,
    orders: &mut mpsc::Receiver<Order<T>>,
    archive: mpsc::Sender<io::Result<Bytes>>,
) -> Option<Request<T>> {
    let mut present = Some(first);
    let mut received = 0;
    let mut deadline = Instant::now() + RETENTION;
    loop {
        let next_chunk = async {
            match &mut present {
                Some(request) => request.chunks.next().await,
                None => pending().await,
            }
        };
        tokio::select! {
            Some(order) = orders.recv() => match order {
                Order::Pause(reply) => {
                    present = None;
                    // Fails if the client has left again.
                    let _ = reply.send(received);
                }
                Order::Resume { from, request } if from == received => {
                    tracing::debug!(from, "continuing an upload");
                    present = Some(request);
                }
                Order::Resume { from, .. } => {
                    tracing::debug!(from, received, "refusing to continue an upload elsewhere");
                }
            },
            chunk = timeout_at(deadline, next_chunk) => match chunk {
                Ok(Some(Ok(chunk))) => {
                    received += chunk.len() as u64;
                    // Fails if the work has ended. Its result has the reason, and a client that is
                    // still writing would not see the response.
                    let _ = archive.send(Ok(chunk)).await;
                    deadline = Instant::now() + RETENTION;
                }
                Ok(Some(Err(error))) => {
                    tracing::debug!(received, %error, "keeping an interrupted upload");
                    present = None;
                }
                Ok(None) => return present,
                Err(_) => {
                    tracing::debug!(received, "the client has not continued its upload");
                    // Without an error the part would look complete.
                    let _ = archive.send(Err(io::ErrorKind::TimedOut.into())).await;
                    return None;
                }
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;
    use std::io::Read;
    use tokio::time::sleep;

    fn read_all(mut upload: Upload, _: &Cancel) -> Result<Vec<u8>, ImageError> {
        let mut archive = Vec::new();
        upload.read_to_end(&mut archive).map_err(|_| ImageError::Cancelled)?;
        Ok(archive)
    }

    fn broken(part: &'static str) -> Body {
        Body::from_stream(stream::iter([Ok(part), Err(io::Error::other("connection lost"))]))
    }

    fn silent(part: &'static str) -> Body {
        Body::from_stream(stream::iter([io::Result::Ok(part)]).chain(stream::pending()))
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_continues_exactly_where_a_broken_or_silent_request_has_stopped() {
        static UPLOADS: Uploads<Vec<u8>> = Uploads::new();
        UPLOADS.begin("a", broken("012"), read_all).await.unwrap_err();
        sleep(RETENTION / 2).await;
        assert_eq!(UPLOADS.pause("a").await, Some(3));
        UPLOADS.resume("a", 2, Body::from("23456789")).await.unwrap_err();
        let stale = spawn(UPLOADS.resume("a", 3, silent("345")));
        sleep(RETENTION / 2).await;
        assert_eq!(UPLOADS.pause("a").await, Some(6));
        stale.await.unwrap().unwrap_err();
        assert_eq!(UPLOADS.resume("a", 6, Body::from("6789")).await.unwrap(), b"0123456789");
        assert_eq!(UPLOADS.pause("a").await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_upload_ends_with_an_error_for_its_work() {
        static UPLOADS: Uploads<()> = Uploads::new();
        let (report, outcome) = oneshot::channel();
        let work = |upload, cancel: &Cancel| {
            report.send(read_all(upload, cancel).is_ok()).unwrap();
            Ok(())
        };
        UPLOADS.begin("a", broken("012"), work).await.unwrap_err();
        assert!(!outcome.await.unwrap());
        assert_eq!(UPLOADS.pause("a").await, None);
    }

    #[tokio::test]
    async fn an_upload_beyond_the_limit_works_but_is_not_kept() {
        static UPLOADS: Uploads<Vec<u8>> = Uploads::new();
        let _others = Vec::from_iter((0..MAX_UPLOADS).map(|id| UPLOADS.register(&id.to_string())));
        assert_eq!(UPLOADS.begin("a", Body::from("012"), read_all).await.unwrap(), b"012");
        UPLOADS.begin("b", broken("012"), read_all).await.unwrap_err();
        assert_eq!(UPLOADS.pause("b").await, None);
    }
}
