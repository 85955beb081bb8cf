//! The loaded programs, pinned beside the maps. A restarted daemon adopts them if they are the same
//! as its own. The kernel would need seconds to verify them again, and the node's tables would not
//! be updated for that time.
use crate::{
    LbError,
    attach::{self, AT_CGROUP, AT_INTERFACES},
    bpffs::{failed, pins, unpin},
    flows::Step,
    maps::SHAPES,
    raw_map::RawMap,
};
use aya::{
    Ebpf,
    programs::{
        CgroupSock, CgroupSockAddr, CgroupSockAddrAttachType, CgroupSockAttachType, Program,
        ProgramError, SchedClassifier, SockOps,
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

/// Attached programs, by name.
pub(crate) struct Programs(BTreeMap<&'static str, Program>);

/// Identifies programs: a hash of their object, of the pinned maps and of how they use them.
pub(crate) fn stamp(dir: &Path, step: Step) -> Result<u64, LbError> {
    let mut maps = mix(step as u64);
    for shape in SHAPES.iter().filter(|shape| dir.join(shape.name).exists()) {
        maps = mix(maps ^ u64::from(RawMap::open(&dir.join(shape.name), shape.name)?.id()));
    }
    Ok(mix(maps ^ shoal_maps::id(shoal_objects::SHOAL_HASH)))
}

/// Whether an earlier run left these programs.
pub(crate) fn are_pinned(dir: &Path, stamp: u64) -> bool {
    names().all(|name| path(dir, stamp, name).exists())
}

impl Programs {
    /// Pins the loaded programs in place of earlier ones.
    pub(crate) fn pin(ebpf: &mut Ebpf, dir: &Path, stamp: u64) -> Result<Programs, LbError> {
        for pin in pins(dir)?.into_iter().filter(|pin| pin.starts_with(PIN)) {
            unpin(&dir.join(pin))?;
        }
        attach::set_tail_calls(ebpf)?;
        for name in names() {
            let program =
                ebpf.program_mut(name).ok_or(LbError::Missing { kind: "program", name })?;
            let path = path(dir, stamp, name);
            let pinned = program.pin(&path).map_err(io::Error::other);
            pinned.map_err(failed("pin a program at", &path))?;
        }
        Programs::adopt(dir, stamp)
    }

    /// Adopts the pinned programs.
    pub(crate) fn adopt(dir: &Path, stamp: u64) -> Result<Programs, LbError> {
        let programs = names().map(|name| {
            let program = open(name, &path(dir, stamp, name));
            let refused = |e| LbError::Program { program: name, source: Box::new(e) };
            Ok((name, program.map_err(refused)?))
        });
        Ok(Programs(programs.collect::<Result<_, LbError>>()?))
    }

    pub(crate) fn get(&mut self, name: &'static str) -> Result<&mut Program, LbError> {
        self.0.get_mut(name).ok_or(LbError::Missing { kind: "program", name })
    }
}

fn names() -> impl Iterator<Item = &'static str> {
    AT_CGROUP.into_iter().chain(AT_INTERFACES)
}

fn path(dir: &Path, stamp: u64, name: &str) -> PathBuf {
    dir.join(format!("{PIN}{stamp:016x}-{name}"))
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
        "vip_release" => {
            let release = CgroupSockAttachType::SockRelease;
            return CgroupSock::from_pin(path, release).map(Program::CgroupSock);
        }
        "tcp_notices" => return SockOps::from_pin(path).map(Program::SockOps),
        _ => return SchedClassifier::from_pin(path).map(Program::SchedClassifier),
    };
    CgroupSockAddr::from_pin(path, at).map(Program::CgroupSockAddr)
}
