//! Tokens, the read-only socket and the audit log, with both clients. `shoal-roles` tests each rule;
//! here they meet real requests. The manager that is asked is not the leader.

mod read_only;
mod ways_out;

use crate::{
    fixture::{own_swarm, sh, sh_fails, sh_until},
    ui::Browser,
};
use anyhow::ensure;
use serde_json::{Value, json};
use shoal_tests::{Cluster, Node, patiently, provided, wait_for};
use std::{fs, process::Stdio};

const PAGE: &str = include_str!("../../../docs/operate/access.md");
/// Defines `docker`, and `api` for requests with the token in `SHOAL_TOKEN`. Both clients use TLS.
const CLIENT: &str = r#"
    export DOCKER_HOST=tcp://192.0.2.12:2376 DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH=$PWD/ca
    docker() { DOCKER_CUSTOM_HEADERS="Authorization=Bearer $SHOAL_TOKEN" timeout 200 "$(type -P "${SHOAL_DOCKER:-docker}")" "$@"; }
    api() { curl -sS --noproxy '*' -m 60 --cacert ca/ca.pem -H "Authorization: Bearer $SHOAL_TOKEN" \
        -H 'Content-Type: application/json' "${@:2}" "https://192.0.2.12:2376$1"; }"#;

/// A script of the bearer of the token in the file of this name.
fn by(token: &str, script: &str) -> String {
    format!("{CLIENT}\nexport SHOAL_TOKEN=$(cat {token}); {script}")
}

/// The second of two managers has a TLS port. The stack `blog` runs on the first one.
fn cluster(arguments: &[&str]) -> Cluster {
    let cluster = own_swarm(2);
    cluster.node(1).serve_tls(arguments).unwrap();
    let blog = r#"
        services:
          web:
            image: shoal-web:1
            stop_signal: SIGKILL
            command: [sh, -c, "echo blog-line; exec httpd -f -p 80 -h /www", argument-of-blog]
            environment: [PASSWORD=variable-of-blog]
            volumes: ["data:/data"]
            secrets: [key]
            configs: [key]
            ports: ["8090:80"]
            deploy: { placement: { constraints: [node.hostname==node1] }, update_config: { monitor: 1s } }
        volumes: { data: {} }
        secrets: { key: { file: key } }
        configs: { key: { file: key } }"#;
    fs::write(cluster.node(0).data_root().join("blog.yml"), blog).unwrap();
    sh(
        cluster.node(0),
        "shoal node promote node2; printf content-of-blog >key; shoal stack deploy -c blog.yml blog
         for name in web:1 busybox:1; do shoal tag shoal-web:1 $name; done",
    );
    sh_until(cluster.node(1), "shoal node ls", "Reachable");
    cluster
}

fn audit(node: &Node, filters: &str) -> Vec<Value> {
    let lines = sh(node, &format!("shoal audit --format json {filters}"));
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn a_deployer_deploys_its_stack_with_both_clients_and_finds_no_way_out() {
    let cluster = cluster(&[]);
    let (leader, node) = (cluster.node(0), cluster.node(1));
    // Until the first token exists, the handshake fails.
    sh_fails(node, &format!("{CLIENT}; api /_ping"), "curl: ");
    sh_until(node, "cat ../daemon.log", "peer sent no certificates");
    // Its tasks would take the whole grace period to stop.
    let votes = include_str!("roles/votes.yml")
        .replace("    command: sleep", "    stop_signal: SIGKILL\n    command: sleep");
    fs::write(node.data_root().join("votes.yml"), votes).unwrap();
    let (_, section) = PAGE.split_once("## Deploy from CI").unwrap();
    let commands =
        Vec::from_iter(section.split("```").filter_map(|block| block.strip_prefix("sh\n")));
    let [create, deploy, with_docker] = commands[..3].try_into().unwrap();
    let as_in_the_test =
        |script: &str| script.replace("shop", "votes").replace("node1", "192.0.2.12");
    sh(node, &format!("{} >ci", as_in_the_test(create).trim_end().replace("8080", "8080-8081")));
    sh(node, &format!("export SHOAL_TOKEN=$(cat ci); {}", as_in_the_test(deploy)));
    sh_until(leader, "curl -s --noproxy '*' -o /dev/null -w '%{http_code}' 192.0.2.11:8081", "200");
    sh(node, "sed -i 's/replicas: 2/replicas: 1/' votes.yml");
    sh(node, &by("ci", &as_in_the_test(with_docker)));
    assert_eq!(
        sh(node, &by("ci", "docker stack ls --format '{{.Name}} {{.Services}}'")),
        "votes 5"
    );
    sh_until(
        node,
        &by("ci", "docker service ls -f name=votes_ballot --format {{.Replicas}}"),
        "1/1",
    );

    let asks_too_much = "echo 'services: { a: { image: web:1, cap_add: [SYS_ADMIN] } }' |
        shoal stack deploy --dry-run -c - votes";
    sh_fails(node, &by("ci", asks_too_much), "service votes_a: not allowed for the deployer");

    a_route_gets_the_port_of_an_image_that_may_only_be_run(node);

    // Both clients reach a task on the other node.
    sh(
        node,
        &by(
            "ci",
            "printf content-of-votes | shoal secret create votes_key -
        shoal service create --name votes_far --constraint node.hostname==node1 --secret votes_key \
            --update-monitor 1s --stop-signal KILL web:1 sh -c 'echo votes-line; sleep 999'",
        ),
    );
    let read = "cat /run/secrets/votes_key";
    assert_eq!(
        sh(node, &by("ci", &format!("shoal service exec votes_far {read}"))),
        "content-of-votes"
    );
    let far = sh(leader, "shoal ps -q -f name=votes_far");
    assert_eq!(sh(node, &by("ci", &format!("docker exec {far} {read}"))), "content-of-votes");
    sh_until(node, &by("ci", "docker service logs votes_far"), "votes-line");
    sh(
        leader,
        "shoal tag web:1 votes_web:2; shoal save -o own.tar votes_web:2; shoal save -o foreign.tar web:1",
    );
    let archives = leader.data_root().display().to_string();
    sh(node, &by("ci", &format!("docker load -i {archives}/own.tar")));
    sh_fails(
        node,
        &by("ci", &format!("shoal load -i {archives}/foreign.tar")),
        "begin with votes_",
    );

    ways_out::are_closed(&cluster, &far);
    ways_out::nothing_of_the_blog_is_shown(node);
    wrong_tokens_open_nothing_and_fill_no_log(node);
    sh(node, &by("ci", "shoal stack rm votes"));
    a_removed_token_ends_its_streams(&cluster);
    the_log_has_it_all_without_a_secret(&cluster);
}

fn a_route_gets_the_port_of_an_image_that_may_only_be_run(node: &Node) {
    sh(
        node,
        "tar -c votes.yml | shoal import -c 'EXPOSE 3000' - acme/site:1; shoal tag acme/site:1 blog_site:1",
    );
    let deploy =
        "echo 'services: { a: { image: acme/site:1, labels: [shoal.http.host=votes.example] } }' |
        shoal stack deploy --dry-run -c - votes 2>&1";
    let shown = sh(node, &by("ci", deploy));
    assert!(shown.contains("shoal.http.port=3000"), "{shown}");
    let id = sh(node, "shoal images -q acme/site:1");
    for image in ["blog_site:1", &id] {
        let refusal = sh(node, &by("ci", &format!("api /shoal/image-ports/{image}")));
        assert!(refusal.contains("not allowed for the deployer"), "{refusal}");
    }
    sh(node, "shoal rmi acme/site:1 blog_site:1");
}

fn wrong_tokens_open_nothing_and_fill_no_log(node: &Node) {
    sh(
        node,
        "shoal token create brief --role admin --expires 1s >brief; sed 's/.$//' ci >cut
        sed 's/....$/0000/' ci >wrong",
    );
    sh_until(node, &by("brief", "api /swarm"), "the token brief expired at");
    sh_fails(node, &by("cut", "shoal service ls"), "the token is damaged");
    sh_fails(node, &by("wrong", "docker service ls"), "does not know the token");
    sh_fails(
        node,
        &format!("{CLIENT}; shoal service ls"),
        "needs a client certificate, or a token",
    );
    sh_fails(node, "SHOAL_TOKEN=$(cat ci) shoal -H tcp://192.0.2.12 ps", "use --tlsverify");
    let flood = sh(
        node,
        &by("wrong", "api '/services?[1-300]' -o /dev/null -w '%{http_code}\\n' | grep -c 401$"),
    );
    assert_eq!(flood, "300");
    assert!((1..=122).contains(&audit(node, "--user anonymous").len()));
    sh(node, &by("ci", "shoal service ls"));
    // A certificate is what it was, also beside a proxy's credentials.
    let admin = "--cert tls/cert.pem --key tls/key.pem";
    assert!(
        sh(node, &format!("{CLIENT}; SHOAL_TOKEN=other; api /swarm {admin}")).contains("SWMTKN")
    );
}

fn a_removed_token_ends_its_streams(cluster: &Cluster) {
    let node = cluster.node(1);
    sh(
        node,
        &by(
            "ci",
            "shoal service create --name votes_last --update-monitor 1s --stop-signal KILL \
             web:1 sh -c 'echo begun; sleep 999'",
        ),
    );
    let streams = [
        "service logs -f votes_last",
        "events --since 1h",
        "service exec votes_last sh -c 'echo begun; sleep 999'",
    ];
    let mut streams = Vec::from_iter(streams.iter().enumerate().map(|(number, command)| {
        let script = by("ci", &format!("exec \"$0\" {command} >stream{number}"));
        let mut bash = node.command("bash");
        bash.args(["-c", &format!("cd {}; {script}", node.data_root().display())]);
        let child = bash
            .arg(shoal_tests::shoal().unwrap())
            .stdin(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        sh_until(node, &format!("test -s stream{number} && echo open"), "open");
        child
    }));
    assert!(streams.iter_mut().all(|stream| stream.try_wait().unwrap().is_none()));
    sh(cluster.node(0), "shoal token rm ci");
    for stream in &mut streams {
        wait_for("the end of a stream", patiently(), || {
            stream.try_wait()?.ok_or_else(|| anyhow::anyhow!("it is open"))
        })
        .unwrap();
    }
    let events = sh(node, "cat stream1");
    assert!(events.contains("votes_ballot") && !events.contains("blog"), "{events}");
    sh_fails(node, &by("ci", "shoal service ls"), "the token ci was removed");
}

fn the_log_has_it_all_without_a_secret(cluster: &Cluster) {
    let all = audit(cluster.node(0), "");
    let has = |fields: Value| {
        let fits = |entry: &&Value| {
            fields.as_object().unwrap().iter().all(|(key, value)| entry[key] == *value)
        };
        assert!(all.iter().any(|entry| fits(&entry)), "no entry has {fields}");
    };
    has(
        json!({ "Node": "node1", "User": "uid:0", "Path": "/secrets/create", "Object": "blog_key" }),
    );
    has(json!({ "Node": "node1", "Method": "DELETE", "Path": "/shoal/tokens/ci", "Result": "ok" }));
    has(
        json!({ "Node": "node2", "User": "token:ci", "From": "192.0.2.12", "Method": "DELETE", "Object": "votes_ballot" }),
    );
    has(json!({ "User": "token:ci", "Details": { "Program": "cat" }, "Status": 201 }));
    has(
        json!({ "User": "token:ci", "Method": "DELETE", "Object": "blog_web", "Result": "refused" }),
    );
    has(json!({ "User": "cert:admin", "Path": "/swarm", "Result": "ok" }));
    let refused = audit(cluster.node(1), "--user ci --result refused --object blog_ --since 1h");
    assert!(
        !refused.is_empty() && refused.iter().all(|it| it["Status"] == 403 && it["Reason"] != "")
    );
    let token = sh(cluster.node(1), "tail -c 65 ci");
    for node in cluster.nodes() {
        let text = sh(node, "cat audit/*") + &node.logs();
        // The second is the base64 of the first.
        for secret in ["content-of-", "Y29udGVudC1vZi", "variable-of-", &token] {
            assert!(!text.contains(secret), "{} has logged {secret}", node.name());
        }
    }
}

#[test]
fn a_browser_logs_in_as_a_viewer_and_the_read_only_socket_hides_variables_and_contents() {
    let Some(program) = provided("SHOAL_CHROMIUM", "the web page's login") else { return };
    let cluster = cluster(&["--ui", "--read-only-host=unix:///run/read-only.sock"]);
    let node = cluster.node(1);
    sh(node, "shoal service create --name shop_web --update-monitor 1s --constraint node.hostname==node2 --stop-signal KILL \
            -e PASSWORD=variable-of-shop --label team=a web:1 sh -c 'echo shop-line; sleep 999' argument-of-shop
        shoal token create ada --role viewer --stack shop >ada");
    sh_fails(node, &by("ada", "shoal service scale shop_web=2"), "needs the role deployer");
    sh_fails(node, &by("ada", "shoal service exec shop_web true"), "needs the role deployer");

    let mut browser =
        Browser::open(&program, node, &cluster.directory().join("chromium"), "about:blank")
            .unwrap();
    browser.call("Security.setIgnoreCertificateErrors", json!({ "ignore": true })).unwrap();
    browser
        .call("Page.navigate", json!({ "url": "https://192.0.2.12:2376/ui/#services" }))
        .unwrap();
    let mut shows = |script: &str, words: &str| {
        browser.evaluate(script).unwrap();
        wait_for(words, patiently(), || {
            let text = browser.text()?;
            ensure!(text.contains(words), "{text}");
            Ok(text)
        })
        .unwrap()
    };
    let enter = |token: &str| {
        format!(
            "document.getElementById('token').value = ' {token}'; document.getElementById('login').requestSubmit()"
        )
    };
    shows("", "shoal token create");
    shows(&enter("guess"), "the token is damaged");
    shows(&enter(&sh(node, "cat ada")), "shop_web");
    for (view, words) in [
        ("service/shop_web", "shop-line"),
        ("nodes", "node1"),
        ("volumes", "Log out ada"),
        ("overview", "ealthy"),
    ] {
        let text = shows(&format!("location.hash = '{view}'"), words);
        assert!(!text.contains("blog") && !text.contains("Not up to date"), "{text}");
    }
    sh(node, "shoal token rm ada");
    shows("", "the token ada was removed");

    read_only::hides_and_refuses(node);
    read_only::serves_prometheus_and_traefik(&cluster, node);
}
