//! A helper's control socket, and its replacement after a cleaner has deleted the file.
//!
//! A confined helper cannot create a socket. So the daemon binds a [`NewSocket`] and sends it, and the
//! helper listens on it. Clients thus see the helper's process id, never the daemon's (unix(7),
//! `SO_PEERCRED`).
use crate::{deleted, descriptors};
use rustix::net::{
    AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind, listen, socket_with,
};
use std::{
    fs, io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::{fs::PermissionsExt as _, net},
    },
    path::{Path, PathBuf},
};
use tokio::net::{UnixListener, UnixStream};

/// Connections that may wait to be accepted; the standard library's value.
const BACKLOG: i32 = 128;

/// The helper's side. [`deleted::connect`] reaches it even without its file.
#[derive(Debug)]
pub struct ControlSocket {
    listener: UnixListener,
    _file: OwnedFd,
}

impl ControlSocket {
    /// Listens on a bound socket that does not block. `file` comes from [`deleted::hold`].
    pub fn listen(socket: impl Into<OwnedFd>, file: OwnedFd) -> io::Result<ControlSocket> {
        let socket = socket.into();
        // Also for an inherited listener, whose clients see this process's id from now on.
        listen(&socket, BACKLOG)?;
        let listener = UnixListener::from_std(net::UnixListener::from(socket))?;
        Ok(ControlSocket { listener, _file: file })
    }

    /// Listens on what [`NewSocket::send`] has sent.
    pub async fn receive(stream: &UnixStream) -> io::Result<ControlSocket> {
        let socket = descriptors::receive_one(stream).await?;
        let file = descriptors::receive_one(stream).await?;
        ControlSocket::listen(socket, file)
    }

    /// Waits for a connection. Cancelling this loses none.
    pub async fn accept(&self) -> io::Result<UnixStream> {
        Ok(self.listener.accept().await?.0)
    }
}

impl AsFd for ControlSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}

/// The daemon's side: a socket on which nobody listens yet. Its file is removed unless it was sent.
#[derive(Debug)]
pub struct NewSocket {
    socket: OwnedFd,
    /// `None` once it was sent.
    path: Option<PathBuf>,
}

impl NewSocket {
    /// Creates the file, for its owner only. Fails if the path exists.
    pub fn bind(path: &Path) -> io::Result<NewSocket> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
        bind(&socket, &SocketAddrUnix::new(path)?)?;
        let new = NewSocket { socket, path: Some(path.to_owned()) };
        fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
        Ok(new)
    }

    /// Passes it to a helper that has agreed to call [`ControlSocket::receive`].
    pub async fn send(mut self, stream: &UnixStream) -> io::Result<()> {
        let file = deleted::hold(self.path.as_ref().ok_or(io::ErrorKind::NotFound)?)?;
        descriptors::send(stream, &[self.socket.as_fd()]).await?;
        descriptors::send(stream, &[file.as_fd()]).await?;
        self.path = None;
        Ok(())
    }
}

impl Drop for NewSocket {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            // If this fails, the next daemon replaces the file.
            let _ = fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_passed_socket_accepts_connections_even_after_its_deletion() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("control.sock");
        drop(NewSocket::bind(&path).unwrap());
        assert!(deleted::is_missing(&path), "nobody has taken it");

        let (daemon, helper) = UnixStream::pair().unwrap();
        NewSocket::bind(&path).unwrap().send(&daemon).await.unwrap();
        UnixStream::connect(&path).await.expect_err("the daemon must not be taken for the helper");
        let control = ControlSocket::receive(&helper).await.unwrap();
        let _first = UnixStream::connect(&path).await.unwrap();
        control.accept().await.unwrap();

        fs::remove_file(&path).unwrap();
        let held = deleted::held_by(rustix::process::getpid(), &path).unwrap();
        let _second = UnixStream::connect(&held.path).await.unwrap();
        control.accept().await.unwrap();
    }
}
