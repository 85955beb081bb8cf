//! Open connections while the programs of another layout version are replaced.
//!
//! Both versions use the same maps for connections, so that none is lost: this version pins the
//! former version's maps in its own directory, too. That is possible as long as the entries have
//! the same form.
use super::{FLOWS, HALF_OPEN, TABLES, visit};
use crate::{LbError, bpffs, maps::failed};
use aya::maps::{HashMap, Map, MapData, MapError, MapInfo};
use shoal_maps::{
    Address, Affinity, AffinityKey, ExpectedReplyKey, Flow, FlowAction, FlowKey, LAYOUT_VERSION,
    UdpForward, UdpForwardKey, UdpReverse, UdpReverseKey,
};
use std::{
    io,
    path::{Path, PathBuf},
};

/// First layout version with the present form of [`SHARED`]. If a new layout changes that form, set
/// this to the new version, or convert the entries.
const FIRST: u32 = 6;
/// `BPF_EXIST`.
const EXIST: u64 = 2;

/// Maps whose entries the programs add for connections, with the sizes of keys and values.
const SHARED: [(&str, usize, usize); 6] = [
    (FLOWS, size_of::<FlowKey>(), size_of::<Flow>()),
    (HALF_OPEN, size_of::<FlowKey>(), size_of::<Flow>()),
    ("UDP_FORWARD", size_of::<UdpForwardKey>(), size_of::<UdpForward>()),
    ("UDP_REVERSE", size_of::<UdpReverseKey>(), size_of::<UdpReverse>()),
    ("AFFINITIES", size_of::<AffinityKey>(), size_of::<Affinity>()),
    ("EXPECTED_REPLY", size_of::<ExpectedReplyKey>(), size_of::<u64>()),
];

/// Pins the connections' maps of the newest former layout in `dir`. Maps that `dir` has stay.
pub(crate) fn share(former: &[PathBuf], dir: &Path) -> Result<(), LbError> {
    let version = |path: &PathBuf| {
        let name = path.file_name()?.to_str()?.strip_prefix('v')?;
        name.parse::<u32>().ok().filter(|version| (FIRST..LAYOUT_VERSION).contains(version))
    };
    let newest = former.iter().filter_map(|path| Some((version(path)?, path))).max();
    newest.map_or(Ok(()), |(_, newest)| pin_again(newest, dir))
}

fn pin_again(from: &Path, to: &Path) -> Result<(), LbError> {
    for (name, key, value) in SHARED {
        let (from, to) = (from.join(name), to.join(name));
        if to.exists() || !from.exists() {
            continue;
        }
        let info = MapInfo::from_pin(&from).map_err(failed("look at", name))?;
        if (info.key_size() as usize, info.value_size() as usize) != (key, value) {
            continue;
        }
        let map = MapData::from_pin(&from).map_err(failed("open", name))?;
        map.pin(&to).map_err(io::Error::other).map_err(bpffs::failed("pin a map at", &to))?;
    }
    Ok(())
}

/// Adds the interface to flows of answers that leave the node and lack it. Up to layout 6 they
/// always left by the uplink. `known` are the indexes that an entry may have already.
pub(crate) fn add_interfaces(dir: &Path, uplink: u32, known: &[u32]) -> Result<(), LbError> {
    for name in TABLES {
        let path = dir.join(name);
        let mut incomplete: Vec<(FlowKey, Flow)> = Vec::new();
        visit(&path, name, |key, flow| {
            if leaves_node(flow) && !known.contains(&flow.ingress_task) {
                incomplete.push((*key, *flow));
            }
        })?;
        if incomplete.is_empty() {
            continue;
        }
        let map = MapData::from_pin(&path).map_err(failed("open", name))?;
        let mut map: HashMap<_, FlowKey, Flow> =
            Map::HashMap(map).try_into().map_err(failed("use", name))?;
        for (key, flow) in incomplete {
            match map.insert(&key, &Flow { ingress_task: uplink, ..flow }, EXIST) {
                // The connection has ended meanwhile.
                Err(MapError::SyscallError(e))
                    if e.io_error.raw_os_error() == Some(libc::ENOENT) => {}
                other => other.map_err(failed("write", name))?,
            }
        }
    }
    Ok(())
}

/// Whether the flow's packets are answers to a client outside that leave by an interface of this
/// node.
fn leaves_node(flow: &Flow) -> bool {
    const REPLY: u32 = FlowAction::MeshReply as u32;
    const RETURN: u32 = FlowAction::MeshReturn as u32;
    match flow.action {
        REPLY => flow.node == Address::NONE,
        RETURN => true,
        _ => false,
    }
}
