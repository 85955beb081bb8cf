//! WireGuard's interface to an engine in user space, for `wg show`: a socket named after the
//! device, to which clients write `get=1` (wireguard.com/xplatform). The managers decide about
//! peers, so `set` is refused.
use crate::protocol::{NetPeer, NetTable};
use shoal_overlay::{EngineStatus, PrivateKey, encode_public_key};
use std::{
    collections::HashMap,
    fmt::Write as _,
    fs, io,
    os::unix::{fs::PermissionsExt, net::UnixStream as Knock},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
    time::timeout,
};
use zeroize::Zeroizing;

/// Where WireGuard's tools look for the socket.
pub(crate) const SOCKET_DIR: &str = "/var/run/wireguard";
/// Longest request in bytes, and its timeout.
const MAX_REQUEST: u64 = 64 << 10;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// errno(3) of an operation that is not permitted; the interface wants it negative.
const EPERM: i8 = -1;

/// The socket, which is removed when this is dropped.
pub(crate) struct Socket {
    pub(crate) listener: Arc<UnixListener>,
    path: PathBuf,
}

impl Socket {
    /// Replaces a socket that was left behind, but not one that another process serves.
    pub(crate) fn open(device: &str) -> io::Result<Socket> {
        let path = Path::new(SOCKET_DIR).join(format!("{device}.sock"));
        if Knock::connect(&path).is_ok() {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        Ok(Socket { listener: Arc::new(listener), path })
    }

    /// Frees the name for a successor. The socket stays, as a confined process could not open another.
    pub(crate) fn step_aside(&mut self) {
        self.rename(&std::process::id().to_string());
    }

    /// Takes the name back from a successor that has failed.
    pub(crate) fn come_back(&mut self) {
        self.rename("sock");
    }

    fn rename(&mut self, extension: &str) {
        let path = self.path.with_extension(extension);
        match fs::rename(&self.path, &path) {
            Ok(()) => self.path = path,
            Err(error) => tracing::warn!(%error, "cannot rename WireGuard's socket for `wg show`"),
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Answers one request with the text that `describe` returns (see [`text`]).
pub(crate) async fn answer(
    stream: UnixStream,
    describe: impl AsyncFnOnce() -> Zeroizing<String>,
) -> io::Result<()> {
    let exchange = async {
        let (reader, mut writer) = stream.into_split();
        let (mut reader, mut line) = (BufReader::new(reader.take(MAX_REQUEST)), String::new());
        reader.read_line(&mut line).await?;
        match line.as_str() {
            "get=1\n" => writer.write_all(describe().await.as_bytes()).await,
            _ => writer.write_all(format!("errno={EPERM}\n\n").as_bytes()).await,
        }
    };
    timeout(ANSWER_TIMEOUT, exchange).await?
}

/// The engine's state in WireGuard's format.
pub(crate) fn text(
    key: &PrivateKey,
    port: u16,
    table: &NetTable,
    engine: &EngineStatus,
    now: SystemTime,
) -> Zeroizing<String> {
    // Allocated at full size: growing would leave copies of the private key in memory.
    let networks: usize = table.peers.iter().map(|peer| peer.allowed_ips.len()).sum();
    let known: HashMap<&str, &NetPeer> =
        table.peers.iter().map(|peer| (&*peer.public_key, peer)).collect();
    let mut out =
        Zeroizing::new(String::with_capacity(256 + 512 * engine.peers.len() + 64 * networks));
    let mut line = |name: &str, value: &dyn std::fmt::Display| {
        // A string takes all that is written to it.
        let _ = writeln!(out, "{name}={value}");
    };
    line("private_key", &*Zeroizing::new(hex::encode(*key.bytes())));
    line("listen_port", &port);
    for peer in &engine.peers {
        line("public_key", &hex::encode(peer.public_key));
        line("protocol_version", &1);
        if let Some(endpoint) = peer.endpoint {
            line("endpoint", &endpoint);
        }
        let shook_hands = peer.last_handshake.and_then(|age| now.checked_sub(age));
        let since = shook_hands.and_then(|then| then.duration_since(UNIX_EPOCH).ok());
        let since = since.unwrap_or_default();
        line("last_handshake_time_sec", &since.as_secs());
        line("last_handshake_time_nsec", &since.subsec_nanos());
        line("rx_bytes", &peer.rx_bytes);
        line("tx_bytes", &peer.tx_bytes);
        let known = known.get(&*encode_public_key(&peer.public_key));
        for net in known.into_iter().flat_map(|peer| &peer.allowed_ips) {
            line("allowed_ip", net);
        }
    }
    line("errno", &0);
    out.push('\n');
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_overlay::PeerStatus;

    #[test]
    fn the_state_has_every_line_that_the_tools_read() {
        let key = PrivateKey::from_bytes([1; 32]);
        let endpoint = "[2001:db8::2]:51820".parse().unwrap();
        let status = PeerStatus {
            public_key: [2; 32],
            endpoint: Some(endpoint),
            last_handshake: Some(Duration::from_millis(1_500)),
            rx_bytes: 7,
            tx_bytes: 8,
            ..PeerStatus::default()
        };
        let engine = EngineStatus { peers: vec![status], ..EngineStatus::default() };
        let peer = NetPeer {
            hostname: "beta".to_owned(),
            public_key: encode_public_key(&[2; 32]),
            endpoint,
            allowed_ips: vec!["10.0.0.3/32".parse().unwrap()],
            overlay: None,
            accepts_aes: false,
            paths: crate::PeerPaths::default(),
        };
        let table = NetTable { peers: vec![peer], ..NetTable::default() };
        let now = UNIX_EPOCH + Duration::from_secs(100);
        let key_line = "01".repeat(32);
        let expected = format!(
            "private_key={key_line}\nlisten_port=51820\npublic_key={}\nprotocol_version=1\n\
             endpoint=[2001:db8::2]:51820\nlast_handshake_time_sec=98\nlast_handshake_time_nsec=500000000\n\
             rx_bytes=7\ntx_bytes=8\nallowed_ip=10.0.0.3/32\nerrno=0\n\n",
            "02".repeat(32)
        );
        assert_eq!(*text(&key, 51_820, &table, &engine, now), expected);
    }

    #[tokio::test]
    async fn setting_peers_is_refused() {
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        ours.write_all(b"set=1\nreplace_peers=true\n\n").await.unwrap();
        answer(theirs, async || unreachable!("nothing is asked")).await.unwrap();
        let mut reply = String::new();
        ours.read_to_string(&mut reply).await.unwrap();
        assert_eq!(reply, "errno=-1\n\n");
    }
}
