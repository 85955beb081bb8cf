//! The counts of a container's own connections.
use super::{Container, table};
use crate::bench::{Bench, bench_by};
use shoal_lb::{CallCounter, probe_host};
use shoal_maps::MAX_CALL_DESTINATIONS;
use std::{collections::BTreeSet, net::TcpListener, process::Command};

/// Connects to each port of an address, from a process in the load balancer's cgroup.
fn connect(bench: &Bench, from: &Container, address: &str, ports: &str) {
    let script = format!(
        "echo $$ >{}/cgroup.procs; for port in {ports}; do true </dev/tcp/{address}/$port; done",
        bench.config.cgroup.display()
    );
    from.netns.run_in(|| Command::new("bash").args(["-c", &script]).output()).unwrap().unwrap();
}

#[test]
fn a_container_with_too_many_destinations_displaces_no_count_of_another() {
    bench_by(probe_host().hook(), "calls", |bench| {
        let mut lb = bench.open();
        let busy = Container::start(bench, &mut lb, "busy", 1, 11);
        let worker = Container::start(bench, &mut lb, "worker", 1, 12);
        let server = Container::start(bench, &mut lb, "server", 1, 13);
        lb.apply(&table(&[&busy, &worker, &server], &[&server])).unwrap();
        let listen = || TcpListener::bind((server.address, 80)).unwrap();
        let listener = server.netns.run_in(listen).unwrap();
        let mut counter = CallCounter::attach(lb.cgroup()).unwrap();
        let watched = BTreeSet::from([&busy, &worker].map(|one| one.netns.cookie().unwrap()));
        counter.read(&watched).unwrap();

        connect(bench, &busy, "10.0.1.13", "{100..300}");
        connect(bench, &worker, "10.0.1.2", "80 80");
        connect(bench, &server, "10.0.1.12", "80");

        let [through_vip] = counter.read(&watched).unwrap()[..] else { panic!("one destination") };
        assert_eq!(through_vip.destination, listener.local_addr().unwrap());
        assert_eq!(through_vip.counts.established, 2);
        assert_eq!(counter.read(&watched).unwrap(), []);
        let failed = counter.read(&watched).unwrap();
        assert_eq!(failed.len(), MAX_CALL_DESTINATIONS as usize);
        assert!(failed.iter().all(|one| one.counts.failed == 1), "{failed:?}");
    });
}
