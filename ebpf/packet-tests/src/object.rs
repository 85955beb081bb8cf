//! The compiled programs.
use std::{fs, path::PathBuf};

use aya::{Ebpf, EbpfLoader};

/// Maps that are made smaller, so that many copies fit in memory. The kernel also visits every bucket of
/// a hash map to read or empty it, which happens after each test.
const SMALL: &str = "FLOWS HALF_OPEN UDP_FORWARD UDP_REVERSE FRAGMENTS AFFINITIES ROUND_ROBIN \
    EXPECTED_REPLY REFUSALS RESPONSES TCP_STATS TRAFFIC ENDPOINTS PORTS PORT_TASKS INGRESS_TASKS \
    SLOTS EJECTIONS RESOLVED ALLOWED PLAIN_OWNERS HTTP_PORTS MACS WAITING";

/// Loads the object named by `SHOAL_BPF_OBJECT`, else the one in the sources, with small maps.
///
/// # Panics
///
/// When there is none or it does not load, saying how to get one.
pub fn load() -> Ebpf {
    open("SHOAL_BPF_OBJECT", "shoal.bpf.o")
}

/// Loads the XDP program in the same way, from `SHOAL_XDP_OBJECT`.
///
/// # Panics
///
/// As [`load`].
pub fn load_xdp() -> Ebpf {
    open("SHOAL_XDP_OBJECT", "xdp.bpf.o")
}

/// Loads the programs of the overlay engine's workers in the same way, from `SHOAL_WORKERS_OBJECT`.
///
/// # Panics
///
/// As [`load`].
pub fn load_workers() -> Ebpf {
    open("SHOAL_WORKERS_OBJECT", "workers.bpf.o")
}

/// Loads the programs of the lane in the same way, from `SHOAL_LANE_OBJECT`.
///
/// # Panics
///
/// As [`load`].
pub fn load_lane() -> Ebpf {
    open("SHOAL_LANE_OBJECT", "lane.bpf.o")
}

/// Loads the program that answers DNS queries in the same way, from `SHOAL_NAMES_OBJECT`.
///
/// # Panics
///
/// As [`load`].
pub fn load_names() -> Ebpf {
    open("SHOAL_NAMES_OBJECT", "names.bpf.o")
}

/// The object that [`load`] loads.
///
/// # Panics
///
/// When there is none.
pub fn object() -> Vec<u8> {
    fs::read(path("SHOAL_BPF_OBJECT", "shoal.bpf.o")).expect("readable")
}

/// The object that [`load_xdp`] loads.
///
/// # Panics
///
/// When there is none.
pub fn xdp_object() -> Vec<u8> {
    fs::read(path("SHOAL_XDP_OBJECT", "xdp.bpf.o")).expect("readable")
}

/// The object that [`load_lane`] loads.
///
/// # Panics
///
/// When there is none.
pub fn lane_object() -> Vec<u8> {
    fs::read(path("SHOAL_LANE_OBJECT", "lane.bpf.o")).expect("readable")
}

fn path(variable: &str, name: &str) -> PathBuf {
    let path = std::env::var_os(variable).map_or_else(
        || PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../objects/built").join(name),
        PathBuf::from,
    );
    assert!(
        path.exists(),
        "no eBPF object at {}: build it by `cargo xtask build` or name one in {variable}",
        path.display()
    );
    path
}

fn open(variable: &str, name: &str) -> Ebpf {
    let path = path(variable, name);
    let mut loader = EbpfLoader::new();
    for table in SMALL.split(' ') {
        loader.map_max_entries(table, 1_024);
    }
    loader
        .load_file(&path)
        .unwrap_or_else(|error| panic!("cannot load {}: {error:?}", path.display()))
}
