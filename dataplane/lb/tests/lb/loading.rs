//! Programs are loaded when they are needed, and only once.
use crate::bench::{Bench, bench_by, chain, run};
use aya::{maps::MapInfo, programs::ProgramInfo};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use shoal_lb::{FlowSettings, Lb, LbConfig, Post, ProgramGroup, Role, probe_host};
use std::{collections::BTreeMap, fs, path::PathBuf};

fn bench(name: &str, test: impl FnOnce(&Bench) + Send) {
    bench_by(probe_host().hook(), name, |bench| {
        run("ip link add shv-1 type veth peer name c1");
        test(bench);
    });
}

/// The pins of programs, by the programs' names.
fn pins(bench: &Bench) -> BTreeMap<String, PathBuf> {
    let layout = bench.config.bpf_root.join(format!("v{}", shoal_maps::LAYOUT_VERSION));
    let pins = fs::read_dir(layout).unwrap().filter_map(|pin| {
        let path = pin.unwrap().path();
        let (_, name) = path.file_name()?.to_str()?.strip_prefix("program-")?.split_once('-')?;
        Some((name.to_owned(), path.clone()))
    });
    pins.filter(|(name, _)| !name.starts_with("map-")).collect()
}

fn program_ids(bench: &Bench) -> BTreeMap<String, u32> {
    let id = |path| ProgramInfo::from_pin(path).unwrap().id();
    pins(bench).into_iter().map(|(name, path)| (name, id(path))).collect()
}

/// Checks that two programs use the same map for each name, and that both use `expected`.
fn assert_shared_maps(bench: &Bench, programs: [&str; 2], expected: &str) {
    let [first, second] = programs.map(|program| {
        let ids = ProgramInfo::from_pin(&pins(bench)[program]).unwrap().map_ids().unwrap();
        let mut maps = BTreeMap::<String, Vec<u32>>::new();
        for id in ids.unwrap() {
            let name = MapInfo::from_id(id).unwrap().name_as_str().unwrap().to_owned();
            maps.entry(name).or_default().push(id);
        }
        maps.values_mut().for_each(|ids| ids.sort_unstable());
        maps.remove(".rodata");
        maps
    });
    assert_eq!(first[expected], second[expected], "{expected}");
    for (name, ids) in &first {
        assert!(second.get(name).is_none_or(|others| others == ids), "{name}");
    }
}

/// Returns a load balancer that is about to move its connections to a table of another size.
fn moving(bench: &Bench) -> Lb {
    bench.open().attach_plain(Some("c1")).unwrap();
    let flows = FlowSettings { size: 2_048, ..FlowSettings::default() };
    Lb::open_with_hook(bench.hook, &LbConfig { flows, ..bench.config.clone() }).unwrap()
}

#[test]
fn only_an_interface_without_link_headers_loads_their_program_also_after_a_restart() {
    bench("bare-link", |bench| {
        let mut lb = Lb::open(&bench.config).unwrap();
        assert!(!lb.has_group(ProgramGroup::BareLinks));
        lb.attach_post(&Post { role: Role::OtherExit, ifname: "c1".to_owned() }).unwrap();
        assert!(lb.has_group(ProgramGroup::BareLinks));
        drop(lb);
        assert!(Lb::open(&bench.config).unwrap().has_group(ProgramGroup::BareLinks));
    });
}

#[test]
fn the_first_container_adds_its_programs_to_the_ones_that_an_earlier_daemon_loaded() {
    bench("first-use", |bench| {
        drop(Lb::open(&bench.config).unwrap());
        let at_start = program_ids(bench);
        assert_eq!(
            Vec::from_iter(at_start.keys()),
            ["from_host", "from_link", "from_overlay", "from_uplink", "to_cluster", "to_link"]
        );
        bench.open().attach_container("shv-1").unwrap();
        let with_container = program_ids(bench);
        assert!(at_start.iter().all(|(name, id)| with_container[name] == *id));
        assert!(!with_container.contains_key("from_plain"));
        assert_shared_maps(bench, ["from_uplink", "from_container"], "SCRATCH");

        bench.open().attach_container("shv-1").unwrap();
        assert_eq!(program_ids(bench), with_container);
    });
}

#[test]
fn an_upgrade_replaces_loaded_programs_even_if_they_are_attached_nowhere() {
    bench("replace", |bench| {
        bench.open().load_group(ProgramGroup::Plain).unwrap();
        let old = program_ids(bench);
        for (name, pin) in pins(bench) {
            fs::rename(&pin, pin.with_file_name(format!("program-0-{name}"))).unwrap();
        }
        drop(bench.open());
        let new = program_ids(bench);
        assert!(new.keys().eq(old.keys()), "{new:?}");
        assert!(old.iter().all(|(name, id)| new[name] != *id));
    });
}

#[test]
fn a_start_completes_a_group_that_was_only_partly_pinned() {
    bench("partly", |bench| {
        bench.open().load_group(ProgramGroup::Direct).unwrap();
        fs::remove_file(&pins(bench)["to_node"]).unwrap();
        drop(bench.open());
        assert!(pins(bench).contains_key("to_node"));
    });
}

#[test]
fn a_group_that_is_added_during_a_move_uses_both_connection_tables() {
    for steps in [1, 2] {
        bench("during-move", |bench| {
            let mut lb = moving(bench);
            for _ in 0..steps {
                lb.finish_resize(lb.plan_resize().unwrap().unwrap().load().unwrap()).unwrap();
            }
            lb.load_group(ProgramGroup::Direct).unwrap();
            assert_shared_maps(bench, ["from_plain", "from_node"], "FLOWS");
        });
    }
}

#[test]
fn if_a_resize_and_a_new_group_overlap_the_later_one_is_discarded() {
    bench("overlap", |bench| {
        let mut lb = moving(bench);
        let group = lb.plan_group(ProgramGroup::Direct).unwrap().unwrap().load().unwrap();
        lb.finish_resize(lb.plan_resize().unwrap().unwrap().load().unwrap()).unwrap();
        lb.finish_group(group).unwrap();
        assert!(!lb.has_group(ProgramGroup::Direct));

        let resize = lb.plan_resize().unwrap().unwrap().load().unwrap();
        lb.load_group(ProgramGroup::Direct).unwrap();
        let before = program_ids(bench);
        lb.finish_resize(resize).unwrap();
        assert_eq!(program_ids(bench), before);
    });
}

#[test]
fn a_rejected_program_is_named_and_its_group_can_be_loaded_later() {
    bench("rejected", |bench| {
        let mut lb = bench.open();
        let planned = lb.plan_group(ProgramGroup::Direct).unwrap().unwrap();
        let all = capabilities(None).unwrap();
        let mut none = all;
        none.effective = CapabilitySet::empty();
        set_capabilities(None, none).unwrap();
        let loaded = planned.load().map(drop);
        set_capabilities(None, all).unwrap();
        let error = chain(loaded.unwrap_err());
        assert!(error.starts_with("the kernel rejected program "), "{error}");
        assert!(error.contains("_node: "), "{error}");
        lb.load_group(ProgramGroup::Direct).unwrap();
        assert!(pins(bench).contains_key("from_node"));
    });
}
