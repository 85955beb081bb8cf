//! Resolver libraries and tools of this machine, run in a container's network with the container's
//! `resolv.conf`.

mod libraries;
mod life;
mod proxies;

use crate::{
    fixture::{Scene, cluster},
    upstream::Serving,
};
use anyhow::{Context as _, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use shoal_tests::{Cluster, Outcome, RunningTask, patiently, provided, wait_for};
use std::{
    collections::BTreeSet,
    env, fs,
    net::{IpAddr, Ipv4Addr, UdpSocket},
    path::PathBuf,
    process::Command,
};

/// More addresses than fit into 512 bytes, so that clients without EDNS have to use TCP.
const TASKS: usize = 32;

/// Mounts `$0` and `$1` as the files that resolvers read, and runs the other arguments.
const SCRIPT: &str = "mount --bind \"$0\" \"$(readlink -f /etc/resolv.conf)\" && \
                      mount --bind \"$1\" /etc/nsswitch.conf && shift && exec \"$@\"";

/// Prints the addresses of a name, by c-ares.
const C_ARES: &str = "
import pycares, select, sys
channel = pycares.Channel()
def found(result, error):
    print(pycares.errno.strerror(error) if error else '\\n'.join(a.host for a in result))
channel.query(sys.argv[1], pycares.QUERY_TYPE_A, found)
while any(sockets := channel.getsock()):
    readable, writable, _ = select.select(*sockets, [], channel.timeout())
    for fd in readable: channel.process_fd(fd, pycares.ARES_SOCKET_BAD)
    for fd in writable: channel.process_fd(pycares.ARES_SOCKET_BAD, fd)
    if not readable and not writable:
        channel.process_fd(pycares.ARES_SOCKET_BAD, pycares.ARES_SOCKET_BAD)
";

/// Prints the addresses of a name, by the C library.
const GETADDRINFO: &str = r#"
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
int main(int count, char **words) {
    struct addrinfo hints = {.ai_family = AF_INET, .ai_socktype = SOCK_STREAM}, *found;
    int error = getaddrinfo(words[count - 1], NULL, &hints, &found);
    if (error) return puts(gai_strerror(error)), 1;
    for (; found; found = found->ai_next)
        puts(inet_ntoa(((struct sockaddr_in *)found->ai_addr)->sin_addr));
}
"#;

/// Prints the addresses of a name that Java finds by the C library, if its own resolver agrees.
const JAVA: &str = r#"
import java.net.InetAddress;
import java.util.*;
import javax.naming.directory.InitialDirContext;
class Find {
    public static void main(String[] words) throws Exception {
        var usual = new HashSet<String>();
        for (var address : InetAddress.getAllByName(words[0])) usual.add(address.getHostAddress());
        var records = new InitialDirContext().getAttributes("dns:/" + words[0], new String[] {"A"});
        var own = new HashSet<Object>(Collections.list(records.get("A").getAll()));
        if (own.equals(usual)) usual.forEach(System.out::println);
    }
}
"#;

/// Starts the systemd-resolved that is unpacked in `$0`, and prints its addresses of the name `$1`.
const RESOLVED: &str = r#"
servers=$(sed -n 's/^nameserver /DNS=/p' /etc/resolv.conf)
mount -t tmpfs tmpfs /run || exit
mkdir -p /run/systemd/resolved.conf.d
printf '%s\n' '[Resolve]' "$servers" LLMNR=no MulticastDNS=no ResolveUnicastSingleLabel=yes \
    >/run/systemd/resolved.conf.d/test.conf
echo systemd-resolve:x:65534:65534::/:/bin/false >/run/systemd/passwd
mount --bind /run/systemd/passwd /etc/passwd
program=$(find "$0" -type f -executable -name systemd-resolved)
LD_LIBRARY_PATH=$(echo "$0"/usr/lib/*/systemd) "$program" &
for try in $(seq 100); do dig @127.0.0.53 localhost >/dev/null && break; sleep 0.1; done
dig +short @127.0.0.53 "$1"
kill $! && wait
"#;

/// A container in whose network programs run.
struct Place<'a> {
    cluster: &'a Cluster,
    task: RunningTask,
}

impl Place<'_> {
    fn file(&self, name: &str, content: &str) -> PathBuf {
        let path = self.cluster.directory().join(format!("resolvers-{name}"));
        fs::write(&path, content).unwrap();
        path
    }

    fn run(&self, command: &[&str]) -> anyhow::Result<Outcome> {
        Outcome::of(&mut self.command(command)?)
    }

    fn command(&self, command: &[&str]) -> anyhow::Result<Command> {
        let conf = self.cluster.exec(&self.task, "cat /etc/resolv.conf")?.ok()?;
        let conf = self.file("conf", &format!("{conf}\n"));
        let order = self.file("order", "hosts: files dns\n");
        let mut run = self.task.command("unshare")?;
        run.args(["--mount", "--propagation", "private", "sh", "-c", SCRIPT]).args([conf, order]);
        // For programs in Go: use Go's resolver instead of the C library's, and no proxy.
        run.args(command).env("GODEBUG", "netdns=go").env("NO_PROXY", "*");
        Ok(run)
    }

    /// The addresses in a program's output.
    fn addresses(&self, command: &[&str]) -> anyhow::Result<BTreeSet<IpAddr>> {
        let output = self.run(command)?.stdout;
        Ok(output.split_whitespace().filter_map(|word| word.parse().ok()).collect())
    }
}

#[test]
fn resolver_libraries_find_all_tasks_of_a_large_service() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("lib-app", &[]);
    scene.begin("lib-web", TASKS, &["--network", "lib-app"], &[]);
    let place = Place { cluster: &cluster, task: scene.probe("lib-probe", "lib-app") };
    let network = cluster.network_id("lib-app").unwrap();
    let tasks = scene.tasks("lib-web", TASKS);
    let all: BTreeSet<IpAddr> =
        tasks.iter().map(|task| task.address_on(&network).unwrap().into()).collect();
    let vip = BTreeSet::from([IpAddr::from(cluster.vip("lib-web", "lib-app").unwrap())]);
    let script = place.file("ares.py", C_ARES);
    let source = place.file("musl.c", GETADDRINFO);
    let musl = cluster.directory().join("resolvers-musl");
    let compiled =
        Command::new("musl-gcc").arg("-static").arg("-o").args([&musl, &source]).output();
    assert!(compiled.unwrap().status.success(), "musl-gcc failed");
    let (script, musl) = (script.to_str().unwrap(), musl.to_str().unwrap());
    let mut javac = Command::new("java");
    javac.args(["-XX:TieredStopAtLevel=1", "-m", "jdk.compiler/com.sun.tools.javac.Main"]);
    Outcome::of(javac.arg(place.file("Find.java", JAVA))).unwrap().ok().unwrap();
    let classes = cluster.directory().to_str().unwrap();
    let resolved = provided("SHOAL_RESOLVED", "names by systemd-resolved");
    let resolved = resolved.as_ref().map(|path| ["sh", "-c", RESOLVED, path.to_str().unwrap()]);
    let libraries = [
        ("glibc", &["getent", "ahostsv4"][..], true),
        ("Java", &["java", "-XX:TieredStopAtLevel=1", "-cp", classes, "Find"], true),
        // Debian's Python has the package.
        ("c-ares", &["/usr/bin/python3", script], true),
        ("libunbound", &["unbound-host", "-r", "-t", "A"], true),
        ("dig", &["dig", "+short"], true),
        ("dig without EDNS", &["dig", "+short", "+noedns"], true),
        // Before version 1.2.4 it does not use TCP, and takes what it gets.
        ("musl", &[musl], false),
    ];
    let resolved = resolved.as_ref().map(|command| ("systemd-resolved", &command[..], true));
    for (library, command, edns) in libraries.into_iter().chain(resolved) {
        let find = |name: &str| place.addresses(&[command, &[name]].concat());
        wait_for(library, patiently(), || {
            let found = find("lib-web")?;
            ensure!(found == vip, "lib-web is {found:?}, not {vip:?}");
            let found = find("tasks.lib-web.lib-app")?;
            let enough =
                if edns { found == all } else { found.len() > 16 && found.is_subset(&all) };
            ensure!(enough, "{} of {TASKS}: {found:?}", found.len());
            ensure!(find("lib-nobody")?.is_empty());
            Ok(())
        })
        .unwrap();
    }
}

#[test]
fn programs_with_resolvers_of_their_own_find_names_ports_and_addresses() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("prog-app", &[]);
    let publish = ["--network", "prog-app", "--publish", "8191:80"];
    scene.begin(
        "prog-web",
        1,
        &[&publish[..], &["--label", "shoal.dns.ports=http=80"]].concat(),
        &[],
    );
    let place = Place { cluster: &cluster, task: scene.probe("prog-probe", "prog-app") };
    scene.tasks("prog-web", 1);
    let vip = cluster.vip("prog-web", "prog-app").unwrap().to_string();
    let line = |command: &[&str]| place.run(command)?.ok();
    wait_for("the names", patiently(), || {
        let python = "import socket, sys; print(socket.gethostbyaddr(sys.argv[1])[0])";
        let named = line(&["python3", "-c", python, &vip])?;
        ensure!(named == "prog-web.prog-app", "{named}");
        for service in ["_http._tcp.prog-web", "_80._tcp.prog-web.prog-app"] {
            let found = line(&["dig", "+short", "SRV", service])?;
            ensure!(found == "0 0 80 prog-web.prog-app.", "{found}");
        }
        let found = line(&["dig", "+short", "-x", &vip])?;
        ensure!(found == "prog-web.prog-app.", "{found}");
        // Docker's client is a program in Go. No Docker answers at port 80, but it finds the host.
        let docker = env::var("SHOAL_DOCKER").unwrap_or_else(|_| "docker".to_owned());
        let go = |host: &str| place.run(&[&docker, "-H", &format!("tcp://{host}:80"), "version"]);
        let (web, nobody) = (go("prog-web")?.stderr, go("prog-nobody")?.stderr);
        ensure!(!web.contains("lookup prog-web"), "{web}");
        ensure!(nobody.contains("lookup prog-nobody"), "{nobody}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn responses_tell_what_a_validating_or_caching_resolver_needs() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("flags-app", &[]);
    scene.begin("flags-web", 1, &["--network", "flags-app"], &[]);
    let place = Place { cluster: &cluster, task: scene.probe("flags-probe", "flags-app") };
    let dig = |arguments: &[&str]| place.run(&[&["dig", "+adflag"], arguments].concat())?.ok();
    wait_for("the responses", patiently(), || {
        let found = dig(&["flags-web"])?;
        ensure!(
            found.contains("flags: qr rd ra;") && found.contains("EDNS: version: 0"),
            "{found}"
        );
        let none = dig(&["flags-web", "AAAA"])?;
        ensure!(none.contains("status: NOERROR") && none.contains("IN\tSOA\t"), "{none}");
        let later = dig(&["+edns=1", "+noednsnegotiation", "flags-web"])?;
        ensure!(later.contains("status: BADVERS"), "{later}");
        // No resolver answers the nodes. So the root is not denied, and the reason is given.
        let root = dig(&[".", "NS"])?;
        ensure!(root.contains("status: SERVFAIL") && root.contains("EDE: "), "{root}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_validating_resolver_in_a_container_accepts_a_signed_name_from_outside() {
    const ZONE: &str = "signed.example.net";
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("signed-app", &[]);
    let place = Place { cluster: &cluster, task: scene.probe("signed-probe", "signed-app") };
    let (router, address) = (Ipv4Addr::new(192, 0, 2, 254), Ipv4Addr::new(203, 0, 113, 8));
    let socket = cluster.wire().in_network(|| UdpSocket::bind((router, 53)).unwrap()).unwrap();
    let (_serving, key) = Serving::signed(socket, ZONE, address);
    cluster.node(place.task.node).set_resolver(router.into()).unwrap();
    let key = BASE64_STANDARD.encode(key);
    let anchor = format!("trust-anchors {{ {ZONE}. static-key 257 3 15 \"{key}\"; }};");
    let (anchor, root) = (place.file("anchor", &anchor), format!("+root={ZONE}"));
    wait_for("a validated answer", patiently(), || {
        // The response without signatures is cached first, and is of no use to the next client.
        let plain = place.addresses(&["dig", "+short", ZONE])?;
        ensure!(plain == BTreeSet::from([address.into()]), "{plain:?}");
        let Outcome { stdout, stderr, .. } =
            place.run(&["delv", "-a", anchor.to_str().unwrap(), &root, ZONE])?;
        let is_valid = stdout.contains("fully validated") && stdout.contains(&address.to_string());
        ensure!(is_valid, "{stdout}{stderr}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn other_machines_find_published_services_by_a_nodes_name_server() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("zone-app", &[]);
    let (node, client) = (cluster.node(1), cluster.client(0));
    let server = node.addr().to_string();
    node.restart_daemon_with(&["--dns-listen", &server]).unwrap();
    let publish = ["--network", "zone-app", "--publish", "8192:80"];
    let tasks = scene.service("zone-web", 2, &publish, &[]);
    scene.begin("zone-inside", 1, &["--network", "zone-app"], &[]);
    let nodes: BTreeSet<IpAddr> = tasks.iter().map(|task| cluster.node(task.node).addr()).collect();
    let dig = |arguments: &[&str]| {
        let server = format!("@{server}");
        client.run(&[&["dig", "+short", &server], arguments].concat())?.ok()
    };
    let result = wait_for("the names", patiently(), || {
        let found = dig(&["zone-web.zone-app.shoal"])?;
        let addresses: Option<BTreeSet<IpAddr>> = found.lines().map(|l| l.parse().ok()).collect();
        ensure!(addresses.as_ref() == Some(&nodes), "{found}, not {nodes:?}");
        let port = dig(&["SRV", "_80._tcp.zone-web.zone-app.shoal"])?;
        ensure!(port == "0 0 8192 zone-web.zone-app.shoal.", "{port}");
        ensure!(dig(&["zone-inside.zone-app.shoal"])?.is_empty());
        let first = found.lines().next().context("no address")?;
        ensure!(client.http_get(&format!("http://{first}:8192/"))?.status == 200);
        Ok(())
    });
    node.restart_daemon().unwrap();
    result.unwrap();
}
