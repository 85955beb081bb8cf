//! The migration to data format 7 and back, with certificates that an earlier release has made.
use super::{MANAGERS, start, swarm, whole};
use anyhow::ensure;
use shoal_tests::{
    Cluster, Node, Outcome, WEB_IMAGE, earlier_program, is_release_0_3, patiently, skip, wait_for,
};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The earlier program, if it cannot read format 7.
fn without_format_7(what: &str) -> Option<PathBuf> {
    let earlier = earlier_program(what)?;
    if !is_release_0_3(&earlier) {
        skip(what, "needs a release without format 7: run `cargo xtask test --earlier 0.3.0`");
        return None;
    }
    Some(earlier)
}

fn shoal(node: &Node, line: &str) -> Outcome {
    node.shoal(&Vec::from_iter(line.split_whitespace())).unwrap()
}

#[track_caller]
fn refused(node: &Node, line: &str, cause: &str) {
    let message = shoal(node, line).message().unwrap();
    assert!(message.contains(cause), "{line}: {message}");
}

fn restart(cluster: &Cluster, index: usize, program: Option<&Path>) {
    cluster.node(index).stop_daemon().unwrap();
    start(cluster.node(index), program).unwrap();
    whole(cluster);
}

/// The certificate with which the first node serves a site.
fn certificate(cluster: &Cluster, site: &str) -> String {
    wait_for(&format!("the site {site}"), patiently(), || {
        let root = cluster.directory().join("root.pem");
        fs::write(&root, shoal(cluster.node(0), "http certificates --root").ok()?)?;
        let mut curl = cluster.client(0).command("curl");
        curl.args([
            "-q",
            "-sSf",
            "--noproxy",
            "*",
            "-m",
            "10",
            "-o",
            "/dev/null",
            "-w",
            "%{certs}",
        ]);
        curl.args(["--connect-to", &format!("::{}:", cluster.node(0).addr()), "--cacert"])
            .arg(root);
        let shown = Outcome::of(curl.arg(format!("https://{site}.internal/")))?.ok()?;
        ensure!(shown.contains("BEGIN CERTIFICATE"), "{shown}");
        Ok(shown)
    })
    .unwrap()
}

/// Creates a site, and returns its certificate.
fn add_site(cluster: &Cluster, name: &str) -> String {
    let line =
        format!("service create -d --name {name} -l shoal.http.host={name}.internal {WEB_IMAGE}");
    shoal(cluster.node(0), &line).ok().unwrap();
    certificate(cluster, name)
}

#[test]
fn certificates_in_format_7_outlast_an_upgrade_and_the_way_back() {
    let what = "an upgrade in data format 7";
    let Some(earlier) = earlier_program(what) else { return };
    if is_release_0_3(&earlier) {
        return skip(what, "0.3.0 cannot read that format");
    }
    let earlier = Some(earlier.as_path());
    let cluster = swarm([earlier; MANAGERS]);
    let run = |line: &str| shoal(cluster.node(0), line).ok().unwrap();
    let site = |name: &str| add_site(&cluster, name);
    run("swarm format 7");
    run("http enable --ca own");
    let old = site("old");
    (0..MANAGERS).for_each(|index| restart(&cluster, index, None));
    let new = site("new");
    (0..MANAGERS).for_each(|index| restart(&cluster, index, earlier));
    site("back");
    assert_eq!([old, new], ["old", "new"].map(|name| certificate(&cluster, name)));
    assert_eq!(run("swarm format"), "7");
}

#[test]
fn certificates_outlast_the_migration_and_the_way_back() {
    let Some(earlier) = without_format_7("the migration of the data format") else { return };
    let earlier = Some(earlier.as_path());
    let cluster = swarm([earlier; MANAGERS]);
    let (first, last) = (cluster.node(0), cluster.node(2));
    let run = |line: &str| shoal(first, line).ok().unwrap();
    let site = |name: &str| add_site(&cluster, name);
    run("http enable --ca own");
    let old = site("old");
    (0..2).for_each(|index| restart(&cluster, index, None));
    refused(first, "swarm format 7", " version");
    assert_eq!(run("swarm format"), "6");
    restart(&cluster, 2, None);
    run("swarm format 7");
    assert_eq!(run("swarm format"), "7");
    let new = site("new");

    last.stop_daemon().unwrap();
    let said = start(last, earlier).err().map(|error| format!("{error:#}")).unwrap_or_default();
    wait_for("the earlier version's refusal", patiently(), || {
        ensure!(format!("{said}{}", last.logs()).contains("run `shoal swarm format 6`"));
        Ok(())
    })
    .unwrap();
    // It may have ended by itself.
    last.stop_daemon().ok();
    start(last, None).unwrap();
    whole(&cluster);

    run("swarm format 6");
    (0..MANAGERS).for_each(|index| restart(&cluster, index, earlier));
    // With a further site the proxies have all their entries from the earlier leader.
    site("back");
    assert_eq!([old, new], ["old", "new"].map(|name| certificate(&cluster, name)));
    assert_eq!(run("secret ls -q"), "");
}

#[test]
fn an_earlier_node_is_a_worker_in_format_7_and_a_manager_only_after_the_return() {
    let Some(earlier) = without_format_7("earlier nodes in the newest data format") else { return };
    let cluster = Cluster::builder().nodes(2).without_daemons().start().unwrap();
    let (new, old) = (cluster.node(0), cluster.node(1));
    start(new, None).unwrap();
    start(old, Some(&earlier)).unwrap();
    let run = |line: &str| shoal(new, line).ok().unwrap();
    let join = |role: &str| {
        let token = run(&format!("swarm join-token -q {role}"));
        format!("swarm join --token {token} {}:2377", new.addr())
    };
    let becomes = |wanted: &str| {
        wait_for(wanted, patiently(), || {
            let all =
                shoal(new, "node ls --format {{.Hostname}},{{.Status}},{{.ManagerStatus}}").ok()?;
            ensure!(all.lines().any(|line| line == wanted), "{all}");
            Ok(())
        })
        .unwrap();
    };
    run(&format!("swarm init --advertise-addr {}", new.addr()));
    run("swarm format 7");
    refused(old, &join("manager"), "run `shoal swarm format 6`");
    shoal(old, &join("worker")).ok().unwrap();
    becomes("node2,Ready,");
    refused(new, "node promote node2", "run `shoal swarm format 6`");
    run("swarm format 6");
    run("node promote node2");
    becomes("node2,Ready,Reachable");
}
