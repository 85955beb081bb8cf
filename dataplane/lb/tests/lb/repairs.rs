//! What another program can do to pins and attachments, and what a survey then shows.
use crate::bench::{Bench, bench_each, run, uplink};
use shoal_lb::{Hook, Lb, LbTable, Post, Role, Survey, VipEntry};
use std::{collections::BTreeSet, fs, process::Command};

fn survey(lb: &mut Lb) -> Survey {
    let lookups = shoal_links::Lookups::open().unwrap();
    lb.survey(|ifname| Some(lookups.link(ifname).unwrap()?.ifindex)).unwrap()
}

fn container(ifname: &str) -> Post {
    Post { role: Role::Container, ifname: ifname.to_owned() }
}

fn pins(lb: &Lb) -> BTreeSet<std::ffi::OsString> {
    fs::read_dir(lb.pin_directory()).unwrap().map(|pin| pin.unwrap().file_name()).collect()
}

/// A load balancer with one container and one uplink, whose survey shows nothing wrong.
fn attached(bench: &Bench) -> Lb {
    run("ip link add shv-1 type veth peer name c1");
    run("ip link add up0 type veth peer name up1");
    let mut lb = bench.open();
    lb.attach_post(&container("shv-1")).unwrap();
    lb.attach_post(&uplink("up0")).unwrap();
    assert_eq!(survey(&mut lb), intact());
    lb
}

fn intact() -> Survey {
    Survey {
        posts: [(container("shv-1"), true), (uplink("up0"), true)].into(),
        ..Survey::default()
    }
}

#[test]
fn programs_and_tables_outlast_their_pins_and_the_next_daemon_finds_them() {
    bench_each("unpinned", |bench| {
        let mut lb = attached(bench);
        let vip = VipEntry {
            service: "web".into(),
            network: "app".into(),
            address: [10, 0, 1, 2].into(),
            backends: vec![],
        };
        lb.apply(&LbTable { vips: vec![vip], ..LbTable::default() }).unwrap();
        let contents = lb.read().unwrap();
        let before = pins(&lb);

        fs::remove_dir_all(lb.pin_directory()).unwrap();
        assert_eq!(survey(&mut lb), Survey { lacks_pins: true, ..intact() });
        lb.restore_pins().unwrap();
        assert_eq!(pins(&lb), before);
        drop(lb);

        let mut lb = bench.open();
        assert_eq!(survey(&mut lb), intact());
        assert_eq!(lb.read().unwrap(), contents);

        lb.detach_post(&container("shv-1")).unwrap();
        let left = Survey { posts: [(uplink("up0"), true)].into(), ..Survey::default() };
        assert_eq!(survey(&mut lb), left, "what Shoal unpins itself is not missing");

        run("ip link del up0");
        run("ip link add up0 type veth peer name up1");
        assert!(!survey(&mut lb).posts[&uplink("up0")], "it is another interface");
        lb.release_pins().unwrap();
    });
}

#[test]
fn a_removed_qdisc_or_control_group_is_noticed() {
    bench_each("detached", |bench| {
        let mut lb = attached(bench);
        // A container's guard is a filter on every kernel.
        run("tc qdisc del dev shv-1 clsact");
        if bench.hook == Hook::Clsact {
            run("tc qdisc del dev up0 clsact");
        }
        let posts = survey(&mut lb).posts;
        assert!(!posts[&container("shv-1")]);
        assert_eq!(posts[&uplink("up0")], bench.hook == Hook::Tcx);
        lb.attach_post(&container("shv-1")).unwrap();
        lb.attach_post(&uplink("up0")).unwrap();

        // A classic BPF program that passes everything, under the guard's priority and handle.
        let mut replace = Command::new("tc");
        replace.args("filter replace dev shv-1 egress prio 49153 handle 0x53680009".split(' '));
        assert!(replace.args(["bpf", "bytecode", "1,6 0 0 0,"]).status().unwrap().success());
        assert!(!survey(&mut lb).posts[&container("shv-1")]);
        lb.attach_post(&container("shv-1")).unwrap();

        fs::remove_dir(&bench.config.cgroup).unwrap();
        assert_eq!(survey(&mut lb), Survey { lacks_socket_programs: true, ..intact() });
        lb.attach_socket_programs().unwrap();
        assert_eq!(survey(&mut lb), intact());
        lb.release_pins().unwrap();
    });
}
