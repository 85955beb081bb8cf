//! Real sockets in a control group with the socket programs attached.
use std::{
    any::Any,
    env, fs,
    fs::File,
    path::{Path, PathBuf},
    process::{self, Command},
};

use aya::programs::{CgroupSock, CgroupSockAddr, CgroupSockopt, SockOps, links::CgroupAttachMode};

use crate::{Lease, Tables, ip, isolated, system};

/// Environment variable of the process that runs a socket test: its control group.
const VARIABLE: &str = "SHOAL_TEST_CGROUP";
/// Another one: its maps and programs. Its parent loads them, so that tests can share them.
const IDS: &str = "SHOAL_TEST_IDS";
const ADDRESS_PROGRAMS: [&str; 10] = [
    "vip_connect4",
    "vip_connect6",
    "vip_sendmsg4",
    "vip_sendmsg6",
    "vip_recvmsg4",
    "vip_recvmsg6",
    "vip_getpeername4",
    "vip_getpeername6",
    "vip_getsockname4",
    "vip_getsockname6",
];

/// A control group with this process and the programs attached.
pub struct Cgroup {
    /// The tables.
    pub tables: Tables,
    /// Cookie of the network namespace the test runs in.
    pub cookie: u64,
}

/// The full name of a test, with its module, as this binary expects it.
fn full_name(name: &str) -> String {
    let mut list = Command::new(env::current_exe().expect("this binary"));
    let output = list.args(["--list", "--format", "terse"]).output().expect("this binary runs");
    let listed = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut tests = listed.lines().filter_map(|line| line.strip_suffix(": test"));
    let found = tests.find(|test| test.strip_suffix(name).is_some_and(|of| of.ends_with("::")));
    found.unwrap_or_else(|| panic!("there is no test {name}")).to_owned()
}

impl Cgroup {
    /// Runs a test in a process of its own inside a new control group: a group holds whole
    /// processes, and the tests of a binary share one. `name` is the test's, without its file's module.
    ///
    /// # Panics
    ///
    /// When the test does.
    pub fn run(name: &str, test: impl FnOnce(&mut Cgroup) + Send) {
        match env::var_os(VARIABLE) {
            Some(group) => isolated(|| test(&mut Cgroup::enter(Path::new(&group)))),
            None => {
                let group = Group::new(name);
                let mut tables = Tables::reused();
                // The test may make a `Node`.
                for (program, _) in crate::node::PROGRAMS {
                    tables.program(program);
                }
                let _links = attach(&mut tables, &group.0);
                let output = Command::new(env::current_exe().expect("this binary"))
                    .args([&full_name(name), "--exact", "--nocapture"])
                    .env(VARIABLE, &group.0)
                    .env(IDS, tables.object.ids())
                    .output()
                    .expect("this binary runs");
                let output_text = String::from_utf8_lossy(&output.stdout);
                assert!(
                    output.status.success() && output_text.contains("1 passed"),
                    "{output_text}{}",
                    String::from_utf8_lossy(&output.stderr)
                );
            }
        }
    }

    fn enter(group: &Path) -> Cgroup {
        let tables =
            Tables { object: Lease::from_ids(&env::var(IDS).expect("set with the group")) };
        fs::write(group.join("cgroup.procs"), process::id().to_string()).expect("moved there");
        for family in [crate::Family::V4, crate::Family::V6] {
            for host in 11..=13 {
                // Backends listen on addresses of the loopback device.
                let nodad = if family == crate::Family::V6 { " nodad" } else { "" };
                ip(&format!("address add {} dev lo{nodad}", family.app(host)));
                system::wait_for_address(family.app(host));
            }
        }
        Cgroup { tables, cookie: system::netns_cookie() }
    }
}

/// Attaches the socket programs, until their links are dropped.
fn attach(tables: &mut Tables, group: &Path) -> Vec<Box<dyn Any>> {
    let file = File::open(group).expect("the control group");
    let mut links: Vec<Box<dyn Any>> = vec![];
    macro_rules! attach {
        ($kind:ty, $name:expr) => {
            let program = tables.object.program_mut($name).expect("a program");
            let program: &mut $kind = program.try_into().expect("its type");
            if program.fd().is_err() {
                shoal_common::without_signals(|| program.load())
                    .unwrap_or_else(|error| panic!("{}: {error}", $name));
            }
            let link = program.attach(&file, CgroupAttachMode::Single).expect("attached");
            links.push(Box::new(program.take_link(link).expect("just made")));
        };
    }
    for name in ADDRESS_PROGRAMS {
        attach!(CgroupSockAddr, name);
    }
    attach!(CgroupSock, "vip_release");
    attach!(SockOps, "tcp_notices");
    attach!(SockOps, "tcp_distance");
    attach!(CgroupSockopt, "tcp_choice");
    links
}

/// A control group removed at the end, when its processes are gone.
struct Group(PathBuf);

impl Group {
    fn new(name: &str) -> Group {
        let mounts = fs::read_to_string("/proc/self/mounts").expect("/proc");
        let root = mounts
            .lines()
            .map(|line| line.split(' ').collect::<Vec<_>>())
            .find(|fields| fields.get(2) == Some(&"cgroup2"))
            .map(|fields| PathBuf::from(fields[1]))
            .expect("a cgroup2 file system is mounted");
        let path = root.join(format!("shoal-test-{}-{}", process::id(), name.replace("::", "-")));
        fs::create_dir(&path).expect("a control group");
        Group(path)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
