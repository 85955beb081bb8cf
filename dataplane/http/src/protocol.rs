//! What is said at the control socket: JSON after its length, and one reply for each request.
//! Daemon and process may be of different versions, so nothing in here is ever renamed.
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use shoal_routes::{Caller, Entry, MeshService, ServiceTasks, Traffic};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    net::SocketAddr,
    os::fd::{BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, Interest},
    net::UnixStream,
};
use zeroize::Zeroizing;

/// Bytes of a message. 5,000 routes with their certificates have about 20 MB.
const MAX_MESSAGE: usize = 256 << 20;

/// The value of `--config`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Config {
    pub(crate) netns: Option<PathBuf>,
    pub(crate) socket: PathBuf,
    pub(crate) access_log: PathBuf,
    pub(crate) spool: Option<PathBuf>,
    pub(crate) name_server: SocketAddr,
    #[serde(default)]
    pub(crate) is_mesh: bool,
    #[serde(default)]
    pub(crate) wants_spans: bool,
}

/// Where a new process listens. The daemon renames the socket when that process is in charge.
pub(crate) fn first_socket(socket: &Path) -> PathBuf {
    socket.with_extension("new")
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Answered when every worker has the new state. Without changes it shows that none hangs.
    Apply {
        entries: Option<Change<Arc<Entry>>>,
        backends: Option<Change<ServiceTasks>>,
        mesh: Option<Change<MeshService>>,
        /// The ids of the callers that stay.
        callers: Option<Arc<BTreeSet<String>>>,
        bans: Option<Change<u64>>,
    },
    /// Two descriptors follow it: the caller's listener and its network namespace.
    AddCaller(Caller),
    Metrics,
    /// Answered when the next report is due.
    Traffic,
    /// From a successor. A descriptor for each port follows the reply.
    Listeners,
    /// Accept no more, and end with the last connection.
    Finish,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Applied {
        ports: Vec<u16>,
        error: Option<String>,
        #[serde(default)]
        notices: Vec<String>,
    },
    Added,
    Metrics(String),
    Traffic(Traffic),
    Listeners(Vec<u16>),
    Finishing,
    Refused(String),
}

/// The difference between two maps.
#[derive(Serialize, Deserialize)]
pub(crate) struct Change<T> {
    /// Whether all keys go that are not named.
    is_whole: bool,
    /// `None` removes a key.
    values: BTreeMap<String, Option<T>>,
}

impl<T: Clone + PartialEq> Change<T> {
    /// What makes `new` of `old`, or of any map if `old` is not known. `None`: they are equal.
    pub(crate) fn between(
        old: Option<&BTreeMap<String, T>>,
        new: &BTreeMap<String, T>,
    ) -> Option<Change<T>> {
        // Two `Arc`s of a type that is `Eq` are compared by their addresses first.
        let differing = new.iter().filter(|(key, new)| old.and_then(|o| o.get(*key)) != Some(new));
        let gone = old.into_iter().flat_map(BTreeMap::keys).filter(|key| !new.contains_key(*key));
        let values: BTreeMap<_, _> = differing
            .map(|(key, value)| (key.clone(), Some(value.clone())))
            .chain(gone.map(|key| (key.clone(), None)))
            .collect();
        (old.is_none() || !values.is_empty()).then_some(Change { is_whole: old.is_none(), values })
    }

    /// The keys that it changes. `None`: it may change any.
    pub(crate) fn keys(&self) -> Option<BTreeSet<String>> {
        (!self.is_whole).then(|| self.values.keys().cloned().collect())
    }

    /// Values that are equal stay the same objects.
    pub(crate) fn apply(self, map: &mut BTreeMap<String, T>) {
        if self.is_whole {
            map.retain(|key, _| self.values.contains_key(key));
        }
        for (key, value) in self.values {
            match value {
                Some(value) if map.get(&key) == Some(&value) => {}
                Some(value) => drop(map.insert(key, value)),
                None => drop(map.remove(&key)),
            }
        }
    }
}

impl<T: Clone> Change<Arc<T>> {
    pub(crate) fn unshared(self) -> Change<T> {
        let values = self.values.into_iter().map(|(key, v)| (key, v.map(Arc::unwrap_or_clone)));
        Change { is_whole: self.is_whole, values: values.collect() }
    }
}

/// A buffer that leaves no copy of a key behind when it grows.
#[derive(Default)]
struct Secret(Zeroizing<Vec<u8>>);

impl io::Write for Secret {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.capacity() - self.0.len() < bytes.len() {
            let mut larger = Vec::with_capacity(2 * (self.0.len() + bytes.len()));
            larger.extend_from_slice(&self.0);
            self.0 = Zeroizing::new(larger);
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) async fn write(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    let mut text = Secret::default();
    serde_json::to_writer(&mut text, message)?;
    stream.write_u32(bounded(text.0.len())? as u32).await?;
    stream.write_all(&text.0).await
}

/// The inner error is of a message that is not understood. The next one can still be read.
pub(crate) async fn read<T: DeserializeOwned>(
    stream: &mut UnixStream,
) -> io::Result<serde_json::Result<T>> {
    let mut text = Zeroizing::new(vec![0; bounded(stream.read_u32().await? as usize)?]);
    stream.read_exact(&mut text).await?;
    Ok(serde_json::from_slice(&text))
}

fn bounded(length: usize) -> io::Result<usize> {
    if length > MAX_MESSAGE {
        return Err(io::Error::other(format!("a message of {length} bytes is too long")));
    }
    Ok(length)
}

const SPACE: usize = rustix::cmsg_space!(ScmRights(1));

/// Passes an open file (unix(7), `SCM_RIGHTS`).
pub(crate) async fn send_descriptor(stream: &UnixStream, file: BorrowedFd<'_>) -> io::Result<()> {
    let files = [file];
    let send = || {
        let mut space = [MaybeUninit::uninit(); SPACE];
        let mut rights = SendAncillaryBuffer::new(&mut space);
        rights.push(SendAncillaryMessage::ScmRights(&files));
        // A message needs a byte.
        Ok(sendmsg(stream, &[IoSlice::new(b"f")], &mut rights, SendFlags::NOSIGNAL).map(drop)?)
    };
    stream.async_io(Interest::WRITABLE, send).await
}

pub(crate) async fn receive_descriptor(stream: &UnixStream) -> io::Result<OwnedFd> {
    let receive = || {
        let (mut space, mut byte) = ([MaybeUninit::uninit(); SPACE], [0]);
        let mut rights = RecvAncillaryBuffer::new(&mut space);
        recvmsg(stream, &mut [IoSliceMut::new(&mut byte)], &mut rights, RecvFlags::CMSG_CLOEXEC)?;
        let file = rights.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next(),
            _ => None,
        });
        file.ok_or(io::ErrorKind::UnexpectedEof.into())
    };
    stream.async_io(Interest::READABLE, receive).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::btree_map, prelude::*};

    proptest! {
        #[test]
        fn a_change_makes_the_new_map_and_names_only_what_differs(
            old in btree_map("[a-e]", 0..3u8, 0..5),
            new in btree_map("[a-e]", 0..3u8, 0..5),
        ) {
            let mut unknown = old.clone();
            Change::between(None, &new).unwrap().apply(&mut unknown);
            prop_assert_eq!(&unknown, &new);
            let mut known = old.clone();
            if let Some(change) = Change::between(Some(&old), &new) {
                prop_assert!(change.values.keys().all(|key| old.get(key) != new.get(key)));
                change.apply(&mut known);
            }
            prop_assert_eq!(known, new);
        }
    }
}
