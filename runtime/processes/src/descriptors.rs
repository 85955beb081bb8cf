//! Passes open files to another process (unix(7), `SCM_RIGHTS`).
use rustix::{
    io::retry_on_intr,
    net::{
        RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
        SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
    },
};
use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};
use tokio::{io::Interest, net::UnixStream};

/// Most descriptors in one message. The kernel's limit is 253.
const MAX_PER_MESSAGE: usize = 128;
const SPACE: usize = rustix::cmsg_space!(ScmRights(MAX_PER_MESSAGE));
/// Descriptors can only be sent together with at least one byte.
const FILLER: u8 = b'f';

/// One byte and the descriptors that came with it.
#[derive(Debug)]
pub struct Message {
    /// The caller defines what it means.
    pub byte: u8,
    /// In the order in which they were sent.
    pub descriptors: Vec<OwnedFd>,
}

/// Sends descriptors. The other process has to [receive] the same number in one call.
pub async fn send(stream: &UnixStream, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    for some in descriptors.chunks(MAX_PER_MESSAGE) {
        stream.async_io(Interest::WRITABLE, || send_message(stream.as_fd(), FILLER, some)).await?;
    }
    Ok(())
}

/// Receives `count` descriptors, in order.
pub async fn receive(stream: &UnixStream, count: usize) -> io::Result<Vec<OwnedFd>> {
    let mut all = Vec::new();
    while all.len() < count {
        let message =
            stream.async_io(Interest::READABLE, || receive_message(stream.as_fd())).await?;
        if message.descriptors.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        all.extend(message.descriptors);
    }
    if all.len() == count { Ok(all) } else { Err(io::ErrorKind::InvalidData.into()) }
}

/// Receives a descriptor that was sent alone.
pub async fn receive_one(stream: &UnixStream) -> io::Result<OwnedFd> {
    Ok(receive(stream, 1).await?.remove(0))
}

/// Sends one byte with up to 128 descriptors. Blocks if the socket does.
pub fn send_message(
    socket: BorrowedFd<'_>,
    byte: u8,
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); SPACE];
    let mut rights = SendAncillaryBuffer::new(&mut space);
    if !rights.push(SendAncillaryMessage::ScmRights(descriptors)) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    retry_on_intr(|| sendmsg(socket, &[IoSlice::new(&[byte])], &mut rights, SendFlags::NOSIGNAL))?;
    Ok(())
}

/// Receives what one [`send_message`] sent. Blocks if the socket does.
pub fn receive_message(socket: BorrowedFd<'_>) -> io::Result<Message> {
    let mut space = [MaybeUninit::uninit(); SPACE];
    let mut byte = [0];
    let mut rights = RecvAncillaryBuffer::new(&mut space);
    let received = retry_on_intr(|| {
        recvmsg(socket, &mut [IoSliceMut::new(&mut byte)], &mut rights, RecvFlags::CMSG_CLOEXEC)
    })?;
    if received.bytes == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let descriptors = rights.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(descriptors) => Some(descriptors),
        _ => None,
    });
    Ok(Message { byte: byte[0], descriptors: descriptors.flatten().collect() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs::File, io::Read};

    #[tokio::test]
    async fn the_messages_on_the_socket_match_released_versions() {
        let file = tempfile::tempfile().unwrap();
        let (ours, theirs) = UnixStream::pair().unwrap();
        send(&ours, &[file.as_fd(); 129]).await.unwrap();
        for count in [128, 1] {
            let message = receive_message(theirs.as_fd()).unwrap();
            assert_eq!(message.byte, b'f');
            assert_eq!(message.descriptors.len(), count);
        }
    }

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
