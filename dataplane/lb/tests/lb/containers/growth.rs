//! Maps that grow, shrink or move while containers have connections.
use super::{Container, table};
use crate::bench::{Bench, bench_by};
use aya::maps::{HashMap, Map, MapData, MapInfo, MapType};
use shoal_lb::{
    BackendEntry, EndpointEntry, FlowSettings, Lb, LbConfig, LbTable, VipEntry, id, probe_host,
};
use shoal_maps::{LAYOUT_VERSION, MAX_BACKENDS, MAX_VIPS, UdpForward, UdpForwardKey};
use shoal_test_support::{PATIENCE, eventually};
use socket2::{Domain, Socket, Type};
use std::{
    fs,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    os::fd::{AsFd as _, AsRawFd as _},
    path::PathBuf,
    sync::mpsc::{RecvTimeoutError, channel},
    thread,
    time::Duration,
};

const VIP: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 2);
const MIB: u64 = 1 << 20;

/// A client, and a server behind a VIP. Each connection takes two entries of `FLOWS`.
struct Scene {
    client: Container,
    listeners: [TcpListener; 4],
    table: LbTable,
    _server: Container,
}

struct Connection {
    client: TcpStream,
    server: TcpStream,
}

impl Scene {
    fn new(bench: &Bench, lb: &mut Lb) -> Scene {
        let client = Container::start(bench, lb, "client", 1, 11);
        let server = Container::start(bench, lb, "server", 1, 12);
        let table = table(&[&client, &server], &[&server]);
        lb.apply(&table).unwrap();
        let listen = |port| TcpListener::bind((server.address, port)).unwrap();
        let listeners = server.netns.run_in(|| [80, 81, 82, 83].map(listen)).unwrap();
        Scene { client, listeners, table, _server: server }
    }

    /// Call this in the client's namespace. Each number has other ports.
    fn connect(&self, number: usize) -> Connection {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let port = u16::try_from(2_000 + number / 4).unwrap();
        socket.set_reuse_address(true).unwrap();
        socket.bind(&SocketAddr::from((self.client.address, port)).into()).unwrap();
        socket.connect(&SocketAddr::from((VIP, 80 + (number % 4) as u16)).into()).unwrap();
        Connection { client: socket.into(), server: self.listeners[number % 4].accept().unwrap().0 }
    }

    /// Opens connections all the time while `change` runs, and checks them all afterwards.
    fn keeps_connections_during(&self, change: impl FnOnce()) {
        let first = self.client.netns.run_in(|| self.connect(0)).unwrap();
        let (running, stopped) = channel::<()>();
        let load = move || {
            let mut all = vec![first];
            let mut number = 0;
            while stopped.recv_timeout(Duration::from_millis(2)) == Err(RecvTimeoutError::Timeout) {
                number += 1;
                let connection = self.connect(number);
                connection.check();
                // A process may have only 1,024 descriptors.
                if number % 50 == 0 && all.len() < 100 {
                    all.push(connection);
                }
            }
            all.iter().for_each(Connection::check);
        };
        thread::scope(|scope| {
            scope.spawn(|| self.client.netns.run_in(load).unwrap());
            change();
            drop(running);
        });
    }
}

impl Connection {
    /// The server sends first, because a client's packet would restore a lost flow.
    fn check(&self) {
        for (mut from, mut to) in [(&self.server, &self.client), (&self.client, &self.server)] {
            to.set_read_timeout(Some(PATIENCE)).unwrap();
            from.write_all(b"x").unwrap();
            to.read_exact(&mut [0]).unwrap();
        }
    }

    /// Frees the sockets without a packet, so that the connection stays open for the node.
    #[expect(unsafe_code, reason = "no library offers this socket option")]
    fn abandon(self) {
        for socket in [self.client, self.server] {
            let on = std::ptr::from_ref(&1_i32).cast();
            // SAFETY: the call reads the four bytes of a constant.
            let result = unsafe {
                libc::setsockopt(socket.as_raw_fd(), libc::SOL_TCP, libc::TCP_REPAIR, on, 4)
            };
            assert_eq!(result, 0);
        }
    }
}

fn bench(name: &str, test: impl FnOnce(&Bench) + Send) {
    bench_by(probe_host().hook(), name, test);
}

fn open(bench: &Bench, size: u32) -> Lb {
    let flows = FlowSettings { size, ..FlowSettings::default() };
    Lb::open_with_hook(bench.hook, &LbConfig { flows, ..bench.config.clone() }).unwrap()
}

/// Returns whether there was anything to resize.
fn resize(lb: &mut Lb) -> bool {
    let Some(plan) = lb.plan_resize().unwrap() else { return false };
    lb.finish_resize(plan.load().unwrap()).unwrap();
    true
}

fn dir(bench: &Bench) -> PathBuf {
    bench.config.bpf_root.join(format!("v{LAYOUT_VERSION}"))
}

fn info(bench: &Bench, name: &str) -> MapInfo {
    MapInfo::from_pin(dir(bench).join(name)).unwrap()
}

/// The memory of all pinned maps. `None` before Linux 6.4, which reports what they could take.
fn pinned_bytes(bench: &Bench) -> Option<u64> {
    let bytes = |name: &str| {
        let fd = info(bench, name).fd().unwrap();
        let text =
            fs::read_to_string(format!("/proc/self/fdinfo/{}", fd.as_fd().as_raw_fd())).unwrap();
        let field = text.lines().find_map(|line| line.strip_prefix("memlock:")).unwrap();
        field.trim().parse::<u64>().unwrap()
    };
    let names = fs::read_dir(dir(bench))
        .unwrap()
        .map(|pin| pin.unwrap().file_name().into_string().unwrap());
    let maps = names.filter(|name| name.starts_with(char::is_uppercase));
    (bytes("BANS") < MIB).then(|| maps.map(|name| bytes(&name)).sum())
}

#[test]
fn a_node_that_starts_small_holds_200_000_connections_without_its_daemon() {
    bench("many", |bench| {
        let mut lb = open(bench, 524_288);
        let scene = Scene::new(bench, &mut lb);
        if let Some(bytes) = pinned_bytes(bench) {
            let cpus = aya::util::online_cpus().unwrap().len() as u64;
            // A third of this is `HALF_OPEN`, which is preallocated for SYN floods.
            assert!(bytes < 31 * MIB + cpus * MIB / 2, "{bytes}");
        }
        drop(lb);
        let fill = || {
            let first = Vec::from_iter((0..50).map(|number| scene.connect(number)));
            (50..200_000).for_each(|number| scene.connect(number).abandon());
            first.iter().for_each(Connection::check);
            first
        };
        let _first = scene.client.netns.run_in(fill).unwrap();
        assert_eq!(open(bench, 524_288).flows().unwrap().connections["established"], 200_000);
    });
}

#[test]
fn without_a_daemon_a_full_table_evicts_closed_connections_before_open_ones() {
    bench("full", |bench| {
        let scene = Scene::new(bench, &mut open(bench, 1_024));
        let overfill = || {
            let idle = Vec::from_iter((0..50).map(|number| scene.connect(number)));
            (50..3_000).for_each(|number| scene.connect(number).check());
            idle.iter().for_each(Connection::check);
            // A table full of open connections accepts new ones, too.
            (3_000..4_000).for_each(|number| scene.connect(number).abandon());
            scene.connect(4_000).check();
        };
        scene.client.netns.run_in(overfill).unwrap();
    });
}

#[test]
fn connections_survive_an_interrupted_move_from_a_preallocated_table_which_is_then_freed() {
    bench("move", |bench| {
        let scene = Scene::new(bench, &mut open(bench, (1 << 20) + 1));
        let old = info(bench, "FLOWS");
        assert_eq!(old.map_type().unwrap(), MapType::LruHash);
        scene.keeps_connections_during(|| {
            assert!(resize(&mut bench.open()));
            let mut lb = bench.open();
            assert_eq!([(); 4].map(|()| resize(&mut lb)), [true, true, true, false]);
        });
        assert_eq!(info(bench, "FLOWS").map_type().unwrap(), MapType::Hash);
        eventually("the old table is freed", || MapInfo::from_id(old.id()).is_err());
    });
}

#[test]
fn the_tables_grow_with_the_cluster_and_shrink_at_the_next_upgrade() {
    bench("cluster", |bench| {
        let mut lb = bench.open();
        let scene = Scene::new(bench, &mut lb);
        let small = info(bench, "VIPS").max_entries();
        let mut large = scene.table.clone();
        large.endpoints.extend((0..small).map(|number| EndpointEntry {
            address: Ipv4Addr::from_bits(0x0a02_0000 + number).into(),
            network: "n1".into(),
            task: Some(format!("t{number}")),
            local: None,
        }));
        large.vips.extend((0..small).map(|number| VipEntry {
            service: format!("s{number}"),
            network: "n1".into(),
            address: Ipv4Addr::from_bits(0x0a01_0000 + number).into(),
            backends: vec![BackendEntry {
                task: format!("t{number}"),
                address: Ipv4Addr::from_bits(0x0a02_0000 + number).into(),
            }],
        }));
        scene.keeps_connections_during(|| {
            lb.apply(&large).unwrap();
            assert_eq!(info(bench, "VIPS").max_entries(), MAX_VIPS);
            assert_eq!(info(bench, "BACKEND_STATS").max_entries(), MAX_BACKENDS);
            assert_eq!(lb.read().unwrap().vips.len(), large.vips.len());
            assert!(lb.counters().unwrap().backends[&id("server")].connections > 0);
            lb.apply(&scene.table).unwrap();
            drop(lb);
            assert_eq!(bench.upgrade().apply(&scene.table).unwrap(), 0);
            assert_eq!(info(bench, "VIPS").max_entries(), small);
        });
    });
}

#[test]
fn a_half_full_cache_grows_without_a_warning_and_keeps_its_entries() {
    bench("cache", |bench| {
        let mut lb = bench.open();
        assert!(!resize(&mut lb));
        let small = info(bench, "UDP_FORWARD").max_entries();
        let log = log_of_growth(bench, &mut lb, small / 2);
        assert!(!log.contains("evicted"), "{log}");
        assert!(!resize(&mut lb));
        assert!(info(bench, "UDP_FORWARD").max_entries() > small);
        assert_eq!(socket_cache(bench).keys().count(), small as usize / 2);
    });
}

#[test]
fn a_cache_that_overflows_before_it_grows_causes_a_warning() {
    bench("overflow", |bench| {
        let mut lb = bench.open();
        let small = info(bench, "UDP_FORWARD").max_entries();
        let log = log_of_growth(bench, &mut lb, 2 * small);
        assert!(log.contains("may have been evicted cache=\"UDP_FORWARD\""), "{log}");
    });
}

fn socket_cache(bench: &Bench) -> HashMap<MapData, UdpForwardKey, UdpForward> {
    let map = MapData::from_pin(dir(bench).join("UDP_FORWARD")).unwrap();
    Map::LruHashMap(map).try_into().unwrap()
}

/// Adds entries to a small cache, and lets it grow.
fn log_of_growth(bench: &Bench, lb: &mut Lb, entries: u32) -> String {
    let mut cache = socket_cache(bench);
    for socket in 0..u64::from(entries) {
        let key = UdpForwardKey { socket, ..UdpForwardKey::default() };
        cache.insert(&key, &UdpForward::default(), 0).unwrap();
    }
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(log.reopen().unwrap());
    assert!(tracing::subscriber::with_default(subscriber.finish(), || resize(lb)));
    fs::read_to_string(log.path()).unwrap()
}
