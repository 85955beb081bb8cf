//! Follows the pages in `docs/examples`, with local programs in place of their images. The modules
//! `sites`, `patroni` and `monitoring::one_job` continue from the other three examples.

use crate::{
    first_steps::{run, steps},
    fixture::{own_swarm, sh, sh_until},
};
use serde_json::{Value, json};
use shoal_tests::{
    Cluster, LbDrop, Node, WEB_IMAGE, patiently, program_directories, provided, wait_for,
};
use std::{fs, path::Path};

const TESTS: &str = env!("CARGO_MANIFEST_DIR");
const WEB_APP: &str = include_str!("../../../docs/examples/web-app/README.md");
/// Commands that a reader repeats until the cluster has caught up.
const REPEATABLE: [&str; 6] =
    ["service exec", "node inspect", "service ps", "certificates", "shoal status", "volume rm"];

/// A service that runs a script of the directory `examples`. It has this machine's programs, and the
/// unpacked `packages` at `/opt/0`, `/opt/1` and so on.
pub(crate) fn stand_in(script: &str, packages: &[&Path]) -> Value {
    let mut volumes = Vec::from_iter(program_directories().map(|path| format!("{path}:{path}:ro")));
    volumes.push(format!("{TESTS}/tests/cluster/examples:/stand-ins:ro"));
    for (index, path) in packages.iter().enumerate() {
        volumes.push(format!("{}:/opt/{index}:ro", path.display()));
    }
    json!({
        "image": WEB_IMAGE,
        "entrypoint": [format!("/stand-ins/{script}")],
        "volumes": volumes,
        "environment": { "PATH": "/stand-ins:/bin" },
        "deploy": { "update_config": { "monitor": "100ms" } },
    })
}

/// Copies an example to the directory `example` of a node's shell, with overrides for its services.
pub(crate) fn copy(node: &Node, name: &str, services: &Value) {
    sh(node, &format!("cp -r '{TESTS}/../docs/examples/{name}' example"));
    sh(node, "sed -i '/^ *build:/d' example/compose.yml");
    let overrides = json!({ "services": services }).to_string();
    fs::write(node.data_root().join("example/local.yml"), overrides).unwrap();
}

/// Splits a page at one of its headings.
pub(crate) fn split(page: &'static str, heading: &str) -> (&'static str, &'static str) {
    page.split_once(&format!("\n## {heading}\n")).unwrap_or_else(|| panic!("no section {heading}"))
}

/// Runs a page's commands on the copy, after `adapt` has changed them. `nodes` are the page's hosts.
pub(crate) fn follow(nodes: &[Node], page: &'static str, adapt: impl Fn(&str) -> String) {
    let mut join = String::new();
    for step in steps(page) {
        let local = "--resolve-image never -c compose.yml -c local.yml";
        let command = if step.command.starts_with("shoal join") {
            join.clone()
        } else if step.command == "shoal status" {
            // The pages show it while something is broken.
            "shoal status || true".to_owned()
        } else {
            format!(
                "mkdir -p example; cd example; {}",
                adapt(&step.command).replace("-c compose.yml", local)
            )
        };
        let attempt = || run(&nodes[step.node], &command, &step.output);
        let may_repeat = REPEATABLE.iter().any(|words| command.contains(words));
        let printed = if may_repeat { wait_for(&command, patiently(), attempt) } else { attempt() };
        let printed = printed.unwrap();
        assert_no_warning(&printed);
        if let Some(line) = printed.lines().find(|line| line.ends_with("# as a worker")) {
            line.clone_into(&mut join);
        }
    }
}

fn assert_no_warning(printed: &str) {
    // The address is a home server's private one.
    for words in ["no effect", "192.168.1.10"] {
        assert!(!printed.contains(words), "{printed}");
    }
}

/// Waits until the node's proxy serves these words, with a certificate of the cluster's CA.
pub(crate) fn wait_for_site(node: &Node, site: &str, words: &str) {
    let script = format!(
        "[ -s root.pem ] || shoal http certificates --root >root.pem
         curl -sS -m 10 --noproxy '*' --cacert root.pem --connect-to ::{}: 'https://{site}'",
        node.addr()
    );
    sh_until(node, &script, words);
}

/// Follows the web application's page up to its first backups, and returns the rest of the page.
fn deploy_web_application(cluster: &Cluster, postgres: &Path) -> &'static str {
    let node = cluster.node(0);
    let mut web = stand_in("gitea", &[postgres]);
    web["stop_signal"] = "SIGKILL".into();
    copy(node, "web-app", &json!({ "web": web, "db": stand_in("postgres-image", &[postgres]) }));
    let (deployment, rest) = split(WEB_APP, "Destroy the database and restore it");
    follow(cluster.nodes(), deployment, |command| {
        command.replace("sftp:backup@nas:/srv/git", "$HOME/repository")
    });
    wait_for_site(node, "git.internal", "dev@example.com");
    for volume in ["git_db", "git_files", "git_config"] {
        sh_until(node, &format!("shoal backup ls | grep '^{volume} .* ago .*B '"), volume);
    }
    rest
}

#[test]
fn the_web_application_serves_its_database_over_https_and_backs_it_up() {
    let Some(postgres) = provided("SHOAL_POSTGRES", "PostgreSQL") else { return };
    deploy_web_application(&own_swarm(1), &postgres);
}

#[test]
fn the_web_application_is_restored_copied_to_staging_and_removed() {
    let Some(postgres) = provided("SHOAL_POSTGRES", "PostgreSQL") else { return };
    let cluster = own_swarm(1);
    cluster.expect_drops(LbDrop::Denied);
    let node = cluster.node(0);
    let (restore, clean_up) = split(deploy_web_application(&cluster, &postgres), "Clean up");
    follow(cluster.nodes(), restore, str::to_owned);
    wait_for_site(node, "git.internal", "dev@example.com");

    let (staging, removal) =
        split(include_str!("../../../docs/deploy/staging.md"), "Remove the copy");
    follow(cluster.nodes(), staging, str::to_owned);
    wait_for_site(node, "staging.git.internal", "dev@example.com");
    assert!(!sh(node, "shoal backup ls").contains("staging"));
    sh(node, "shoal service exec staging_db psql -U gitea -c 'drop schema public cascade'");
    follow(cluster.nodes(), removal, str::to_owned);
    wait_for_site(node, "git.internal", "dev@example.com");

    follow(cluster.nodes(), clean_up, str::to_owned);
    let volumes = sh(node, "shoal volume ls -q");
    assert!(volumes.lines().all(|name| name.contains(".replaced-")), "{volumes}");
}

#[test]
fn grpc_calls_follow_the_policy_and_reach_the_canary() {
    let cluster = own_swarm(1);
    cluster.expect_drops(LbDrop::Denied);
    let node = cluster.node(0);
    let server = stand_in("whoami-grpc", &[]);
    let mut client = stand_in("grpcurl", &[]);
    client.as_object_mut().unwrap().remove("entrypoint");
    copy(node, "grpc", &json!({ "api": server, "api-next": server, "client": client }));
    let (release, rest) =
        split(include_str!("../../../docs/examples/grpc/README.md"), "Lose the canary");
    follow(cluster.nodes(), release, |command| command.replace("/Bench", "/Bench || true"));
    let calls = "env CALLS=100 grpcurl -proto whoami.proto api:80 whoami.Whoami/Whoami";
    let hosts = format!("shoal service exec rpc_client {calls} | cut -sd: -f2 | sort -u | xargs");
    sh_until(node, &hosts, "canary stable-1 stable-2 stable-3");
    follow(cluster.nodes(), rest, str::to_owned);
}

#[test]
fn the_readmes_stack_deploys_without_a_warning_and_only_web_reaches_api() {
    let readme = include_str!("../../../README.md");
    let stack = readme.split("```").find_map(|block| block.strip_prefix("yaml\n")).unwrap();
    let cluster = own_swarm(1);
    cluster.expect_drops(LbDrop::Denied);
    let node = cluster.node(0);
    fs::write(node.data_root().join("compose.yml"), stack).unwrap();
    sh(node, &format!("shoal tag {WEB_IMAGE} nginx"));
    for step in steps(readme) {
        if step.command.contains("http enable") || step.command.contains(" up ") {
            let command = step.command.replace("--wait", "-d --pull never");
            assert_no_warning(&run(node, &command, &[]).unwrap());
        }
    }
    wait_for_site(node, "shop.internal", "task=");
    sh_until(node, "shoal service exec shop_web wget -qO- http://api", "task=");
    let stranger = "shoal service exec shop_api sh -c 'wget -qO- http://api || echo rejected'";
    assert_eq!(sh(node, stranger), "rejected");
}
