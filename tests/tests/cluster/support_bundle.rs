//! `shoal support-bundle`. The harness starts each daemon with `--debug`.

use crate::fixture::{own_swarm, sh, sh_fails, sh_until};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use shoal_tests::{Cluster, Node, WEB_IMAGE, web_image};
use std::{fs, io::Write as _, path::PathBuf};

/// The start of every value that these tests choose.
const MARK: &str = "classified";

struct Bundle {
    directory: PathBuf,
    warnings: String,
    /// The whole archive, decompressed.
    text: String,
}

impl Bundle {
    fn of(node: &Node) -> Bundle {
        let command = format!(
            "shoal support-bundle -o bundle.tgz --data-root . --exec-root {} 2>&1",
            node.exec_root().display()
        );
        let warnings = sh(node, &command);
        assert_eq!(sh(node, "stat -c %a bundle.tgz"), "600");
        let text = sh(node, "rm -rf shoal-support; tar xzf bundle.tgz; gzip -dc bundle.tgz");
        Bundle { directory: node.data_root().join("shoal-support"), warnings, text }
    }

    #[track_caller]
    fn assert_has(&self, file: &str, words: &str) {
        let text = fs::read_to_string(self.directory.join(file)).unwrap_or_default();
        assert!(text.contains(words), "{file} lacks {words:?}: {text}\n{}", self.warnings);
    }

    #[track_caller]
    fn assert_warns(&self, words: &str) {
        assert!(self.warnings.contains(words), "{}", self.warnings);
        self.assert_has("warnings.txt", words);
    }

    #[track_caller]
    fn assert_describes(&self, node: &Node) {
        let address = format!("address {}/", node.addr());
        for (file, words) in [
            ("host.txt", "Linux version"),
            ("interfaces.txt", address.as_str()),
            ("interfaces.txt", "driver=veth"),
            ("interfaces.txt", "rx-gro"),
            ("routes.txt", "127.0.0.1/32"),
            ("daemon.log", " shoal"),
        ] {
            self.assert_has(&format!("nodes/{}/{file}", node.name()), words);
        }
    }

    #[track_caller]
    fn assert_lacks(&self, secret: &str) {
        let mut forms = vec![secret.to_owned(), hex(secret)];
        // Inside longer base64 text, a value can start at any of three offsets.
        for offset in 0..3 {
            let rest = &secret[offset..];
            forms.push(BASE64_STANDARD.encode(&rest[..rest.len() / 3 * 3]));
        }
        for form in forms {
            assert_eq!(self.text.lines().find(|line| line.contains(&form)), None, "{secret}");
        }
    }
}

fn hex(text: &str) -> String {
    Vec::from_iter(text.bytes().map(|byte| format!("{byte:02x}"))).concat()
}

/// Shoal logs no secrets, so only a planted line shows that the redaction works.
fn plant_log_line(node: &Node, text: &str) {
    let path = node.exec_root().join("net.log");
    let mut log = fs::File::options().create(true).append(true).open(path).unwrap();
    log.write_all(format!("now WARN shoal_net: quoted {text}\n").as_bytes()).unwrap();
}

#[test]
fn a_bundle_describes_all_nodes_and_has_no_planted_secret() {
    let cluster = own_swarm(2);
    let manager = cluster.node(0);
    let worker = cluster.node(1);
    cluster.load_image(&web_image().unwrap()).unwrap();
    let proxy = "http://user:classified-proxy@127.0.0.1:1";
    let webhook = "http://127.0.0.1:1/classified-hook";
    worker.restart_daemon_with(&["--http-proxy", proxy, "--https-proxy", proxy]).unwrap();
    let login = BASE64_STANDARD.encode("user:classified-registry");
    let script = format!(
        r#"printf classified-secret | shoal secret create one -
        printf classified-config | shoal config create two -
        mkdir client
        echo '{{"auths": {{"https://index.docker.io/v1/": {{"auth": "{login}"}}}}}}' >client/config.json
        shoal --config client service create -d --name app --with-registry-auth --no-resolve-image \
            --constraint node.role==worker --secret one --config two --env A=classified-variable \
            {WEB_IMAGE} sh -c 'echo classi""fied-output; sleep 3600'
        shoal alert add ops --webhook {webhook}
        shoal swarm update --autolock=true"#
    );
    sh(manager, &script);
    sh_until(manager, "shoal service logs app", "classified-output");
    sh(worker, &format!("shoal create --env A=classified-standalone {WEB_IMAGE}"));
    let viewer = sh(manager, "shoal token create reader --role viewer --stack '*'");
    let keys = [
        sh(manager, "shoal swarm join-token -q worker"),
        sh(manager, "shoal swarm join-token -q manager"),
        sh(manager, "shoal swarm unlock-key -q"),
        sh(worker, "cat swarm/net/wireguard.key"),
        viewer.clone(),
    ];
    let assert_clean = |bundle: &Bundle| {
        for secret in keys.iter().map(String::as_str).chain([MARK, "PRIVATE KEY"]) {
            bundle.assert_lacks(secret);
        }
    };

    plant_log_line(worker, &format!("{} {proxy} {webhook}", keys.join(" ")));
    plant_log_line(worker, "classified-variable classified-standalone");
    let of_worker = Bundle::of(worker);
    of_worker.assert_warns("only this host");
    of_worker.assert_describes(worker);
    assert_clean(&of_worker);

    for kind in ["secret", "config", "variable", "registry"] {
        let value = format!("{MARK}-{kind}");
        let line = format!("{value} {} {}", BASE64_STANDARD.encode(&value), hex(&value));
        plant_log_line(manager, &line);
        plant_log_line(worker, &line);
    }
    let bundle = Bundle::of(manager);
    assert!(!bundle.warnings.contains("WARNING"), "{}", bundle.warnings);
    assert_clean(&bundle);
    for node in cluster.nodes() {
        let name = node.name();
        bundle.assert_describes(node);
        bundle.assert_has("nodes.json", name);
        bundle.assert_has(&format!("nodes/{name}/net.log"), "quoted [redacted]");
        bundle.assert_has(&format!("nodes/{name}/daemon.log"), "DEBUG");
        bundle.assert_has(&format!("nodes/{name}/findings.json"), "Findings");
    }
    bundle.assert_has("nodes/node1/overlay.json", "Peers");
    sh_fails(manager, &format!("SHOAL_TOKEN={viewer} shoal support-bundle"), "admin");
}

#[test]
fn a_manager_without_a_quorum_collects_the_nodes_that_respond_and_names_the_rest() {
    let cluster = own_swarm(3);
    let manager = cluster.node(0);
    sh(manager, "shoal node promote node2");
    sh_until(manager, "shoal node ls", "Reachable");
    cluster.node(1).kill_daemon().unwrap();
    sh_until(manager, "shoal node ls 2>&1", "does not have a leader");

    let bundle = Bundle::of(manager);
    bundle.assert_describes(manager);
    bundle.assert_describes(cluster.node(2));
    bundle.assert_warns("node2 is missing");
    bundle.assert_has("nodes/node2/missing.txt", "does not respond");
}

#[test]
fn a_host_outside_a_cluster_describes_itself_with_and_without_its_daemon() {
    let cluster = Cluster::builder().nodes(1).start().unwrap();
    let node = cluster.node(0);
    cluster.load_image(&web_image().unwrap()).unwrap();
    sh(node, &format!("shoal create --env A=classified-variable {WEB_IMAGE}"));
    plant_log_line(node, "classified-variable");
    sh_fails(node, "shoal support-bundle -o absent/file", "cannot write absent/file");
    assert!(sh(node, "shoal support-bundle -o - | gzip -dc").contains("nodes/node1/node.json"));
    let check = |reason: &str| {
        let bundle = Bundle::of(node);
        bundle.assert_warns("only this host");
        bundle.assert_has("warnings.txt", reason);
        bundle.assert_describes(node);
        bundle.assert_has("nodes/node1/daemon.log", "the daemon serves");
        bundle.assert_has("nodes/node1/net.log", "quoted [redacted]");
        bundle.assert_lacks(MARK);
    };
    check("not an active manager");
    // Without a file to read, as with a pipe, the daemon's log comes from its memory.
    let record = node.exec_root().join("daemon-log-path");
    let hidden = record.with_extension("hidden");
    fs::rename(&record, &hidden).unwrap();
    check("not an active manager");
    fs::rename(&hidden, &record).unwrap();
    node.kill_daemon().unwrap();
    check("the daemon did not respond");
}
