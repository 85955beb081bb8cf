//! The load balancer on the running kernel. Each test has its own mount and network namespaces, BPF
//! file system and control group, which end with it.
use crate::bench::{Bench, bench_by, bench_each, chain, overlay, run, uplink};
use aya::maps::{Array, Map, MapData, PerCpuHashMap, PerCpuValues};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use shoal_lb::{
    BackendEntry, Caller, Contents, EndpointEntry, Hook, Lb, LbConfig, LbError, LbTable, LocalVeth,
    NodeSettings, VipEntry, check_host, contents, id, probe_host,
};
use shoal_links::NetNs;
use shoal_maps::{CachedCaller, CallerKey, TcpKey, TcpSide, TcpStats, vip_filter_bit};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{Read, Write},
    net::{IpAddr, Ipv4Addr, TcpListener},
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    process::{Command, Output},
    thread,
};

/// Runs a test with the hook that this kernel offers.
fn bench(name: &str, test: impl FnOnce(&Bench) + Send) {
    bench_by(probe_host().hook(), name, test);
}

fn dir(bench: &Bench) -> PathBuf {
    bench.config.bpf_root.join(format!("v{}", shoal_maps::LAYOUT_VERSION))
}

fn pins(bench: &Bench) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(dir(bench))
        .map(|entries| entries.map(|e| e.unwrap().file_name().into_string().unwrap()).collect())
        .unwrap_or_default();
    names.sort();
    names
}

/// Runs a shell script as a process of the control group.
fn shell(bench: &Bench, script: &str) -> Output {
    let script = format!("echo $$ > {}/cgroup.procs; {script}", bench.config.cgroup.display());
    Command::new("bash").arg("-c").arg(script).output().unwrap()
}

fn ip(n: u8) -> IpAddr {
    Ipv4Addr::new(10, 0, 1, n).into()
}

/// A service `web` at 10.0.1.2 with tasks `t<n>` at 10.0.1.<n>, which `callers` may use.
fn web(tasks: &[u8], callers: &[u64]) -> LbTable {
    let task = |n: &u8| format!("t{n}");
    LbTable {
        node: NodeSettings { overlay_mtu: 1_380, addresses: vec![ip(250)], ..Default::default() },
        endpoints: tasks
            .iter()
            .map(|n| EndpointEntry {
                address: ip(*n),
                network: "app".into(),
                task: Some(task(n)),
                local: Some(LocalVeth {
                    ifindex: 1,
                    mac: [6; 6],
                    host_mac: [2; 6],
                    outbound: false,
                    host_route: false,
                }),
            })
            .collect(),
        callers: callers
            .iter()
            .map(|cookie| Caller {
                netns_cookie: *cookie,
                network: "app".into(),
                task: format!("c{cookie}"),
            })
            .collect(),
        vips: vec![VipEntry {
            service: "web".into(),
            network: "app".into(),
            address: ip(2),
            backends: tasks
                .iter()
                .map(|n| BackendEntry { task: task(n), address: ip(*n) })
                .collect(),
        }],
        ports: vec![shoal_lb::PortEntry {
            protocol: shoal_lb::Protocol::Tcp,
            addresses: None,
            published: 8_080,
            target: 80,
            service: "web".into(),
            tasks: tasks.iter().map(|n| u32::from(*n)).collect(),
        }],
        ingress_tasks: tasks
            .iter()
            .map(|n| shoal_lb::IngressTaskEntry {
                key: u32::from(*n),
                task: task(n),
                node: None,
                v4: Ipv4Addr::new(10, 0, 0, *n),
                v6: None,
            })
            .collect(),
        services: vec![],
        ..LbTable::default()
    }
}

/// A service without tasks.
fn empty(address: Ipv4Addr) -> VipEntry {
    let (service, network) = (address.to_string(), "app".into());
    VipEntry { service, network, address: address.into(), backends: vec![] }
}

#[test]
fn this_host_has_what_is_needed() {
    assert_eq!(check_host(), []);
    let probe = probe_host();
    assert_eq!([probe.netns_cookie, probe.cgroup_programs, probe.tail_calls], [Some(true); 3]);
}

#[test]
fn in_a_user_namespace_the_check_says_that_shoal_cannot_run() {
    let mut inside = Command::new("unshare");
    inside.args(["--map-root-user", "--net"]).arg(std::env::current_exe().unwrap());
    let output = inside.args(["this_host_has_what_is_needed", "--nocapture"]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("unprivileged LXC") && said.contains("virtual machine"), "{said}");
}

#[test]
fn it_can_be_sent_to_another_thread() {
    fn is_send<T: Send + 'static>() {}
    is_send::<Lb>();
}

#[test]
fn maps_hold_the_table_and_a_restart_removes_stale_entries() {
    bench("restart", |bench| {
        let mut lb = bench.open();
        assert_eq!(lb.read().unwrap(), Contents::default());
        let first = web(&[11, 12, 13], &[5]);
        assert!(lb.apply(&first).unwrap() > 10, "endpoints, a VIP, a port, and more");
        let held = contents(&first, &Contents::default()).unwrap();
        assert_eq!(lb.read().unwrap(), held);
        assert_eq!(lb.apply(&first).unwrap(), 0, "nothing to do twice");
        drop(lb);

        let mut lb = bench.open();
        assert_eq!(lb.read().unwrap(), held);
        assert_eq!(lb.apply(&first).unwrap(), 0, "nothing to do after a restart");
        drop(lb);

        let mut lb = bench.open();
        let second = web(&[12, 14], &[]);
        lb.apply(&second).unwrap();
        assert_eq!(lb.read().unwrap(), contents(&second, &held).unwrap());
        lb.apply(&LbTable::default()).unwrap();
        assert_eq!(lb.read().unwrap(), Contents::default());
    });
}

#[test]
fn measurements_that_come_after_a_tasks_end_are_removed() {
    bench("late", |bench| {
        let mut lb = bench.open();
        lb.apply(&web(&[11], &[])).unwrap();
        let present = *lb.counters().unwrap().backends.keys().next().unwrap();
        let map = MapData::from_pin(dir(bench).join("TCP_STATS")).unwrap();
        let mut map: PerCpuHashMap<MapData, TcpKey, TcpStats> =
            Map::PerCpuHashMap(map).try_into().unwrap();
        for task in [present, id("ended")] {
            let zeros = vec![TcpStats::default(); aya::util::nr_cpus().unwrap()];
            let key = TcpKey { task, side: TcpSide::Client as u32, pad: 0 };
            map.insert(&key, PerCpuValues::try_from(zeros).unwrap(), 0).unwrap();
        }
        lb.forget_ended_tasks().unwrap();
        let left = Vec::from_iter(lb.counters().unwrap().tcp.into_keys());
        assert_eq!(left, [(present, TcpSide::Client)]);
    });
}

#[test]
fn callers_are_cached_while_they_exist() {
    bench("near", |bench| {
        let near = || -> BTreeMap<CallerKey, shoal_maps::Caller> {
            let map = MapData::from_pin(dir(bench).join("CALLER_CACHE")).unwrap();
            let map: Array<_, CachedCaller> = Map::Array(map).try_into().unwrap();
            let taken = map.iter().map(Result::unwrap).filter(|n| n.key != CallerKey::default());
            taken.map(|near| (near.key.sealed(&near.caller), near.caller)).collect()
        };
        let mut lb = bench.open();
        let (all, odd) = (Vec::from_iter(1..=3_000), Vec::from_iter((1..=3_000).step_by(2)));
        lb.apply(&web(&[11], &all)).unwrap();
        let (before, there) = (near(), lb.read().unwrap().callers);
        assert!(before.len() > 2_000 && before.len() < there.len(), "{} filter", before.len());
        assert!(before.iter().all(|(key, caller)| there[key] == *caller));

        lb.apply(&web(&[11], &odd)).unwrap();
        let (after, there) = (near(), lb.read().unwrap().callers);
        let stay: BTreeMap<_, _> =
            before.into_iter().filter(|(k, _)| there.contains_key(k)).collect();
        assert_eq!((after, there.len()), (stay.clone(), odd.len()));
        drop(lb);
        let _lb = bench.open();
        let renewed = near();
        assert!(renewed.len() > stay.len(), "filter that became free are taken at the next start");
        assert!(renewed.iter().all(|(key, caller)| there[key] == *caller));
    });
}

#[test]
fn the_vip_filter_has_the_bits_of_exactly_the_present_vips() {
    bench("vip_filter", |bench| {
        let filter = || -> Array<MapData, u64> {
            let map = MapData::from_pin(dir(bench).join("VIP_FILTER")).unwrap();
            Map::Array(map).try_into().unwrap()
        };
        let of = |vip: &Ipv4Addr| vip_filter_bit(&IpAddr::from(*vip).into());
        let check = |vips: &[Ipv4Addr]| {
            let expected: BTreeSet<_> = vips.iter().map(of).collect();
            let set = |(word, bits): (u32, u64)| {
                (0..64).filter(move |bit| bits >> bit & 1 != 0).map(move |bit| (word, bit))
            };
            let filter = filter();
            let found = (0..).zip(filter.iter().map(Result::unwrap)).flat_map(set);
            assert_eq!(found.collect::<BTreeSet<_>>(), expected);
        };
        let table = |vips: &[Ipv4Addr]| LbTable {
            vips: vips.iter().map(|vip| empty(*vip)).collect(),
            ..LbTable::default()
        };
        let all = Vec::from_iter((0..10_000_u32).map(|n| Ipv4Addr::from_bits(0x0a00_0000 + n)));
        // Two with the same bit, of which one stays.
        let mut by_bit = BTreeMap::new();
        let twins = all.iter().find_map(|vip| Some([by_bit.insert(of(vip), *vip)?, *vip]));
        let [stays, goes] = twins.unwrap();

        let mut lb = bench.open();
        lb.apply(&table(&all)).unwrap();
        check(&all);
        let fewer: Vec<_> = all.iter().copied().filter(|vip| *vip != goes).step_by(3).collect();
        let fewer = [&fewer[..], &[stays]].concat();
        let fewer = Vec::from_iter(BTreeSet::from_iter(fewer));
        lb.apply(&table(&fewer)).unwrap();
        check(&fewer);
        drop(lb);
        // A daemon that ended between writing the two maps leaves them like this.
        filter().set(of(&stays).0, &0, 0).unwrap();
        filter().set(77, &u64::MAX, 0).unwrap();
        let _lb = bench.open();
        check(&fewer);
    });
}

#[test]
fn a_refused_table_changes_nothing() {
    bench("refused", |bench| {
        let mut lb = bench.open();
        let good = web(&[11], &[]);
        lb.apply(&good).unwrap();
        let held = lb.read().unwrap();
        let mut bad = web(&[11, 12], &[]);
        bad.ports[0].published = 0;
        assert!(matches!(lb.apply(&bad), Err(LbError::Table(_))));
        assert_eq!(lb.read().unwrap(), held);
        assert_eq!(lb.apply(&good).unwrap(), 0);
    });
}

#[test]
fn counters_show_tasks_drops_and_the_usage_of_tables() {
    bench("counters", |bench| {
        let mut lb = bench.open();
        lb.apply(&web(&[11, 12], &[5])).unwrap();
        let counters = lb.counters().unwrap();
        let tasks = |keys: Vec<u64>| keys.len() == 2 && keys.contains(&id("t11"));
        assert!(tasks(counters.backends.keys().copied().collect()));
        assert!(tasks(counters.traffic.keys().copied().collect()));
        assert!(counters.backends.values().all(|s| (s.connections, s.active) == (0, 0)));
        assert_eq!(counters.drops.get("no_endpoint"), Some(&0));
        assert_eq!(counters.tables["ENDPOINTS"], (2, 131_072));
        assert_eq!(counters.tables["VIPS"], (1, 16_384));
    });
}

/// Starts a listener that answers with the task's name until the process drops it.
fn serve(address: IpAddr, port: u16, name: &'static str) -> TcpListener {
    let listener = TcpListener::bind((address, port)).unwrap();
    let serving = listener.try_clone().unwrap();
    thread::spawn(move || {
        for stream in serving.incoming() {
            let Ok(mut stream) = stream else { return };
            let _ = stream.write_all(name.as_bytes());
            let _ = stream.shutdown(std::net::Shutdown::Write);
            let _ = stream.read(&mut [0]);
        }
    });
    listener
}

/// Makes the test's namespace a container that cannot leave the cluster.
fn with_internal_caller(mut table: LbTable) -> LbTable {
    let netns = NetNs::open(Path::new("/proc/thread-self/ns/net")).unwrap();
    let network = shoal_lb::INTERNAL.into();
    table.callers.push(Caller { netns_cookie: netns.cookie().unwrap(), network, task: "c".into() });
    table
}

#[test]
fn an_attached_process_reaches_backends_through_the_vip_also_while_no_daemon_runs() {
    bench("connect", |bench| {
        for n in [11, 12] {
            run(&format!("ip addr add {}/32 dev lo", ip(n)));
        }
        let _one = serve(ip(11), 4_080, "t11\n");
        let _two = serve(ip(12), 4_080, "t12\n");
        let cookie = NetNs::open(Path::new("/proc/thread-self/ns/net")).unwrap().cookie().unwrap();
        let ask = "exec 3<>/dev/tcp/10.0.1.2/4080 && cat <&3";

        let mut lb = bench.open();
        lb.apply(&with_internal_caller(web(&[11, 12], &[]))).unwrap();
        let refused = shell(bench, ask);
        assert!(!refused.status.success());
        let message = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(message.contains("No route to host"), "not attached to the network: {message}");

        lb.apply(&web(&[11, 12], &[cookie])).unwrap();
        let ten = format!("for i in 1 2 3 4 5 6 7 8 9 10; do ({ask}); done");
        let answers = String::from_utf8(shell(bench, &ten).stdout).unwrap();
        let of = |task: &str| answers.lines().filter(|l| *l == task).count();
        assert_eq!((of("t11"), of("t12")), (5, 5), "{answers}");
        drop(lb);

        let answers = shell(bench, ask).stdout;
        assert!(answers.starts_with(b"t1"), "pinned links work without a daemon");
        let mut lb = bench.open();
        let counters = lb.counters().unwrap();
        let connections: u64 = counters.backends.values().map(|s| s.connections).sum();
        assert_eq!(connections, 11, "the counters outlive the daemon");
        assert!(counters.backends.values().all(|s| s.active == 0), "{counters:?}");
        // The restart replaced the programs: they still work, and each runs once.
        assert!(shell(bench, ask).stdout.starts_with(b"t1"));
        let connections: u64 =
            lb.counters().unwrap().backends.values().map(|s| s.connections).sum();
        assert_eq!(connections, 12);

        let none = web(&[], &[cookie]);
        lb.apply(&none).unwrap();
        let message = String::from_utf8_lossy(&shell(bench, ask).stderr).into_owned();
        assert!(message.contains("Connection refused"), "no backend: {message}");
    });
}

#[test]
fn a_table_with_a_conflict_is_applied_and_the_second_name_keeps_its_vip() {
    bench("conflict", |bench| {
        let mut lb = bench.open();
        let mut table = web(&[11], &[]);
        table.second_vips.push(VipEntry { service: "db".into(), ..table.vips[0].clone() });
        lb.apply(&table).unwrap();
        assert!(lb.has_conflict());
        assert_eq!(lb.read().unwrap().vips[&ip(2).into()].service, id("db/second"));
        lb.apply(&web(&[11], &[])).unwrap();
        assert!(!lb.has_conflict());
    });
}

/// The filters that `tc` shows at the ingress of an interface, one per line.
fn filters_at(ifname: &str) -> Vec<String> {
    let tc = ["filter", "show", "dev", ifname, "ingress"];
    let output = Command::new("tc").args(tc).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let filters = text.lines().filter(|line| line.contains(" handle ") || line.contains(" fh "));
    filters.map(str::to_owned).collect()
}

/// Number of programs at the ingress of an interface, over both kinds of hook.
fn programs_at(ifname: &str) -> usize {
    use aya::programs::{SchedClassifier, TcAttachType};
    // Without tcx the kernel rejects this query.
    let name = std::ffi::CString::new(ifname).unwrap();
    let links = SchedClassifier::query_tcx(&name, TcAttachType::Ingress).map_or(0, |q| q.1.len());
    links + filters_at(ifname).len()
}

#[test]
fn programs_stay_on_interfaces_over_restarts_and_are_detached_on_request() {
    bench_each("attach", |bench| {
        run("ip link add shv-1 type veth peer name c1");
        run("ip link add up.1 type veth peer name up.2");
        run("ip link add ov0 type veth peer name ov1");
        let mut lb = bench.open();
        lb.attach_container("shv-1").unwrap();
        lb.attach_post(&uplink("up.1")).unwrap();
        lb.attach_post(&overlay("ov0")).unwrap();
        lb.attach_container("shv-1").unwrap();
        drop(lb);
        for ifname in ["shv-1", "up.1", "ov0"] {
            assert_eq!(programs_at(ifname), 1, "{ifname}");
        }

        let mut lb = bench.open();
        assert_eq!(lb.attached_containers().unwrap(), ["shv-1"]);
        lb.attach_post(&uplink("up.2")).unwrap();
        assert_eq!((programs_at("up.1"), programs_at("up.2")), (1, 1));
        lb.detach_post(&uplink("up.1")).unwrap();
        assert_eq!((programs_at("up.1"), programs_at("up.2")), (0, 1), "no uplink any more");
        lb.detach_post(&uplink("up.2")).unwrap();
        lb.detach_post(&overlay("ov0")).unwrap();
        assert_eq!((programs_at("up.2"), programs_at("ov0")), (0, 0));

        // A new interface with the same name has no programs.
        run("ip link del shv-1");
        run("ip link add shv-1 type veth peer name c1");
        lb.attach_container("shv-1").unwrap();
        assert_eq!(programs_at("shv-1"), 1);
        run("ip link del shv-1");
        drop(lb);
        let mut lb = bench.open();
        assert_eq!(lb.attached_containers().unwrap(), Vec::<String>::new());
        lb.detach_container("shv-1").unwrap();

        let error = chain(lb.attach_container("shv-none").unwrap_err());
        assert!(error.starts_with("cannot attach from_container to network interface shv-none: "));
        assert!(error.contains("No such device"), "{error}");
    });
}

/// The program in a line of [`filters_at`].
fn program_of(filter: &str) -> &str {
    filter.split(" id ").nth(1).unwrap().split(' ').next().unwrap()
}

#[test]
fn own_filters_get_the_new_program_and_foreign_ones_stay_unchanged() {
    bench_by(Hook::Clsact, "others", |bench| {
        run("ip link add shv-1 type veth peer name c1");
        run("ip link add ov0 type veth peer name ov1");
        let mut lb = bench.open();
        lb.attach_post(&overlay("ov0")).unwrap();
        // One filter belongs to a firewall, one has the load balancer's priority.
        run("tc qdisc add dev shv-1 clsact");
        run("tc filter add dev shv-1 ingress pref 10 protocol all u32 match u32 0 0");
        let pinned = dir(bench).join("filter-from_overlay-ov0");
        run(&format!(
            "tc filter add dev shv-1 ingress pref 49153 bpf da object-pinned {}",
            pinned.display()
        ));
        let others = filters_at("shv-1");
        assert_eq!(others.len(), 2 + 1, "a table and its rule, and a program: {others:?}");

        lb.attach_container("shv-1").unwrap();
        let ours = |all: &[String]| -> Vec<String> {
            all.iter().filter(|line| line.contains("from_container")).cloned().collect()
        };
        let all = filters_at("shv-1");
        let first = ours(&all);
        assert_eq!((all.len(), first.len()), (others.len() + 1, 1), "{all:?}");
        assert!(first[0].contains(" direct-action "), "{first:?}");
        drop(lb);

        drop(bench.open());
        assert_eq!(ours(&filters_at("shv-1")), first, "the same programs stay as they are");
        let mut lb = bench.upgrade();
        let second = ours(&filters_at("shv-1"));
        assert_eq!(second.len(), 1, "{second:?}");
        assert_ne!(program_of(&first[0]), program_of(&second[0]), "the new daemon's program");
        lb.attach_container("shv-1").unwrap();
        assert_eq!(ours(&filters_at("shv-1")), second, "nothing to do twice");

        lb.detach_container("shv-1").unwrap();
        assert_eq!(filters_at("shv-1"), others);
        lb.detach_container("shv-1").unwrap();
        lb.attach_container("shv-1").unwrap();
        lb.release_pins().unwrap();
        assert_eq!(filters_at("shv-1"), others);
        assert_eq!(filters_at("ov0"), Vec::<String>::new());
    });
}

#[test]
fn attaching_takes_over_an_own_filter_without_a_record() {
    bench_by(Hook::Clsact, "lost", |bench| {
        run("ip link add shv-1 type veth peer name c1");
        let mut lb = bench.open();
        lb.attach_container("shv-1").unwrap();
        let first = filters_at("shv-1");
        fs::remove_file(dir(bench).join("filter-from_container-shv-1")).unwrap();
        drop(lb);
        let mut lb = bench.upgrade();
        assert_eq!(lb.attached_containers().unwrap(), Vec::<String>::new());
        lb.attach_container("shv-1").unwrap();
        let second = filters_at("shv-1");
        assert_eq!((first.len(), second.len()), (1, 1), "{second:?}");
        assert_ne!(program_of(&first[0]), program_of(&second[0]));
        lb.detach_container("shv-1").unwrap();
        assert_eq!(programs_at("shv-1"), 0);
    });
}

#[test]
fn a_filter_is_attached_to_an_existing_ingress_qdisc() {
    bench_by(Hook::Clsact, "ingress", |bench| {
        run("ip link add up0 type veth peer name up1");
        run("tc qdisc add dev up0 ingress");
        let mut lb = bench.open();
        lb.attach_post(&uplink("up0")).unwrap();
        assert_eq!(programs_at("up0"), 1);
        lb.detach_post(&uplink("up0")).unwrap();
        assert_eq!(programs_at("up0"), 0);
    });
}

#[test]
fn an_ingress_qdisc_does_not_get_the_guard_for_outgoing_packets() {
    bench_each("guard", |bench| {
        run("ip link add shv-1 type veth peer name c1");
        run("tc qdisc add dev shv-1 ingress");
        let attached = bench.open().attach_container("shv-1");
        assert_eq!(programs_at("shv-1"), 1, "only the program for incoming packets");
        let has_link = pins(bench).contains(&"link-to_cluster-shv-1".to_owned());
        assert_eq!(attached.is_ok(), has_link, "{attached:?}");
    });
}

#[test]
fn leaving_the_cluster_removes_everything() {
    bench_each("leave", |bench| {
        run("ip link add shv-1 type veth peer name c1");
        let mut lb = bench.open();
        lb.attach_container("shv-1").unwrap();
        lb.apply(&web(&[11], &[])).unwrap();
        assert!(pins(bench).contains(&"link-vip_connect4".to_owned()));
        lb.release_pins().unwrap();
        assert_eq!(pins(bench), Vec::<String>::new());
        assert_eq!(programs_at("shv-1"), 0);
        let lb = bench.open();
        assert_eq!(lb.read().unwrap(), Contents::default(), "a new start is a new start");
    });
}

#[test]
fn the_old_layout_works_until_the_new_one_has_its_tables_and_attachments() {
    bench_each("layout", |bench| {
        for ifname in ["shv-1", "shv-2", "up0"] {
            run(&format!("ip link add {ifname} type veth peer name {ifname}-peer"));
        }
        let mut lb = bench.open();
        lb.attach_container("shv-1").unwrap();
        lb.attach_container("shv-2").unwrap();
        lb.attach_post(&uplink("up0")).unwrap();
        lb.apply(&web(&[11], &[])).unwrap();
        drop(lb);
        let (now, old) = (dir(bench), bench.config.bpf_root.join("v0"));
        fs::rename(&now, &old).unwrap();

        let mut lb = bench.open();
        lb.attach_post(&uplink("up0")).unwrap();
        run("ip link del shv-2");
        let mut refused = web(&[11], &[]);
        refused.ports[0].published = 0;
        lb.apply(&refused).unwrap_err();
        assert!(old.join("CONFIG").exists());
        assert_eq!(lb.attached_containers().unwrap(), Vec::<String>::new());
        assert_eq!((programs_at("shv-1"), programs_at("up0")), (1, 1), "the other layout's");

        lb.apply(&web(&[11], &[])).unwrap();
        assert!(!old.exists());
        assert!(pins(bench).contains(&"CONFIG".to_owned()));
        assert_eq!(lb.attached_containers().unwrap(), ["shv-1"]);
        assert_eq!((programs_at("shv-1"), programs_at("up0")), (1, 1));
    });
}

#[test]
fn a_pinned_map_of_another_shape_is_refused_with_the_remedy() {
    bench("shape", |bench| {
        drop(bench.open());
        let dir = dir(bench);
        fs::rename(dir.join("CALLERS"), dir.join("away")).unwrap();
        fs::rename(dir.join("VIPS"), dir.join("CALLERS")).unwrap();
        let error = Lb::open(&bench.config).unwrap_err().to_string();
        assert!(error.starts_with("map CALLERS has 4096 entries of 16 and "), "{error}");
        assert!(error.contains(&format!("remove {}", dir.display())), "{error}");
    });
}

#[test]
fn without_a_capability_opening_names_it() {
    bench("capability", |bench| {
        let mut sets = capabilities(None).unwrap();
        sets.effective.remove(CapabilitySet::NET_ADMIN);
        set_capabilities(None, sets).unwrap();
        let error = Lb::open(&bench.config).unwrap_err().to_string();
        sets.effective.insert(CapabilitySet::NET_ADMIN);
        set_capabilities(None, sets).unwrap();
        assert!(error.contains("missing capability CAP_NET_ADMIN"), "{error}");
        assert!(error.contains("run as root"), "{error}");
        assert!(!bench.config.bpf_root.exists(), "nothing was begun");
    });
}

#[test]
fn a_cgroup_directory_outside_a_cgroup_file_system_is_refused() {
    bench("nocgroup", |bench| {
        let cgroup: PathBuf = bench.dir.path().join("group");
        let config = LbConfig { cgroup, ..bench.config.clone() };
        let error = Lb::open(&config).unwrap_err().to_string();
        assert!(error.contains("is not in a cgroup v2 file system"), "{error}");
    });
}

#[test]
fn programs_are_attached_again_to_a_recreated_control_group() {
    bench("anew", |bench| {
        drop(bench.open());
        // An open descriptor keeps the old group's programs attached.
        let held: OwnedFd = fs::File::open(&bench.config.cgroup).unwrap().into();
        fs::remove_dir(&bench.config.cgroup).unwrap();
        drop(bench.open());
        let group = fs::File::open(&bench.config.cgroup).unwrap();
        assert_ne!(
            rustix::fs::fstat(held.as_fd()).unwrap().st_ino,
            rustix::fs::fstat(&group).unwrap().st_ino
        );
        let mut lb = bench.open();
        lb.apply(&with_internal_caller(web(&[], &[]))).unwrap();
        let message = shell(bench, "exec 3<>/dev/tcp/10.0.1.2/80");
        let message = String::from_utf8_lossy(&message.stderr).into_owned();
        assert!(message.contains("No route to host"), "the hook answers: {message}");
    });
}
