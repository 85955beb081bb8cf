//! Images from a real registry, which listens on the loopback of a manager's node.

use crate::fixture::{Scene, Shared, cluster};
use anyhow::ensure;
use serde_json::{Value, json};
use shoal_images::testimage;
use shoal_registry::testregistry::{Options, TestRegistry, USER};
use shoal_tests::{Cluster, Node, Outcome, Segment, address, busybox, patiently, wait_for};
use std::{
    fs,
    io::Write as _,
    net::{IpAddr, TcpStream},
    path::Path,
    process::{Command, Stdio},
};

const GZIP: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

/// Starts a registry on this machine, with an image that sleeps.
fn filled_registry(image: &str, options: Options) -> TestRegistry {
    let registry = TestRegistry::start(options).unwrap();
    // Each image has its own layer, so that each is really pulled.
    let name = [("etc/image", image.as_bytes(), 0o644)];
    let layer = testimage::busybox_layer(busybox().unwrap(), &name).unwrap();
    let command = "trap 'exit 0' TERM; sleep 1000 & wait";
    let config = json!({ "Cmd": ["/bin/sh", "-c", command] });
    let (config, layer) = testimage::parts(config, &layer).unwrap();
    let push = registry.push(image, config, vec![(layer, GZIP)]);
    tokio::runtime::Runtime::new().unwrap().block_on(push).unwrap();
    registry
}

/// Starts a registry that only the first node can reach, with an image that sleeps.
pub(crate) fn registry(cluster: &Shared, image: &str, options: Options) -> TestRegistry {
    let mut registry = filled_registry(image, options);
    let node = cluster.node(0);
    let url = format!("http://{}/v2/", registry.name());
    registry.move_to(node.command("docker-registry"), || node.http_get(&url).is_ok()).unwrap();
    registry
}

fn login(node: &Node, registry: &str, password: &str) -> Result<String, String> {
    let mut login = node.docker_command();
    login.args(["login", "--username", USER.0, "--password-stdin", registry]);
    let piped = login.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut login = piped.spawn().unwrap();
    login.stdin.take().unwrap().write_all(password.as_bytes()).unwrap();
    let output = login.wait_with_output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Returns the error that `service ps` shows for a service's newest task.
fn last_error(scene: &Scene<'_>, service: &str) -> String {
    let ps = ["service", "ps", "--no-trunc", "--format", "{{.CurrentState}} {{.Error}}", service];
    let rejected = wait_for("the task to be rejected", patiently(), || {
        let tasks = scene.docker(&ps);
        ensure!(tasks.contains("Rejected"), "{tasks}");
        Ok(tasks)
    });
    rejected.unwrap()
}

#[test]
fn a_service_s_nodes_pull_its_image_with_its_credentials() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let options = Options { password: true, ..Options::default() };
    let mut registry = registry(&cluster, "team/app:1", options);
    let (node, name) = (cluster.node(0), registry.name());
    let image = format!("{name}/team/app:1");

    let wrong = login(node, &name, "other").unwrap_err();
    assert!(wrong.contains("unauthorized"), "{wrong}");
    let refused = node.docker(&["pull", &image]).unwrap();
    assert!(!refused.status.success() && refused.stderr.contains("docker login"), "{refused:?}");
    assert!(login(node, &name, USER.1).unwrap().contains("Login Succeeded"));

    // Without registry credentials for the nodes, the task shows why the image cannot be pulled.
    let here = format!("node.hostname=={}", node.name());
    let create = ["service", "create", "-d", "--constraint", &here, "--name"];
    scene.remove_at_end("img-denied");
    scene.docker(&[&create[..], &["img-denied", &image]].concat());
    let error = last_error(&scene, "img-denied");
    assert!(error.contains("No such image") && error.contains("--with-registry-auth"), "{error}");

    scene.remove_at_end("img-app");
    scene.docker(&[&create[..], &["img-app", "--with-registry-auth", &image]].concat());
    cluster.wait_for_tasks("img-app", 1, patiently()).unwrap();
    let inspected = scene.docker(&["service", "inspect", "img-app"]);
    let service: Value = serde_json::from_str(&inspected).unwrap();
    let pinned = &service[0]["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"];
    assert!(pinned.as_str().unwrap().starts_with(&format!("{image}@sha256:")), "{pinned}");

    // No output shows the password, and the node keeps it only in memory.
    let kept = fs::read_to_string(node.data_root().join("swarm/assignment.json")).unwrap();
    let auth =
        fs::read_to_string(node.data_root().parent().unwrap().join("docker-config/config.json"));
    let auth: Value = serde_json::from_str(&auth.unwrap()).unwrap();
    let packed = auth["auths"][&name]["auth"].as_str().unwrap().to_owned();
    for secret in [USER.1, &packed] {
        for (place, text) in [("inspect", &inspected), ("disk", &kept), ("log", &node.logs())] {
            assert!(!text.contains(&format!("\"{secret}\"")), "{secret:?} is in the {place}");
        }
    }

    // An unreachable registry does not affect images that are already on the node.
    registry.stop().unwrap();
    scene.docker(&["service", "scale", "-d", "img-app=3"]);
    cluster.wait_for_tasks("img-app", 3, patiently()).unwrap();

    // The login may expire, so a node without a task gets a copy.
    let inspect = ["image", "inspect", pinned.as_str().unwrap()];
    wait_for("a second copy of the image", patiently(), || {
        cluster.node(1).docker(&inspect)?.ok().or_else(|_| cluster.node(2).docker(&inspect)?.ok())
    })
    .unwrap();
}

#[test]
fn a_task_says_that_its_image_is_for_another_platform() {
    let cluster = cluster();
    let node = cluster.node(0);
    let layer = testimage::busybox_layer(busybox().unwrap(), &[]).unwrap();
    let archive = testimage::foreign_archive("img-foreign:1", "s390x", &[layer]).unwrap();
    let file = cluster.directory().join("foreign.tar");
    fs::write(&file, archive).unwrap();
    node.docker(&["load", "-i", file.to_str().unwrap()]).unwrap().ok().unwrap();
    let mut scene = Scene::on(&cluster);
    scene.remove_at_end("img-foreign");
    let here = format!("node.hostname=={}", node.name());
    let create = ["service", "create", "-d", "--restart-condition", "none", "--constraint", &here];
    scene.docker(&[&create[..], &["--name", "img-foreign", "img-foreign:1"]].concat());
    let error = last_error(&scene, "img-foreign");
    assert!(error.contains("is for linux/s390x, and this node is linux/"), "{error}");
    drop(scene);
    node.docker(&["rmi", "-f", "img-foreign:1"]).unwrap();
}

#[test]
fn docker_pulls_and_pushes_and_shows_how_far_it_is() {
    let cluster = cluster();
    let registry = registry(&cluster, "web:2", Options::default());
    let (node, image) = (cluster.node(0), format!("{}/web:2", registry.name()));
    let printed = node.docker(&["pull", &image]).unwrap().ok().unwrap();
    for line in
        ["2: Pulling from web", "Pull complete", "Digest: sha256:", "Downloaded newer image"]
    {
        assert!(printed.contains(line), "{line}: {printed}");
    }
    let again = node.shoal(&["pull", &image]).unwrap().ok().unwrap();
    assert!(again.contains("Image is up to date"), "{again}");
    let missing = node.docker(&["pull", &format!("{}/web:3", registry.name())]).unwrap();
    assert!(missing.stderr.contains("manifest unknown"), "{missing:?}");
    let history = node.docker(&["history", "--format", "{{.Size}}", &image]).unwrap().ok().unwrap();
    assert!(history.is_empty(), "its configuration has none: {history}");
    let copy = format!("{}/copy:1", registry.name());
    node.docker(&["tag", &image, &copy]).unwrap().ok().unwrap();
    let printed = node.docker(&["push", &copy]).unwrap().ok().unwrap();
    for line in ["The push refers to repository", "Mounted from web", "1: digest: sha256:"] {
        assert!(printed.contains(line), "{line}: {printed}");
    }
    node.docker(&["rmi", "-f", &image, &copy]).unwrap().ok().unwrap();
}

/// Creates a self-signed certificate for an address, as in Docker's documentation. Returns it and
/// its key.
fn certificate(directory: &Path, ip: IpAddr) -> (String, String) {
    let [certificate, key] = ["tls.crt", "tls.key"].map(|name| directory.join(name));
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"]);
    openssl.args(["-nodes", "-subj", "/CN=registry", "-addext"]);
    openssl.arg(format!("subjectAltName=IP:{ip}"));
    openssl.arg("-keyout").arg(&key).arg("-out").arg(&certificate);
    Outcome::of(&mut openssl).unwrap().ok().unwrap();
    (fs::read_to_string(certificate).unwrap(), fs::read_to_string(key).unwrap())
}

/// Registries on the node itself are never checked, so this one is on another host.
#[test]
fn a_registry_s_certificate_is_trusted_by_its_directory_or_by_a_flag() {
    let cluster = Cluster::builder().clients(1).without_daemons().start().unwrap();
    let (node, host) = (cluster.node(0), cluster.client(0));
    let ip = address(Segment::Clients, 0).0;
    let tls = certificate(cluster.directory(), ip);
    let options = Options { tls: Some(tls.clone()), ..Options::default() };
    let mut registry = filled_registry("web:3", options);
    registry.set_ip(ip);
    let name = registry.name();
    let listens = || host.in_network(|| TcpStream::connect(&name).is_ok()).unwrap();
    registry.move_to(host.command("docker-registry"), listens).unwrap();
    let direct = ip.to_string();
    node.start_daemon_with(&[("NO_PROXY", direct.as_ref())]).unwrap();
    let pull = ["pull", &format!("{name}/web:3")];

    let refused = node.docker(&pull).unwrap().message().unwrap();
    let file = format!("/etc/docker/certs.d/{name}/ca.crt");
    for words in ["certificate signed by unknown authority", &file, "--insecure-registry"] {
        assert!(refused.contains(words), "no {words:?} in: {refused}");
    }

    // The node gets an `/etc` of its own, which contains the file.
    let [etc, work] = ["etc", "etc.work"].map(|name| cluster.directory().join(name));
    let trusted = etc.join("docker/certs.d").join(&name);
    fs::create_dir_all(&trusted).unwrap();
    fs::create_dir(&work).unwrap();
    fs::write(trusted.join("ca.crt"), tls.0).unwrap();
    let layers = format!("lowerdir=/etc,upperdir={},workdir={}", etc.display(), work.display());
    node.run(&["mount", "-t", "overlay", "-o", &layers, "etc", "/etc"]).unwrap().ok().unwrap();
    node.docker(&pull).unwrap().ok().unwrap();

    node.run(&["rm", "-r", "/etc/docker/certs.d"]).unwrap().ok().unwrap();
    node.docker(&pull).unwrap().message().unwrap();
    node.restart_daemon_with(&["--no-proxy", &direct, "--insecure-registry", &name]).unwrap();
    node.docker(&pull).unwrap().ok().unwrap();
}
