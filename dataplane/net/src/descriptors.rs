//! Passes open files to another process (unix(7), `SCM_RIGHTS`).
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::fd::{BorrowedFd, OwnedFd},
};
use tokio::{io::Interest, net::UnixStream};

/// Most descriptors in one message. The kernel's limit is 253.
const MAX_PER_MESSAGE: usize = 128;
const SPACE: usize = rustix::cmsg_space!(ScmRights(MAX_PER_MESSAGE));

/// Sends descriptors. The other process has to [receive] the same number.
pub(crate) async fn send(stream: &UnixStream, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    for some in descriptors.chunks(MAX_PER_MESSAGE) {
        let send = || {
            let mut space = [MaybeUninit::uninit(); SPACE];
            let mut rights = SendAncillaryBuffer::new(&mut space);
            if !rights.push(SendAncillaryMessage::ScmRights(some)) {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            // A message needs a byte.
            Ok(sendmsg(stream, &[IoSlice::new(b"f")], &mut rights, SendFlags::NOSIGNAL)?)
        };
        stream.async_io(Interest::WRITABLE, send).await?;
    }
    Ok(())
}

/// Receives `count` descriptors, in order.
pub(crate) async fn receive(stream: &UnixStream, count: usize) -> io::Result<Vec<OwnedFd>> {
    let mut all = Vec::new();
    while all.len() < count {
        let receive = || {
            let (mut space, mut byte) = ([MaybeUninit::uninit(); SPACE], [0]);
            let mut rights = RecvAncillaryBuffer::new(&mut space);
            let mut room = [IoSliceMut::new(&mut byte)];
            recvmsg(stream, &mut room, &mut rights, RecvFlags::CMSG_CLOEXEC)?;
            let some = rights.drain().filter_map(|message| match message {
                RecvAncillaryMessage::ScmRights(descriptors) => Some(descriptors),
                _ => None,
            });
            Ok(some.flatten().collect::<Vec<_>>())
        };
        let some = stream.async_io(Interest::READABLE, receive).await?;
        if some.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        all.extend(some);
    }
    if all.len() == count { Ok(all) } else { Err(io::ErrorKind::InvalidData.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs::File, io::Read, os::fd::AsFd};

    #[tokio::test]
    async fn more_than_fit_into_one_message_arrive_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let files: Vec<File> = (0..300)
            .map(|n| {
                let path = dir.path().join(n.to_string());
                std::fs::write(&path, n.to_string()).unwrap();
                File::open(path).unwrap()
            })
            .collect();
        let (ours, theirs) = UnixStream::pair().unwrap();
        let own: Vec<_> = files.iter().map(AsFd::as_fd).collect();
        let (sent, received) = tokio::join!(send(&ours, &own), receive(&theirs, own.len()));
        sent.unwrap();
        for (n, file) in received.unwrap().into_iter().enumerate() {
            let mut text = String::new();
            File::from(file).read_to_string(&mut text).unwrap();
            assert_eq!(text, n.to_string());
        }
        drop(ours);
        assert!(receive(&theirs, 1).await.is_err());
    }
}
