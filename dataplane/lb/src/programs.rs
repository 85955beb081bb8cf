//! The loaded programs, pinned beside the maps. A restarted daemon adopts them if they are the same
//! as its own. The kernel would need seconds to verify them again, and the node's tables would not
//! be updated for that time.
use crate::{
    LbError,
    attach::{TCP_CHOICE, TCP_DISTANCE, is_attachment},
    bpffs::{failed, pins, unpin},
    flows::Step,
    groups::{Groups, ProgramGroup, program},
    maps::SHAPES,
    raw_map::RawMap,
};
use aya::{
    Ebpf,
    programs::{
        CgroupSock, CgroupSockAddr, CgroupSockAddrAttachType, CgroupSockAttachType, CgroupSockopt,
        CgroupSockoptAttachType, Program, ProgramError, SchedClassifier, SockOps,
    },
};
use shoal_maps::mix;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

/// Prefix of the names of their pins.
const PIN: &str = "program-";
/// Follows the stamp in the name of a private map's pin.
const PRIVATE_MAP: &str = "map-";

/// Programs that can be attached, by name.
#[derive(Default)]
pub(crate) struct Programs(BTreeMap<&'static str, Program>);

/// Identifies programs: a hash of their object, of the pinned maps and of how they use them.
pub(crate) fn stamp(dir: &Path, step: Step) -> Result<u64, LbError> {
    let mut maps = mix(step as u64);
    for shape in SHAPES.iter().filter(|shape| dir.join(shape.name).exists()) {
        maps = mix(maps ^ u64::from(RawMap::open(&dir.join(shape.name), shape.name)?.id()));
    }
    Ok(mix(maps ^ shoal_maps::id(shoal_objects::SHOAL_HASH)))
}

/// Whether an earlier run left this group.
pub(crate) fn is_pinned(dir: &Path, stamp: u64, group: ProgramGroup) -> bool {
    group.attached().iter().all(|name| path(dir, stamp, name).exists())
}

/// The groups that any version has loaded or attached in this directory.
pub(crate) fn groups_in_use(dir: &Path) -> Result<Groups, LbError> {
    let group_of = |pin: &String| match pin.strip_prefix(PIN) {
        Some(stamped) => ProgramGroup::of(stamped.split_once('-')?.1),
        None if is_attachment(pin) => ProgramGroup::of(pin.split('-').nth(1)?),
        None => None,
    };
    Ok(pins(dir)?.iter().filter_map(group_of).collect())
}

/// Unpins all earlier programs, and pins the private maps of the new ones. Those maps are no part
/// of the layout, but groups that are loaded later must share them.
pub(crate) fn begin_stamp(ebpf: &Ebpf, dir: &Path, stamp: u64) -> Result<(), LbError> {
    for pin in pins(dir)?.into_iter().filter(|pin| pin.starts_with(PIN)) {
        unpin(&dir.join(pin))?;
    }
    for (name, map) in ebpf.maps() {
        // Constants are frozen, so each load creates its own.
        if !name.starts_with(".rodata") && SHAPES.iter().all(|shape| shape.name != name) {
            let path = path(dir, stamp, &format!("{PRIVATE_MAP}{name}"));
            map.pin(&path).map_err(io::Error::other).map_err(failed("pin a map at", &path))?;
        }
    }
    Ok(())
}

/// The pins of the private maps, by the maps' names.
pub(crate) fn private_maps(dir: &Path, stamp: u64) -> Result<BTreeMap<String, PathBuf>, LbError> {
    let prefix = pin_name(stamp, PRIVATE_MAP);
    let entry = |pin: &String| Some((pin.strip_prefix(&prefix)?.to_owned(), dir.join(pin)));
    Ok(pins(dir)?.iter().filter_map(entry).collect())
}

/// Pins newly loaded groups. Tail calls come first, so a group with all its pins is complete.
pub(crate) fn pin(ebpf: &mut Ebpf, dir: &Path, stamp: u64, groups: &Groups) -> Result<(), LbError> {
    for group in groups {
        group.set_tail_calls(ebpf)?;
    }
    for name in groups.iter().flat_map(|group| group.attached()) {
        let path = path(dir, stamp, name);
        // An interrupted attempt may have left it.
        unpin(&path)?;
        let pinned = program(ebpf, name)?.pin(&path).map_err(io::Error::other);
        pinned.map_err(failed("pin a program at", &path))?;
    }
    Ok(())
}

impl Programs {
    /// Adopts the pinned programs of these groups.
    pub(crate) fn adopt(&mut self, dir: &Path, stamp: u64, groups: &Groups) -> Result<(), LbError> {
        for name in groups.iter().flat_map(|group| group.attached()) {
            let refused = |e| LbError::Program { program: name, source: Box::new(e) };
            self.0.insert(name, open(name, &path(dir, stamp, name)).map_err(refused)?);
        }
        Ok(())
    }

    pub(crate) fn get(&mut self, name: &'static str) -> Result<&mut Program, LbError> {
        self.0.get_mut(name).ok_or(LbError::Missing { kind: "program", name })
    }
}

/// Whether a pin is of programs that others have replaced, or of their private maps.
pub(crate) fn is_of_other_stamp(pin: &str, stamp: u64) -> bool {
    pin.starts_with(PIN) && !pin.starts_with(&pin_name(stamp, ""))
}

fn pin_name(stamp: u64, name: &str) -> String {
    format!("{PIN}{stamp:016x}-{name}")
}

fn path(dir: &Path, stamp: u64, name: &str) -> PathBuf {
    dir.join(pin_name(stamp, name))
}

fn open(name: &str, path: &Path) -> Result<Program, ProgramError> {
    use CgroupSockAddrAttachType as At;
    let at = match name {
        "vip_connect4" => At::Connect4,
        "vip_connect6" => At::Connect6,
        "vip_sendmsg4" => At::UDPSendMsg4,
        "vip_sendmsg6" => At::UDPSendMsg6,
        "vip_recvmsg4" => At::UDPRecvMsg4,
        "vip_recvmsg6" => At::UDPRecvMsg6,
        "vip_getpeername4" => At::GetPeerName4,
        "vip_getpeername6" => At::GetPeerName6,
        "vip_getsockname4" => At::GetSockName4,
        "vip_getsockname6" => At::GetSockName6,
        "vip_release" => {
            let release = CgroupSockAttachType::SockRelease;
            return CgroupSock::from_pin(path, release).map(Program::CgroupSock);
        }
        TCP_CHOICE => {
            let set = CgroupSockoptAttachType::Set;
            return CgroupSockopt::from_pin(path, set).map(Program::CgroupSockopt);
        }
        "tcp_notices" | TCP_DISTANCE => return SockOps::from_pin(path).map(Program::SockOps),
        _ => return SchedClassifier::from_pin(path).map(Program::SchedClassifier),
    };
    CgroupSockAddr::from_pin(path, at).map(Program::CgroupSockAddr)
}
