//! Provides a task's image: from another node, else from the registry.
use crate::{
    Exchange,
    difference::name_of_pulled,
    download::{Download, Progress},
    fetch::FetchError,
    leader::Request,
};
use shoal_common::transfers::Resumption;
use shoal_images::{ImageError, Reference};
use shoal_rpc::ImageSource;
use std::{sync::atomic::Ordering, time::Duration};
use tokio::{
    sync::mpsc::{self, error::TrySendError},
    time::{Instant, sleep, timeout},
};

/// How long a node waits for a leader before it asks the registry.
const LEADER_WAIT: Duration = Duration::from_secs(3);
/// How long a node waits for a free source, or for the node that pulls the image for all. Then it
/// pulls the image itself.
const SOURCE_WAIT: Duration = Duration::from_secs(600);

/// An image that a task needs.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Wanted {
    /// The name in the service's specification.
    pub name: Reference,
    /// Its id, if the managers have pinned one.
    pub image: Option<String>,
}

/// Why an image could not be provided. `E` is the error of a pull.
#[derive(Debug, thiserror::Error)]
pub enum ProvideError<E> {
    /// This node cannot store the image.
    #[error(transparent)]
    Store(ImageError),
    /// No node has the image, and the registry did not return it.
    #[error("{0}")]
    Pull(E),
}

/// An open request to the leader for sources of an image. Dropping it notifies the leader that it
/// is over.
struct Search {
    ticket: u64,
    requests: mpsc::Sender<Request>,
    /// The place in `requests` for the search's end, since `drop` cannot wait for one.
    end: Option<mpsc::OwnedPermit<Request>>,
    sources: mpsc::Receiver<ImageSource>,
    here: bool,
}

impl Search {
    /// Asks the leader for a source. `None` if the queue to the leader is full or closed.
    fn open(
        requests: mpsc::Sender<Request>,
        ticket: u64,
        name: String,
        id: String,
    ) -> Option<Search> {
        let end = Some(requests.clone().try_reserve_owned().ok()?);
        // The leader names one source, and the next only after that one has failed.
        let (answers, sources) = mpsc::channel(1);
        requests.try_send(Request::Wanted { ticket, name, id, sources: answers }).ok()?;
        Some(Search { ticket, requests, end, sources, here: false })
    }

    /// Asks for another source. Returns `false` if the queue to the leader is full. That the stream
    /// has ended shows in `sources`.
    fn ask_again(&self) -> bool {
        !matches!(self.requests.try_send(Request::Failed(self.ticket)), Err(TrySendError::Full(_)))
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        if let Some(end) = self.end.take() {
            end.send(Request::Ended { ticket: self.ticket, here: self.here });
        }
    }
}

impl Exchange {
    /// Provides an image that this node lacks. `pull` pulls it from its registry: it is used if no
    /// node has the image or none can be reached, and while it succeeds by one node at a time. If
    /// it fails, an image is accepted that another node pulled earlier by the same tag. If a
    /// transfer from a node was interrupted, it waits for any node that can send the rest.
    ///
    /// # Errors
    /// The error of `pull`, or that of this node's own store. The latter ends the search, because
    /// the image of another source could not be stored either.
    pub async fn provide<E>(
        &self,
        wanted: &Wanted,
        pull: impl Future<Output = Result<(), E>>,
    ) -> Result<(), ProvideError<E>> {
        self.provide_with_progress(wanted, pull, &|_| {}).await
    }

    /// Like [`Self::provide`], and reports how far a transfer from another node is.
    ///
    /// # Errors
    /// As [`Self::provide`].
    pub async fn provide_with_progress<E>(
        &self,
        wanted: &Wanted,
        pull: impl Future<Output = Result<(), E>>,
        progress: Progress<'_>,
    ) -> Result<(), ProvideError<E>> {
        let mut download = Download::new(self.images.clone(), progress);
        let mut search = None;
        let found = self.fetch_from_nodes(wanted, false, &mut search, &mut download).await;
        if found.map_err(ProvideError::<E>::Store)? {
            return Ok(());
        }
        let Err(error) = pull.await else {
            if let Some(search) = &mut search {
                search.here = true;
            }
            return Ok(());
        };
        drop(search); // lets the waiting nodes continue
        let found = self.fetch_without_registry(wanted, &mut download).await;
        if found.map_err(ProvideError::<E>::Store)? {
            return Ok(());
        }
        Err(ProvideError::Pull(error))
    }

    /// Asks the nodes after the pull has failed, and keeps asking while a download is interrupted.
    /// Returns whether the image has arrived.
    async fn fetch_without_registry(
        &self,
        wanted: &Wanted,
        download: &mut Download<'_>,
    ) -> Result<bool, ImageError> {
        let mut resumption = Resumption::default();
        loop {
            if wanted.name.digest.is_none()
                && self.fetch_from_nodes(wanted, true, &mut None, download).await?
            {
                return Ok(true);
            }
            let image = wanted.name.familiar();
            let received = download.received();
            if received == 0 {
                return Ok(false);
            }
            let Some(pause) = resumption.next_pause(received, Instant::now().into_std()) else {
                tracing::debug!(image, received, "no node has continued the transfer in time");
                return Ok(false);
            };
            tracing::debug!(image, received, ?pause, "waiting for a node to continue the transfer");
            sleep(pause).await;
            if self.fetch_from_nodes(wanted, false, &mut None, download).await? {
                return Ok(true);
            }
        }
    }

    /// Fetches the image from another node and returns whether it succeeded. With `pulled`, only an
    /// image that a node has pulled by the requested tag is accepted. If the registry is to be asked,
    /// the search stays open, since other nodes wait for its end. An error is one of this node's own
    /// store.
    async fn fetch_from_nodes(
        &self,
        wanted: &Wanted,
        pulled: bool,
        search: &mut Option<Search>,
        download: &mut Download<'_>,
    ) -> Result<bool, ImageError> {
        let name = wanted.name.stored();
        let name = if pulled { name_of_pulled(&name) } else { name };
        *search = self.search(wanted, &name).await;
        while let Some(current) = search {
            let source = match timeout(SOURCE_WAIT, current.sources.recv()).await {
                Ok(Some(source)) => source,
                Ok(None) => {
                    // Another manager leads, which does not know the request.
                    *search = self.search(wanted, &name).await;
                    continue;
                }
                Err(_) => return Ok(false),
            };
            if source.node_id.is_empty() {
                return Ok(false);
            }
            let (image, node, addr) = (wanted.name.familiar(), &source.node_id, &source.addr);
            match self.fetch(&source, wanted, pulled, download).await {
                Ok(()) => {
                    tracing::info!(image, node, addr, "received the image from another node");
                    current.here = true;
                    return Ok(true);
                }
                Err(FetchError::Store(error)) if error.is_of_disk() => return Err(error),
                Err(error) => {
                    tracing::warn!(image, node, addr, %error, "cannot get the image from the node");
                    if !error.is_interruption() {
                        download.discard();
                    }
                    if !current.ask_again() {
                        return Ok(false);
                    }
                }
            }
        }
        Ok(false)
    }

    async fn search(&self, wanted: &Wanted, name: &str) -> Option<Search> {
        let mut leader = self.leader.subscribe();
        let leader = timeout(LEADER_WAIT, leader.wait_for(Option::is_some)).await.ok()?.ok()?;
        let ticket = self.tickets.fetch_add(1, Ordering::Relaxed);
        let id = wanted.image.clone().unwrap_or_default();
        Search::open(leader.as_ref()?.requests.clone(), ticket, name.to_owned(), id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_refuses_new_requests_and_still_takes_the_end_of_a_search() {
        let (requests, mut queued) = mpsc::channel(3);
        let open = |ticket| Search::open(requests.clone(), ticket, "app:1".into(), String::new());
        let search = open(1).unwrap();
        assert!(open(2).is_none(), "there is no room for both its request and its end");
        assert!(search.ask_again());
        assert!(!search.ask_again());
        drop(search);
        assert!(matches!(queued.try_recv(), Ok(Request::Wanted { ticket: 1, .. })));
        assert!(matches!(queued.try_recv(), Ok(Request::Failed(1))));
        assert!(matches!(queued.try_recv(), Ok(Request::Ended { ticket: 1, here: false })));
        assert!(queued.is_empty());
    }
}
