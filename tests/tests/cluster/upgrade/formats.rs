//! The migration to data format 7 among managers of two versions, with certificates that the earlier release has made.
use super::{MANAGERS, make_leader, start, swarm, whole};
use anyhow::ensure;
use shoal_tests::{Cluster, Node, Outcome, WEB_IMAGE, earlier_program, patiently, wait_for};
use std::{fs, path::Path};

fn shoal(node: &Node, line: &str) -> Outcome {
    node.shoal(&Vec::from_iter(line.split_whitespace())).unwrap()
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
fn certificates_outlast_the_migration_to_format_7_and_the_way_back() {
    let Some(earlier) = earlier_program("the migration to data format 7") else { return };
    let earlier = Some(earlier.as_path());
    let cluster = swarm([earlier; MANAGERS]);
    let run = |line: &str| shoal(cluster.node(0), line).ok().unwrap();
    let site = |name: &str| add_site(&cluster, name);
    run("http enable --ca own");
    let old = site("old");
    assert_eq!(run("swarm format"), "6");
    restart(&cluster, 1, None);
    make_leader(&cluster, [earlier, None, earlier], 1);
    let new = site("new");
    assert_eq!(run("swarm format"), "7");
    restart(&cluster, 1, earlier);
    site("back");
    assert_eq!([old, new], ["old", "new"].map(|name| certificate(&cluster, name)));
    assert_eq!(run("swarm format"), "7");
}
