//! The lane's programs (`ebpf/programs/src/lane`), and their sessions.

use super::{
    routes::{LaneRoutes, address},
    system::{Memory, TCX_EGRESS, TCX_INGRESS, Words, attach},
};
use aya::{
    Ebpf,
    maps::{Array, HashMap as BpfHashMap, Map, MapData, MapError, RingBuf},
    programs::SchedClassifier,
};
use parking_lot::Mutex;
use rustix::{
    fd::{AsFd as _, OwnedFd},
    net::{netdevice::name_to_index, sockopt::socket_cookie},
    time::{ClockId, clock_gettime},
};
use shoal_maps::{
    lane::{Config, Count, MAX_SESSIONS, Session as Layout},
    session_index,
};
use socket2::{Domain, Socket, Type};
use std::{
    collections::HashMap,
    io,
    mem::offset_of,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

/// The port of the service "discard". No probe gets that far.
const PROBE_PORT: u16 = 9;

/// A map from a number to the handle of a session.
type Directory = Arc<Mutex<BpfHashMap<MapData, u32, u64>>>;

/// The way of the first worker's datagrams to a peer, and back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Path {
    pub(super) own: SocketAddr,
    pub(super) peer: SocketAddr,
    pub(super) ifindex: u32,
    pub(super) next_hop: IpAddr,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Sending,
    Receiving,
}

pub(crate) struct Programs {
    memory: Arc<Memory>,
    senders: Directory,
    receivers: Directory,
    /// Numbers of peers that are worth a lane.
    pub(super) wanted: RingBuf<MapData>,
    prober: UdpSocket,
    opener: OwnedFd,
    /// By interface. Only those by which a lane arrives have the program.
    links: HashMap<u32, Weak<OwnedFd>>,
    last_handle: u64,
    _sealer: OwnedFd,
}

impl Programs {
    /// Loads the programs, and attaches the one for the overlay device.
    pub(crate) fn load(device: &str) -> io::Result<(Programs, LaneRoutes)> {
        let prober = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking(), None)?;
        prober.bind_device(Some(device.as_bytes()))?;
        let ifindex = name_to_index(&prober, device)?;
        let mut ebpf = Ebpf::load(shoal_objects::LANE).map_err(io::Error::other)?;
        let config = Config { prober: socket_cookie(&prober)?, device: ifindex.into() };
        let mut configs: Array<_, Config> = take(&mut ebpf, "LANE_CONFIG")?;
        configs.set(0, &config, 0).map_err(io::Error::other)?;
        // Without the settings, the program would take each datagram that has no socket for a probe.
        let sealer = attach(load(&mut ebpf, "lane_seal")?.as_fd(), ifindex, TCX_EGRESS)?;
        let opener = load(&mut ebpf, "lane_open")?;
        let Some(Map::Array(sessions)) = ebpf.take_map("LANE_SESSIONS") else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let programs = Programs {
            memory: Arc::new(Memory::new(sessions.fd().as_fd())?),
            senders: Arc::new(Mutex::new(take(&mut ebpf, "LANE_SENDERS")?)),
            receivers: Arc::new(Mutex::new(take(&mut ebpf, "LANE_RECEIVERS")?)),
            wanted: take(&mut ebpf, "LANE_WANTED")?,
            prober: prober.into(),
            opener,
            links: HashMap::new(),
            last_handle: 0,
            _sealer: sealer,
        };
        Ok((programs, LaneRoutes::new(take(&mut ebpf, "LANE_ROUTES")?)))
    }

    /// Sends a probe in the lane to the peer with this overlay address.
    pub(super) fn probe(&self, peer: Ipv4Addr) {
        // The peer reports that the probe has not arrived.
        let _ = self.prober.send_to(&[], (peer, PROBE_PORT));
    }

    /// Adds a session, which has no lease yet.
    pub(super) fn add(
        &mut self,
        direction: Direction,
        (peer, index): (u32, u32),
        key: &[u8; 32],
        path: Path,
    ) -> io::Result<Session> {
        // The places are taken in turn, so that none is used again at once.
        let handle = (1..=MAX_SESSIONS.into())
            .map(|n: u64| self.last_handle + n)
            .find(|handle| words(&self.memory, *handle)[0].load(SeqCst) == 0)
            .ok_or(io::ErrorKind::StorageFull)?;
        self.last_handle = handle;
        let (from, to, link, directory, names) = match direction {
            Direction::Sending => (path.own, path.peer, None, &self.senders, vec![peer]),
            Direction::Receiving => {
                let names = vec![index, session_index(peer, 0) << 8];
                (path.peer, path.own, Some(self.link(path.ifindex)?), &self.receivers, names)
            }
        };
        let (memory, directory) = (Arc::clone(&self.memory), Arc::clone(directory));
        let session = Session { index, path, handle, memory, directory, names, _link: link };
        session.clear();
        session.word(offset_of!(Layout, fixed.since)).store(boot_time(Duration::ZERO), SeqCst);
        let key = key.as_chunks().0.iter().map(|word| u32::from_le_bytes(*word));
        let ports = u32::from(from.port()) << 16 | u32::from(to.port());
        session.write(offset_of!(Layout, fixed.key), key);
        session.write(offset_of!(Layout, fixed.source), address(from.ip()));
        session.write(offset_of!(Layout, fixed.destination), address(to.ip()));
        session.write(offset_of!(Layout, fixed.ports), [ports.to_be()]);
        session.write(offset_of!(Layout, fixed.ifindex), [path.ifindex]);
        session.write(offset_of!(Layout, fixed.next_hop), address(path.next_hop));
        session.write(offset_of!(Layout, fixed.peer), [peer]);
        session.write(offset_of!(Layout, fixed.index), [index]);
        session.word(offset_of!(Layout, handle)).store(handle, SeqCst);
        for name in &session.names {
            session.directory.lock().insert(name, &handle, 0).map_err(io::Error::other)?;
        }
        Ok(session)
    }

    fn link(&mut self, ifindex: u32) -> io::Result<Arc<OwnedFd>> {
        self.links.retain(|_, link| link.strong_count() > 0);
        if let Some(link) = self.links.get(&ifindex).and_then(Weak::upgrade) {
            return Ok(link);
        }
        let link = Arc::new(attach(self.opener.as_fd(), ifindex, TCX_INGRESS)?);
        self.links.insert(ifindex, Arc::downgrade(&link));
        Ok(link)
    }
}

/// A session in the kernel. Dropping it overwrites its key.
pub(super) struct Session {
    pub(super) index: u32,
    pub(super) path: Path,
    handle: u64,
    memory: Arc<Memory>,
    directory: Directory,
    names: Vec<u32>,
    _link: Option<Arc<OwnedFd>>,
}

impl Session {
    /// Lets it carry packets for so long from now.
    pub(super) fn lease(&self, time: Duration) {
        self.word(offset_of!(Layout, leased_until)).store(boot_time(time), SeqCst);
    }

    /// Says which packets may be sent: up to this length, and SYNs or not.
    pub(super) fn allow(&self, longest: usize, takes_syns: bool) {
        self.word(offset_of!(Layout, longest)).store(longest as u64, SeqCst);
        self.word(offset_of!(Layout, takes_syns)).store(takes_syns.into(), SeqCst);
    }

    /// The count since the last call.
    pub(super) fn take(&self, count: Count) -> u64 {
        self.word(offset_of!(Layout, counts) + 8 * count as usize).swap(0, SeqCst)
    }

    fn word(&self, offset: usize) -> &AtomicU64 {
        &words(&self.memory, self.handle)[offset / 8]
    }

    /// Writes fields of 32 bits that were zero.
    fn write(&self, offset: usize, values: impl IntoIterator<Item = u32>) {
        for (at, value) in (offset..).step_by(4).zip(values) {
            self.word(at).fetch_or(u64::from(value) << (at % 8 * 8), SeqCst);
        }
    }

    /// The handle is the first word. So no program uses a key of which a part is overwritten.
    fn clear(&self) {
        const { assert!(offset_of!(Layout, handle) == 0) };
        words(&self.memory, self.handle).iter().for_each(|word| word.store(0, SeqCst));
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let mut directory = self.directory.lock();
        for name in &self.names {
            if directory.get(name, 0).is_ok_and(|handle| handle == self.handle) {
                // An entry that stays is harmless, because no session has its handle.
                let _ = directory.remove(name);
            }
        }
        self.clear();
    }
}

fn words(memory: &Memory, handle: u64) -> &Words {
    &memory.sessions()[handle as usize % MAX_SESSIONS as usize]
}

/// The programs' clock, so far from now.
fn boot_time(ahead: Duration) -> u64 {
    let now = Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default();
    (now + ahead).as_nanos() as u64
}

fn load(ebpf: &mut Ebpf, name: &str) -> io::Result<OwnedFd> {
    let program = ebpf.program_mut(name).ok_or(io::ErrorKind::NotFound)?;
    let program: &mut SchedClassifier = program.try_into().map_err(io::Error::other)?;
    shoal_common::without_signals(|| program.load()).map_err(io::Error::other)?;
    program.fd().map_err(io::Error::other)?.as_fd().try_clone_to_owned()
}

fn take<T: TryFrom<Map, Error = MapError>>(ebpf: &mut Ebpf, name: &str) -> io::Result<T> {
    ebpf.take_map(name).ok_or(io::ErrorKind::NotFound)?.try_into().map_err(io::Error::other)
}

#[cfg(test)]
mod tests;
