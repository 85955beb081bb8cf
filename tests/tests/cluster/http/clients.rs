//! Clients that stay connected, and one that asks much.

use super::{LABEL, NAME, Proxied, SERVER, curl, own_root, served, shoal};
use crate::{fixture::Scene, ui::Browser};
use anyhow::ensure;
use serde_json::json;
use shoal_tests::{Cluster, patiently, provided, wait_for};
use std::{
    io::{BufRead as _, BufReader},
    process::Stdio,
};

/// Serves one connection: a page, or a WebSocket that counts messages of two letters (8 bytes).
const CHAT: &str = r#"#!/bin/sh
while read -r name value && [ ${#name} -gt 1 ]; do
    case $name in [Ss]ec-[Ww]eb[Ss]ocket-[Kk]ey:) key=${value%?};; esac
done
if [ -z "$key" ]; then
    printf 'HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<body><script>
    chat = new WebSocket("wss://" + location.host); chat.onopen = () => chat.send("hi");
    chat.onmessage = message => document.body.innerText = "heard " + message.data</script>'
    exit
fi
proof=$(printf %s258EAFA5-E914-47DA-95CA-C5AB0DC85B11 $key | sha1sum | cut -c-40 | xxd -r -p | base64)
printf 'HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n'
printf 'Sec-WebSocket-Accept: %s\r\n\r\n' $proof
while [ $(dd bs=1 count=8 2>/dev/null | wc -c) = 8 ]; do printf '\201\001%d' $((count += 1)); done
"#;

/// Changes the settings, other routes and certificates, and the service's own route.
fn change_routes(cluster: &Cluster, scene: &mut Scene<'_>, service: &str) {
    scene.begin("newcomer", 1, &["--label=shoal.http.host=new.internal"], &[]);
    served(cluster, "new.internal", &own_root(cluster));
    shoal(
        cluster,
        &format!("service update -d --label-add shoal.http.host=moved.internal {service}"),
    );
    shoal(cluster, "http enable --entry-point more=8443 --access-log");
}

#[test]
fn a_download_lives_through_changes_of_the_routes() {
    let Proxied(cluster) = &Proxied::on();
    let mut scene = Scene::on(cluster);
    let task = scene.service("files", 1, &[LABEL], &SERVER).remove(0);
    let root = own_root(cluster);
    served(cluster, NAME, &root);
    let mut curl = curl(cluster, cluster.node((task.node + 1) % cluster.nodes().len()), &root);
    curl.args(["--no-buffer", &format!("https://{NAME}/cgi-bin/long")]);
    let mut curl = curl.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(curl.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().as_deref(), Some("first"));
    change_routes(cluster, &mut scene, "files");
    cluster.exec(&task, "touch /tmp/go").unwrap().ok().unwrap();
    assert_eq!(lines.next().as_deref(), Some("last"));
    assert!(curl.wait().unwrap().success());
}

#[test]
fn a_browsers_websocket_lives_through_changes_of_the_routes() {
    let Some(program) = provided("SHOAL_CHROMIUM", "a WebSocket of a browser") else { return };
    let Proxied(cluster) = &Proxied::on();
    let mut scene = Scene::on(cluster);
    let serve = "printf %s \"$0\" >/tmp/chat; chmod +x /tmp/chat; \
                 trap 'exit 0' TERM; nc -ll -p 80 -e /tmp/chat & wait";
    scene.service(
        "chat",
        1,
        &["--label=shoal.http.host=chat.localhost"],
        &["sh", "-c", serve, CHAT],
    );
    shoal(cluster, "http enable");
    let files = cluster.directory().join("chromium");
    let mut browser = Browser::open(&program, cluster.node(0), &files, "about:blank").unwrap();
    browser.call("Security.setIgnoreCertificateErrors", json!({ "ignore": true })).unwrap();
    browser.call("Page.navigate", json!({ "url": "https://chat.localhost/" })).unwrap();
    let shows = |browser: &mut Browser, wanted: &str| {
        let has_it = || {
            let text = browser.text()?;
            ensure!(text.contains(wanted), "the page has {text:?}");
            Ok(())
        };
        wait_for(wanted, patiently(), has_it).unwrap();
    };
    shows(&mut browser, "heard 1");
    change_routes(cluster, &mut scene, "chat");
    browser.call("Runtime.evaluate", json!({ "expression": "chat.send('hi')" })).unwrap();
    shows(&mut browser, "heard 2");
}

#[test]
fn h2load_gets_all_its_answers_on_few_connections() {
    let Proxied(cluster) = &Proxied::on();
    let mut scene = Scene::on(cluster);
    scene.service("many", 3, &[LABEL], &[]);
    served(cluster, NAME, &own_root(cluster));
    let (node, url) = (cluster.node(1).addr(), format!("https://{NAME}/"));
    let line = format!("timeout 60 h2load -n 300 -c 2 -m 4 --connect-to={node}:443 {url}");
    let said = cluster.client(0).run(&line.split(' ').collect::<Vec<_>>()).unwrap().ok().unwrap();
    assert!(said.contains("protocol: h2") && said.contains("status codes: 300 2xx"), "{said}");
}
