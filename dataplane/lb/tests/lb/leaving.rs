//! What a node that has left its cluster keeps.
use crate::bench::{Bench, bench_each, run, uplink};
use shoal_lb::{Contents, LbTable, VipEntry};
use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt as _};

/// Inodes of the pins whose names begin so, by name. A pin that is replaced gets another inode.
fn pins(bench: &Bench, start: &str) -> BTreeMap<String, u64> {
    let layout = bench.config.bpf_root.join(format!("v{}", shoal_maps::LAYOUT_VERSION));
    let pins = fs::read_dir(layout).unwrap().map(|pin| {
        let pin = pin.unwrap();
        (pin.file_name().into_string().unwrap(), pin.metadata().unwrap().ino())
    });
    pins.filter(|(name, _)| name.starts_with(start)).collect()
}

#[test]
fn only_the_loaded_programs_stay_and_the_next_start_adopts_them() {
    bench_each("reset", |bench| {
        run("ip link add shv-1 type veth peer name c1");
        run("ip link add up0 type veth peer name up1");
        let mut lb = bench.open();
        lb.attach_container("shv-1").unwrap();
        lb.attach_post(&uplink("up0")).unwrap();
        let vip = VipEntry {
            service: "web".into(),
            network: "app".into(),
            address: [10, 0, 1, 2].into(),
            backends: vec![],
        };
        lb.apply(&LbTable { vips: vec![vip], ..LbTable::default() }).unwrap();
        assert_ne!(lb.read().unwrap(), Contents::default());
        let loaded = pins(bench, "program-");
        assert!(!loaded.is_empty());
        lb.reset().unwrap();
        for attached in ["link-from_", "filter-"] {
            assert_eq!(pins(bench, attached), BTreeMap::new());
        }
        let mut lb = bench.open();
        assert_eq!(pins(bench, "program-"), loaded, "they are loaded again");
        assert_eq!(lb.apply(&LbTable::default()).unwrap(), 0, "entries of the cluster are left");
        lb.release_pins().unwrap();
    });
}
