//! The sockets on which the API is served: who may connect to them, and their group.
use anyhow::{Context, Result, bail};
use shoal_api::{Listener, ServerTls};
use std::{
    fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::{
    net::{TcpListener, UnixListener, UnixStream},
    sync::watch,
};

/// Default socket of Shoal's command line.
pub(crate) const DEFAULT_HOST: &str = "unix:///run/shoal/shoal.sock";
/// dockerd's default for `--group`. If the group does not exist, the sockets belong to root's
/// group.
pub(crate) const DEFAULT_GROUP: &str = "docker";
/// Docker's ports for TCP sockets (registered with IANA), without and with TLS.
const PORTS: [u16; 2] = [2375, 2376];
/// Docker's warning about a TCP socket whose clients need no certificate.
const INSECURE: &str = "Binding to IP address without --tlsverify is insecure and gives root \
    access on this machine to everyone who has access to your network.";
/// `SO_ACCEPTCON` in the flags of `/proc/net/unix`: the socket is listening.
const ACCEPTS_CONNECTIONS: u32 = 1 << 16;

/// The file of a unix socket. Removed on drop, unless another daemon has replaced it.
#[derive(Debug)]
pub(crate) struct SocketFile {
    path: PathBuf,
    identity: Identity,
    group: Option<u32>,
    /// The API accepts on the latest one.
    listeners: watch::Sender<Arc<UnixListener>>,
}

/// Device, inode and time of the last change, as inode numbers are reused.
type Identity = (u64, u64, i64, i64);

impl SocketFile {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn group(&self) -> Option<u32> {
        self.group
    }

    /// Listens on a new socket, after the file was deleted. Open connections stay.
    pub(crate) fn restore(&mut self) -> Result<()> {
        let listener = bind(&self.path, self.group)?;
        self.identity = identity(&self.path)?;
        self.listeners.send_replace(Arc::new(listener));
        Ok(())
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if identity(&self.path).is_ok_and(|now| now == self.identity) {
            // If this fails, the next daemon replaces the file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// How TCP sockets are protected.
#[derive(Clone, Debug)]
pub(crate) enum TcpAccess {
    /// Not at all, so that only loopback addresses are served.
    Loopback,
    /// Not at all, as the user demanded (`--tls=false`).
    Plain,
    /// By TLS.
    Tls {
        /// Certificates.
        tls: Arc<ServerTls>,
        /// Whether clients need a certificate.
        verifies: bool,
    },
}

/// A socket named by `--host`.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Host {
    Unix(PathBuf),
    /// `host:port`.
    Tcp(String),
}

impl Host {
    /// Reads a host as dockerd does: without a protocol it is a TCP address, and missing parts have
    /// defaults.
    fn parse(text: &str, tls: bool) -> Result<Host> {
        let (protocol, address) = text.split_once("://").unwrap_or(("tcp", text));
        match protocol {
            "unix" if address.is_empty() => Ok(Host::Unix("/var/run/docker.sock".into())),
            "unix" if address.starts_with('/') => Ok(Host::Unix(address.into())),
            "unix" => bail!("invalid bind address ({text}): the path must be absolute"),
            "tcp" if address.contains('/') => {
                bail!("invalid bind address ({text}): should not contain a path element")
            }
            "tcp" => {
                let after_ipv6 = address.rfind(']').unwrap_or(0);
                let (host, port) = match address[after_ipv6..].rfind(':') {
                    Some(colon) => address.split_at(after_ipv6 + colon),
                    None => (address, ""),
                };
                let host = if host.is_empty() { "localhost" } else { host };
                let port = match port.trim_start_matches(':') {
                    "" => PORTS[usize::from(tls)],
                    port => match port.parse::<u16>() {
                        Ok(port @ 1..) => port,
                        _ => bail!("invalid bind address ({text}): invalid port: {port}"),
                    },
                };
                Ok(Host::Tcp(format!("{host}:{port}")))
            }
            "fd" => bail!("sockets of systemd (--host {text}) are not supported in this version"),
            other => bail!("invalid bind address ({text}): unsupported proto '{other}'"),
        }
    }
}

/// The warning about a TCP socket whose clients need no certificate, as in Docker's `info`.
pub(crate) fn warning(host: &str, access: &TcpAccess) -> Option<String> {
    let is_tls = matches!(access, TcpAccess::Tls { .. });
    let Ok(Host::Tcp(address)) = Host::parse(host, is_tls) else { return None };
    let open = match access {
        TcpAccess::Tls { verifies: true, .. } => return None,
        TcpAccess::Tls { .. } => format!("https://{address} without TLS client verification"),
        TcpAccess::Loopback | TcpAccess::Plain => format!("http://{address} without encryption"),
    };
    Some(format!(
        "WARNING: API is accessible on {open}.\n         Access to the remote API is equivalent to \
         root access on the host."
    ))
}

/// Listens on a socket given by `--host`. A unix socket gets the group `group`.
pub(crate) async fn listen(
    host: &str,
    group: Option<u32>,
    access: &TcpAccess,
) -> Result<(Listener, Option<SocketFile>)> {
    let address = match Host::parse(host, matches!(access, TcpAccess::Tls { .. }))? {
        Host::Unix(path) => {
            let listening = listen_at(&path, group).await;
            let (listener, file) = listening.with_context(|| format!("listen at {host}"))?;
            return Ok((listener, Some(file)));
        }
        Host::Tcp(address) => address,
    };
    let listener =
        TcpListener::bind(&address).await.with_context(|| format!("listen at {host}"))?;
    let loopback = listener.local_addr()?.ip().is_loopback();
    let open = !matches!(access, TcpAccess::Tls { verifies: true, .. });
    if open && !loopback {
        if matches!(access, TcpAccess::Loopback) {
            bail!(
                "{host}: {INSECURE} You can override this by explicitly specifying '--tls=false' or \
                 '--tlsverify=false'"
            );
        }
        tracing::warn!(host, "{INSECURE}");
    }
    let listener = match access {
        TcpAccess::Tls { tls, .. } => Listener::Tls(listener, Arc::clone(tls)),
        TcpAccess::Loopback | TcpAccess::Plain => Listener::Tcp(listener),
    };
    Ok((listener, None))
}

async fn listen_at(path: &Path, group: Option<u32>) -> Result<(Listener, SocketFile)> {
    if is_served(path).await {
        bail!("another daemon listens there; stop it, or choose another --host");
    }
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            return Err(e).with_context(|| format!("replace {}", path.display()));
        }
        _ => {}
    }
    let (listeners, latest) = watch::channel(Arc::new(bind(path, group)?));
    let file = SocketFile { path: path.to_owned(), identity: identity(path)?, group, listeners };
    Ok((Listener::Replaceable(latest), file))
}

fn bind(path: &Path, group: Option<u32>) -> Result<UnixListener> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    }
    let listener = UnixListener::bind(path)?;
    // The group before the mode: until then only root can connect.
    chown(path, None, group).with_context(|| format!("give {} to a group", path.display()))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o660))?;
    Ok(listener)
}

fn identity(path: &Path) -> io::Result<Identity> {
    let found = fs::symlink_metadata(path)?;
    Ok((found.dev(), found.ino(), found.ctime(), found.ctime_nsec()))
}

/// Whether a process listens on a unix socket. Reads the kernel's list first, since a connection
/// would start a daemon that systemd activates on demand.
pub(crate) async fn is_served(path: &Path) -> bool {
    let Ok(file) = path.canonicalize() else { return false };
    let sockets = fs::read_to_string("/proc/net/unix").unwrap_or_default();
    let listening = listening(&sockets, path.file_name().and_then(|name| name.to_str()));
    listening.into_iter().any(|bound| bound.canonicalize().is_ok_and(|bound| bound == file))
        || UnixStream::connect(path).await.is_ok()
}

/// Paths of the listening sockets in `/proc/net/unix` with this file name.
fn listening<'a>(sockets: &'a str, name: Option<&str>) -> Vec<&'a Path> {
    let bound = sockets.lines().filter_map(|line| {
        // Num: RefCount Protocol Flags Type St Inode Path
        let flags = u32::from_str_radix(line.split_whitespace().nth(3)?, 16).ok()?;
        let path = Path::new(&line[line.find(" /")? + 1..]);
        (flags & ACCEPTS_CONNECTIONS != 0 && path.file_name()?.to_str() == name).then_some(path)
    });
    bound.collect()
}

/// The id of the group in `--group`, given by name or number. `None` leaves the sockets to root's
/// group: `--group` is empty, or the default group does not exist.
pub(crate) fn group(wanted: &str) -> Result<Option<u32>> {
    let groups = fs::read_to_string("/etc/group").unwrap_or_default();
    let found = group_id(&groups, wanted);
    if found.is_none() && !wanted.is_empty() && wanted != DEFAULT_GROUP {
        bail!("there is no group {wanted:?} for --group: create it, or name another");
    }
    Ok(found)
}

fn group_id(groups: &str, wanted: &str) -> Option<u32> {
    let of = |line: &str| {
        let mut fields = line.split(':');
        (fields.next()? == wanted).then_some(())?;
        fields.nth(1)?.parse().ok()
    };
    groups.lines().find_map(of).or_else(|| wanted.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_read_as_by_dockerd() {
        let tcp = |address: &str| Host::Tcp(address.to_owned());
        for (text, tls, host) in [
            ("unix:///run/x.sock", false, Host::Unix("/run/x.sock".into())),
            ("unix://", false, Host::Unix("/var/run/docker.sock".into())),
            ("tcp://", false, tcp("localhost:2375")),
            ("tcp://", true, tcp("localhost:2376")),
            ("tcp://10.0.0.1", true, tcp("10.0.0.1:2376")),
            ("tcp://:4243", true, tcp("localhost:4243")),
            ("tcp://[::1]", false, tcp("[::1]:2375")),
            ("tcp://[::1]:80", false, tcp("[::1]:80")),
            ("0.0.0.0:2376", true, tcp("0.0.0.0:2376")),
        ] {
            assert_eq!(Host::parse(text, tls).unwrap(), host, "{text}");
        }
        for (text, words) in [
            ("tcp://x:0", "invalid port: 0"),
            ("tcp://x:y", "invalid port: y"),
            ("tcp://x/y", "should not contain a path element"),
            ("unix://run/x", "the path must be absolute"),
            ("npipe://x", "unsupported proto 'npipe'"),
            ("fd://", "not supported in this version"),
        ] {
            let error = Host::parse(text, false).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn a_tcp_socket_without_certificates_is_warned_of() {
        let warning = warning("tcp://0.0.0.0:2000", &TcpAccess::Plain).unwrap();
        assert!(warning.contains("accessible on http://0.0.0.0:2000 without encryption"));
        assert_eq!(super::warning("unix:///run/x.sock", &TcpAccess::Plain), None);
    }

    #[tokio::test]
    async fn plain_tcp_needs_a_loopback_address_or_an_explicit_demand() {
        for (host, access, served) in [
            ("tcp://127.0.0.1:PORT", TcpAccess::Loopback, true),
            ("tcp://0.0.0.0:PORT", TcpAccess::Loopback, false),
            ("tcp://0.0.0.0:PORT", TcpAccess::Plain, true),
        ] {
            // Port 0 is rejected, as by dockerd. A bound socket that does not listen keeps other
            // processes from being given the port.
            let reserved = tokio::net::TcpSocket::new_v4().unwrap();
            reserved.set_reuseaddr(true).unwrap();
            reserved.bind(([0, 0, 0, 0], 0).into()).unwrap();
            let host = host.replace("PORT", &reserved.local_addr().unwrap().port().to_string());
            let listening = listen(&host, None, &access).await;
            assert_eq!(listening.is_ok(), served, "{host} {access:?}");
            if let Err(error) = listening {
                assert!(error.to_string().contains("'--tls=false' or '--tlsverify=false'"));
            }
        }
    }

    #[test]
    fn a_group_is_found_by_name_before_it_is_taken_for_a_number() {
        let groups = "root:x:0:\ndocker:x:998:alice,bob\n1000:x:7:\n";
        assert_eq!(group_id(groups, "docker"), Some(998));
        assert_eq!(group_id(groups, "1000"), Some(7));
        assert_eq!(group_id(groups, "1001"), Some(1001));
        assert_eq!(group_id(groups, "dock"), None);
        assert_eq!(group_id(groups, ""), None);
    }

    #[test]
    fn only_sockets_that_listen_are_listed() {
        let sockets = "Num       RefCount Protocol Flags    Type St Inode Path\n\
            0000000000000000: 00000002 00000000 00010000 0001 01 17193 /run/docker.sock\n\
            0000000000000000: 00000003 00000000 00000000 0001 03    18 /run/docker.sock\n\
            0000000000000000: 00000002 00000000 00010000 0001 01 17194 /run/other.sock\n\
            0000000000000000: 00000002 00000000 00010000 0001 01 17195 @/run/docker.sock\n\
            0000000000000000: 00000003 00000000 00000000 0001 03 17196\n";
        assert_eq!(listening(sockets, Some("docker.sock")), [Path::new("/run/docker.sock")]);
    }

    #[tokio::test]
    async fn a_socket_belongs_to_its_group_which_may_connect() {
        const GROUP: u32 = 4_711;
        let dir = std::env::temp_dir().join(format!("shoal-socket-group-{}", std::process::id()));
        let path = dir.join("api.sock");
        let (_listener, file) = listen_at(&path, Some(GROUP)).await.unwrap();
        let found = fs::metadata(&path).unwrap();
        assert_eq!((found.gid(), found.mode() & 0o777), (GROUP, 0o660));
        drop(file);
        fs::remove_dir_all(dir).unwrap();
    }

    #[tokio::test]
    async fn a_deleted_socket_is_restored_with_its_group() {
        const GROUP: u32 = 4_711;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.sock");
        let (listener, mut file) = listen_at(&path, Some(GROUP)).await.unwrap();
        file.restore().expect_err("an existing file may be another daemon's");
        fs::remove_file(&path).unwrap();
        file.restore().unwrap();
        assert_eq!(fs::metadata(&path).unwrap().gid(), GROUP);

        let Listener::Replaceable(latest) = listener else { panic!("it cannot be replaced") };
        let latest = Arc::clone(&latest.borrow());
        let _client = UnixStream::connect(&path).await.unwrap();
        latest.accept().await.unwrap();
        drop(file);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn a_dead_socket_is_replaced_and_a_living_one_is_not() {
        let dir = std::env::temp_dir().join(format!("shoal-sockets-{}", std::process::id()));
        let path = dir.join("api.sock");
        let (listener, file) = listen_at(&path, None).await.unwrap();
        assert!(is_served(&path).await);
        assert!(listen_at(&path, None).await.is_err());

        // Like a daemon that does not check for others.
        fs::remove_file(&path).unwrap();
        let (other, left) = listen_at(&path, None).await.unwrap();
        drop(file);
        assert!(path.exists(), "what another daemon listens at is not removed");

        // The other daemon is killed.
        drop((listener, other, left));
        drop(UnixListener::bind(&path).unwrap());
        assert!(path.exists() && !is_served(&path).await);
        let (_listener, file) = listen_at(&path, None).await.unwrap();
        drop(file);
        assert!(!path.exists());
        fs::remove_dir_all(dir).unwrap();
    }
}
