//! What depends on the host: its name servers, port 53, and its proxy. Each test runs again in
//! namespaces of its own, where only the loopback interface exists.
use crate::{
    cluster::Cluster,
    servers::{Bind, KEY, Pebble, local, output, script},
};
use shoal_registry::RegistryConfig;
use shoal_routes::{Challenge, Resolver};
use shoal_test_support::{PATIENCE, until_some};
use std::{env, process::Command, sync::Arc};
use tokio::{io::AsyncReadExt, net::TcpListener, time::timeout};

const INSIDE: &str = "SHOAL_TEST_IS_INSIDE";
/// The name server and the HTTP proxy of the host in there.
const NAME_SERVER: &str = "127.0.0.2";
const PROXY: &str = "127.0.0.1:3128";

/// Whether this is the run in the namespaces. If it is not, makes that run.
fn is_inside() -> bool {
    if env::var_os(INSIDE).is_some() {
        return true;
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, format!("# A comment\nsearch lan\nnameserver\t{NAME_SERVER}\n")).unwrap();
    let enter = format!(
        "ip link set lo up; ip address add {NAME_SERVER}/8 dev lo
        mount --bind \"$0\" /etc/resolv.conf; exec \"$@\""
    );
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "sh", "-ec", &enter]).arg(file.path());
    command.arg(env::current_exe().unwrap());
    command.args(["--exact", std::thread::current().name().unwrap()]);
    command.env(INSIDE, "1").env("HTTPS_PROXY", format!("http://{PROXY}"));
    assert!(output(command.env_remove("NO_PROXY").env_remove("no_proxy")).contains(" 1 passed"));
    false
}

async fn hosts_name_server(records: &str) -> Bind {
    Bind::start_at((NAME_SERVER.parse::<std::net::IpAddr>().unwrap(), 53).into(), records).await
}

#[tokio::test]
async fn the_zones_own_servers_tell_whether_a_record_has_spread() {
    if !is_inside() {
        return;
    }
    // The host's name server never learns of the record, and the zone's after a second.
    let (_stale, _primary) = (hosts_name_server("").await, Bind::start_at(local(53), "").await);
    let directory = tempfile::tempdir().unwrap();
    let text = format!(
        r#"[ "$1" = present ] || exit 0
        (sleep 1; printf 'server 127.0.0.1\nupdate add %s 60 TXT "%s"\nsend\n' "$2" "$3" |
            nsupdate -y hmac-sha256:updater:{KEY}) &"#
    );
    let program = script(&directory.path().join("set"), &text);
    let pebble = Pebble::start(53).await;
    let mut resolver = pebble.resolver(Challenge::Command { program, secret: None });
    resolver.name_servers.clear();
    let cluster = Cluster::new(&pebble.proxy, resolver, &["a.b.shop.test"]);
    cluster.lead();
    cluster.has(&["a.b.shop.test"]).await;
}

#[tokio::test]
async fn a_public_ca_is_not_asked_for_a_name_without_an_address() {
    if !is_inside() {
        return;
    }
    let _names = hosts_name_server("").await;
    let directory = Some("https://nowhere.letsencrypt.org/directory".to_owned());
    let resolver = Resolver { directory, ..Resolver::default() };
    let cluster = Cluster::new(&Arc::default(), resolver, &["missing.org"]);
    cluster.lead();
    cluster.fails_with("missing.org has no address in the DNS, so the CA is not asked").await;
    until_some("the hint", || cluster.statuses().remove(0).points_elsewhere).await;
}

#[tokio::test]
async fn a_ca_is_reached_through_the_proxy_of_the_environment() {
    if !is_inside() {
        return;
    }
    is_asked_for_the_ca(PROXY).await;
}

#[tokio::test]
async fn the_daemons_proxy_goes_before_that_of_the_environment() {
    if !is_inside() {
        return;
    }
    let https_proxy = Some("http://127.0.0.1:3129".to_owned());
    shoal_proxy_certificates::use_proxies_of(&RegistryConfig { https_proxy, ..Default::default() });
    is_asked_for_the_ca("127.0.0.1:3129").await;
}

async fn is_asked_for_the_ca(proxy: &str) {
    let proxy = TcpListener::bind(proxy).await.unwrap();
    let directory = Some("https://ca.test/directory".to_owned());
    let resolver = Resolver { directory, ..Resolver::default() };
    Cluster::new(&Arc::default(), resolver, &["a.test"]).lead();
    let mut line = [0; 19];
    let read = async { proxy.accept().await?.0.read_exact(&mut line).await };
    timeout(PATIENCE, read).await.unwrap().unwrap();
    assert_eq!(&line, b"CONNECT ca.test:443");
}
