//! The XDP program on the uplink. It has maps of its own. Others it shares with the load balancer's
//! programs, through their pins.
//!
//! It is an object of its own, loaded only with `--xdp`. Its connections and the seed of their hash
//! are pinned, so that both outlive the daemon. Each daemon writes its other maps again.
use crate::{
    LbError,
    attach::failed as not_attached,
    bpffs::{pins, unpin_link},
    direct::XdpContents,
    kernel::{self, Target},
    maps::failed,
};
use aya::{
    Ebpf, Pod,
    maps::{Array, IterableMap as _, MapData},
    programs::{Xdp, XdpMode, links::FdLink},
};
use shoal_maps::{XdpConfig, XdpTask};
use shoal_objects::XDP as OBJECT;
use std::{
    borrow::BorrowMut,
    hash::{BuildHasher as _, RandomState},
    net::Ipv4Addr,
    os::fd::AsFd as _,
    path::{Path, PathBuf},
};

/// Prefix of the name of its pinned link.
pub(crate) const LINK: &str = "link-xdp-";
const PROGRAM: &str = "xdp_uplink";
/// Its own maps that are pinned.
const PINNED: [&str; 2] = ["XDP_CONFIG", "XDP_FLOWS"];
/// Maps that it shares with the load balancer.
const SHARED: [&str; 12] = [
    "BACKEND_STATS",
    "BANS",
    "CLIENT_LISTS",
    "CLIENT_RULES",
    "DIRECT_NODES",
    "DROP_COUNTS",
    "XDP_PORTS",
    "ENDPOINTS",
    "FLOWS",
    "NODE_ADDRESSES",
    "PORTS",
    "PORT_TASKS",
];
/// How long a next hop is valid without confirmation, ns. The daemon confirms it every second.
/// Packets to an unconfirmed next hop take the tunnel, for which the kernel finds the next hop
/// itself.
const NEXT_HOP_VALIDITY: u64 = 30_000_000_000;

pub(crate) struct XdpProgram {
    ebpf: Ebpf,
    dir: PathBuf,
    /// Contents of its maps; empty at first.
    written: XdpContents,
    /// Where it is attached.
    uplink: Option<XdpUplink>,
}

/// The interface that the program is attached to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct XdpUplink {
    /// Name of the interface.
    pub ifname: String,
    /// Its IPv4 address, if it has one.
    pub address: Option<Ipv4Addr>,
    /// Its MTU, bytes.
    pub mtu: u32,
    /// Whether the program may run in the interface's driver. `false` for software interfaces such
    /// as bridges and veths. A bridge has no such driver. Packets that a veth's driver sends back
    /// are lost unless the other end has a program, too.
    pub device: bool,
    /// Whether a program runs on it in generic mode now. Then its driver is tried again.
    pub has_generic_xdp: bool,
}

/// Where the XDP program runs.
#[derive(Debug)]
pub enum XdpPlace {
    /// In the interface's driver.
    Driver,
    /// In generic mode, because the interface is no device.
    Software,
    /// In generic mode, because the driver has refused the program with this error.
    Refused(Box<dyn std::error::Error + Send + Sync>),
}

impl XdpProgram {
    /// Loads the program with the maps pinned in the directory.
    pub(crate) fn open(dir: &Path) -> Result<XdpProgram, LbError> {
        let mut loader = aya::EbpfLoader::new();
        for name in PINNED.into_iter().chain(SHARED) {
            loader.map_pin_path(name, dir.join(name));
        }
        let mut ebpf = crate::heap::load_and_trim(loader, OBJECT)?;
        let program = xdp(&mut ebpf)?;
        shoal_common::without_signals(|| program.load())
            .map_err(|e| LbError::Program { program: PROGRAM, source: Box::new(e) })?;
        Ok(XdpProgram { ebpf, dir: dir.into(), written: XdpContents::default(), uplink: None })
    }

    /// Replaces the program by one that uses the maps that are pinned now.
    pub(crate) fn reload(&mut self) -> Result<(), LbError> {
        let mut new = XdpProgram::open(&self.dir)?;
        new.apply(std::mem::take(&mut self.written))?;
        if let Some(uplink) = &self.uplink {
            new.attach(uplink)?;
        }
        *self = new;
        Ok(())
    }

    /// Attaches to the uplink, in the driver if possible. A program that is already attached is
    /// replaced atomically, unless it runs in generic mode on a device: the kernel asks the driver only
    /// after that program is detached.
    pub(crate) fn attach(&mut self, uplink: &XdpUplink) -> Result<XdpPlace, LbError> {
        // A reload only replaces the program, in whichever mode that runs.
        self.uplink = Some(XdpUplink { has_generic_xdp: false, ..uplink.clone() });
        let mut config: Array<_, XdpConfig> = array(&mut self.ebpf, "XDP_CONFIG")?;
        let seed = match config.get(&0, 0).map_err(failed("read", "XDP_CONFIG"))?.seed {
            // The standard library has no other source of random numbers.
            0 => RandomState::new().hash_one(0_u8) | 1,
            known => known,
        };
        let address = uplink.address.map_or([0; 4], |address| address.octets());
        config
            .set(0, &XdpConfig { seed, address, mtu: uplink.mtu }, 0)
            .map_err(failed("write", "XDP_CONFIG"))?;
        let ifname = &uplink.ifname;
        let pin = self.dir.join(pin_name(ifname));
        let failed = not_attached(PROGRAM, format!("network interface {ifname}"));
        let index = kernel::interface_index(ifname).map_err(|e| failed(Box::new(e)))?;
        let program = xdp(&mut self.ebpf)?;
        if !(uplink.device && uplink.has_generic_xdp)
            && let Ok(link) = kernel::pinned(&pin)
            && kernel::target(link.as_fd()).is_ok_and(|at| at == Target::Interface(index))
        {
            let program = program.fd().map_err(|e| failed(Box::new(e)))?.as_fd();
            kernel::replace(link.as_fd(), program).map_err(|e| failed(Box::new(e)))?;
            return Ok(if uplink.device { XdpPlace::Driver } else { XdpPlace::Software });
        }
        unpin_link(&pin)?;
        let mut place = XdpPlace::Driver;
        let attached = match uplink.device.then(|| program.attach(index, XdpMode::Driver)) {
            Some(Ok(attached)) => Ok(attached),
            Some(Err(error)) => {
                place = XdpPlace::Refused(Box::new(error));
                program.attach(index, XdpMode::Skb)
            }
            None => {
                place = XdpPlace::Software;
                program.attach(index, XdpMode::Skb)
            }
        };
        let link = attached
            .and_then(|link| Ok(FdLink::try_from(program.take_link(link)?)))
            .map_err(|e| failed(Box::new(e)))?;
        let link = link.map_err(|e| failed(Box::new(e)))?;
        link.pin(&pin).map_err(|e| failed(Box::new(e)))?;
        detach(&self.dir, Some(ifname))?;
        Ok(place)
    }

    /// Updates the program's maps, and extends the validity of all next hops.
    pub(crate) fn apply(&mut self, new: XdpContents) -> Result<(), LbError> {
        let old = std::mem::take(&mut self.written);
        words(
            &mut array(&mut self.ebpf, "XDP_SOURCES")?,
            "XDP_SOURCES",
            &old.sources,
            &new.sources,
        )?;
        let mut tasks: Array<_, XdpTask> = array(&mut self.ebpf, "XDP_TASKS")?;
        let mut set =
            |key: u32, entry| tasks.set(key, &entry, 0).map_err(failed("write", "XDP_TASKS"));
        for key in old.tasks.keys().filter(|key| !new.tasks.contains_key(key)) {
            set(*key, XdpTask::default())?;
        }
        let until = kernel::monotonic() + NEXT_HOP_VALIDITY;
        for (key, entry) in &new.tasks {
            set(*key, XdpTask { until, ..*entry })?;
        }
        self.written = new;
        Ok(())
    }
}

/// Detaches from all interfaces except one. Succeeds if nothing is attached.
pub(crate) fn detach(dir: &Path, except: Option<&str>) -> Result<(), LbError> {
    let kept = except.map(pin_name);
    for pin in pins(dir)?.into_iter().filter(|pin| pin.starts_with(LINK)) {
        if Some(&pin) != kept.as_ref() {
            unpin_link(&dir.join(pin))?;
        }
    }
    Ok(())
}

/// Writes the words that differ. `old` is empty if it is unknown.
pub(crate) fn words<T: BorrowMut<MapData>>(
    map: &mut Array<T, u64>,
    name: &'static str,
    old: &[u64],
    new: &[u64],
) -> Result<(), LbError> {
    let mut present = Vec::new();
    if old.is_empty() {
        // Nearly all words are 0, and one call reads hundreds of them.
        let mut push = |_: &u32, word: &u64| present.push(*word);
        kernel::entries(map.map().fd(), &mut push)
            .map_err(|error| failed("read", name)(error.into()))?;
    }
    let old = if old.is_empty() { &present } else { old };
    for (index, word) in (0..).zip(new) {
        if old.get(index as usize) != Some(word) {
            map.set(index, word, 0).map_err(failed("write", name))?;
        }
    }
    Ok(())
}

/// The BPF file system allows no dots in names.
fn pin_name(ifname: &str) -> String {
    format!("{LINK}{}", ifname.replace('.', "%2e"))
}

fn xdp(ebpf: &mut Ebpf) -> Result<&mut Xdp, LbError> {
    let program =
        ebpf.program_mut(PROGRAM).ok_or(LbError::Missing { kind: "program", name: PROGRAM })?;
    program.try_into().map_err(|e| LbError::Program { program: PROGRAM, source: Box::new(e) })
}

fn array<'a, V: Pod>(
    ebpf: &'a mut Ebpf,
    name: &'static str,
) -> Result<Array<&'a mut MapData, V>, LbError> {
    let map = ebpf.map_mut(name).ok_or(LbError::Missing { kind: "map", name })?;
    Array::try_from(map).map_err(failed("use", name))
}
