//! A Docker Swarm whose services move to Shoal on the same host. The test has its own cluster.

use anyhow::{Context as _, ensure};
use shoal_tests::{
    Cluster, Load, Outcome, Page, WEB_IMAGE, busybox, patiently, provided, skip, wait_for,
    web_image,
};
use std::{
    fs,
    path::{Path, PathBuf},
    slice,
    time::Duration,
};

const PORT: u16 = 8144;
/// Requests at the same time. Those that are in progress when the port changes over may be lost.
const AT_ONCE: usize = 2;
/// Docker's mesh needs kernel modules that a test machine may lack.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(30);

/// A host with Shoal and Docker, each with a swarm of its own.
struct Both {
    cluster: Cluster,
    socket: PathBuf,
}

impl Both {
    fn start(programs: &Path) -> anyhow::Result<Both> {
        let cluster = Cluster::builder().clients(1).start()?;
        let node = cluster.node(0);
        let addr = node.addr();
        // The usual port is that of Docker's managers.
        let advertised = format!("{addr}:2378");
        let init = ["swarm", "init", "--listen-addr", "0.0.0.0:2378", "--advertise-addr"];
        node.docker(&[&init[..], &[advertised.as_str()]].concat())?.ok()?;
        let has_iptables = node.run(&["iptables", "--version"]).is_ok_and(|run| run.ok().is_ok());
        let without_network = ["--iptables=false", "--bridge=none"];
        let options = if has_iptables { &[][..] } else { &without_network[..] };
        let socket = node.start_dockerd_beside(programs, options)?;
        let both = Both { cluster, socket };
        both.docker(&["swarm", "init", "--advertise-addr", &addr.to_string()])?;
        Ok(both)
    }

    /// Runs the docker client at Docker's own daemon.
    fn docker(&self, args: &[&str]) -> anyhow::Result<String> {
        Outcome::of(self.cluster.node(0).docker_command_at(&self.socket).args(args))?.ok()
    }

    fn file(&self, name: &str, content: &[u8]) -> String {
        let file = self.cluster.directory().join(name);
        fs::write(&file, content).unwrap();
        file.display().to_string()
    }

    /// Creates two services in Docker, and writes a file to the volume of one of them.
    fn deploy(&self) -> anyhow::Result<()> {
        self.docker(&["load", "-i", &self.file("image", &web_image()?)])?;
        self.docker(&["secret", "create", "key", &self.file("key", b"secret")])?;
        self.docker(&["config", "create", "conf", &self.file("conf", b"config")])?;
        self.docker(&["node", "update", "--label-add", "disk=ssd", "node1"])?;
        let create = ["service", "create", "-d", "--no-resolve-image", "--name"];
        let publish = format!("{PORT}:80");
        let given =
            ["--secret", "key", "--config", "conf", "--constraint", "node.labels.disk==ssd"];
        let web = ["web", "--replicas", "2", "-p", &publish];
        let web = [&web[..], &given, &[WEB_IMAGE]].concat();
        self.docker(&[&create[..], &web].concat())?;
        let mount = "type=volume,source=data,target=/data";
        self.docker(&[&create[..], &["db", "--mount", mount, WEB_IMAGE]].concat())?;
        let container = wait_for("Docker to run the services", patiently(), || {
            ensure!(self.docker(&["ps", "-q", "-f", "name=web"])?.lines().count() == 2);
            let id = self.docker(&["ps", "-q", "-f", "name=db"])?;
            ensure!(!id.is_empty(), "{}", self.docker(&["service", "ps", "--no-trunc", "db"])?);
            Ok(id)
        })?;
        self.docker(&["exec", &container, "sh", "-c", "echo kept >/data/file"]).map(drop)
    }

    /// Docker's routing mesh holds the port by a socket, and leads it by NAT into a namespace where
    /// IPVS chooses a task. Without IPVS Docker does none of it. Then this function builds that
    /// path, to one task.
    fn imitate_mesh_without_ipvs(&self) -> anyhow::Result<()> {
        if Path::new("/proc/net/ip_vs").exists() {
            return Ok(());
        }
        let containers = self.docker(&["ps", "-q", "-f", "name=web"])?;
        let container = containers.lines().next().context("Docker runs no task")?;
        let format = "{{.NetworkSettings.Networks.ingress.IPAddress}}";
        let task = self.docker(&["inspect", "-f", format, container])?;
        let format = r#"{{(index .Containers "ingress-sbox").IPv4Address}}"#;
        let balancer = self.docker(&["network", "inspect", "-f", format, "docker_gwbridge"])?;
        let (balancer, _) = balancer.split_once('/').context("the address has no prefix length")?;
        let namespace = self.socket.with_extension("run").join("netns/ingress_sbox");
        let script = format!(
            r#"inside() {{ nsenter --net="$0" "$@"; }}
            port='-p tcp --dport {PORT}'
            "$1" httpd -p {PORT}
            iptables -t nat -I PREROUTING $port -m addrtype --dst-type LOCAL -j DNAT --to {balancer}
            iptables -I FORWARD $port -j ACCEPT
            iptables -I FORWARD -p tcp --sport {PORT} -j ACCEPT
            inside sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
            inside iptables -t nat -A PREROUTING $port -j DNAT --to {task}:80
            inside iptables -t nat -A POSTROUTING -d {task} -j MASQUERADE"#
        );
        let mut shell = self.cluster.node(0).command("sh");
        Outcome::of(shell.args(["-ec", &script]).arg(namespace).arg(busybox()?))?.ok().map(drop)
    }
}

#[test]
fn the_services_of_a_docker_swarm_run_here_after_a_move() {
    let what = "moving a Docker Swarm";
    let Some(programs) = provided("SHOAL_DOCKERD", what) else { return };
    let both = Both::start(&programs).unwrap();
    if let Err(error) = both.deploy() {
        return skip(what, &format!("Docker runs no services on this machine: {error:#}"));
    }
    let (cluster, node) = (&both.cluster, both.cluster.node(0));
    let url = format!("http://{}:{PORT}/", node.addr());
    let answers = || {
        let page = cluster.client(0).http_get(&url)?;
        ensure!(page.status == 200, "{}", page.status);
        Page::parse(&page.body)
    };
    let served = both
        .imitate_mesh_without_ipvs()
        .and_then(|()| wait_for("Docker to serve the port", DOCKER_TIMEOUT, answers));
    let load = match served {
        Ok(_) => {
            Some(Load::from_host(cluster.client(0), AT_ONCE, 100, slice::from_ref(&url)).unwrap())
        }
        Err(error) => {
            skip("a port that changes over from Docker", &format!("{error:#}"));
            None
        }
    };

    let from = format!("unix://{}", both.socket.display());
    let migrate = |more: &[&str]| {
        let args = ["migrate", "--from", &from];
        node.shoal(&[&args[..], more].concat()).unwrap().ok().unwrap()
    };
    let plan = migrate(&["--dry-run"]);
    assert!(plan.contains("would start service web here"), "{plan}");
    assert!(plan.contains("would create volume data on this node"), "{plan}");
    assert_eq!(node.docker(&["service", "ls", "-q"]).unwrap().ok().unwrap(), "");
    let moved = migrate(&[]);
    if let Some(load) = load {
        let requests = load.stop().unwrap();
        eprintln!("while the port changed over: {requests:?}");
        assert!(requests.lost <= AT_ONCE as u64, "{requests:?}\n{moved}");
    }

    let web = cluster.wait_for_tasks("web", 2, patiently()).unwrap();
    let given = cluster.exec(&web[0], "cat /run/secrets/key /conf").unwrap().ok().unwrap();
    assert_eq!(given, "secretconfig");
    let names: Vec<String> =
        web.iter().map(|task| cluster.exec(task, "hostname").unwrap().ok().unwrap()).collect();
    wait_for("an answer of a task here", patiently(), || {
        let task = answers()?.task;
        names.iter().find(|name| **name == task).map(drop).context(task)
    })
    .unwrap();
    let db = cluster.wait_for_tasks("db", 1, patiently()).unwrap();
    assert_eq!(cluster.exec(&db[0], "cat /data/file").unwrap().ok().unwrap(), "kept");
    assert_eq!(both.docker(&["ps", "-q"]).unwrap(), "", "Docker runs nothing any more");
    assert!(migrate(&[]).contains("There is nothing to move."));

    // Back to Docker, which leaves the labels of the move, and here once more.
    node.shoal(&["service", "rm", "db"]).unwrap().ok().unwrap();
    both.docker(&["service", "scale", "-d", "db=1"]).unwrap();
    wait_for("Docker to run the service again", patiently(), || {
        both.docker(&["ps", "-q"])?.lines().next().map(drop).context("it runs nothing")
    })
    .unwrap();
    migrate(&["db"]);
    assert_eq!(both.docker(&["ps", "-q"]).unwrap(), "", "only one copy writes");
    let db = cluster.wait_for_tasks("db", 1, patiently()).unwrap();
    assert_eq!(cluster.exec(&db[0], "cat /data/file").unwrap().ok().unwrap(), "kept");
}

#[test]
fn rules_in_docker_user_on_any_node_stop_a_move_until_it_is_told_to_go_on() {
    let cluster = Cluster::builder().nodes(3).start().unwrap();
    cluster.form_swarm(2).unwrap();
    // A swarm of Shoal stands for Docker's.
    let (manager, worker, docker) = (cluster.node(0), cluster.node(1), cluster.node(2));
    let init = ["swarm", "init", "--advertise-addr", &docker.addr().to_string()];
    docker.docker(&init).unwrap().ok().unwrap();
    let create = ["service", "create", "-d", "--name", "web", "--replicas", "0", WEB_IMAGE];
    docker.docker(&create).unwrap().ok().unwrap();
    let from = docker.docker_host();
    let migrate = |more: &[&str]| manager.shoal(&[&["migrate", "--from", &from], more].concat());
    let run = |script: &str| worker.run(&["sh", "-ec", script]).unwrap().ok();

    let mut programs = vec!["iptables-nft", "ip6tables-nft", "iptables-legacy", "ip6tables-legacy"];
    // A kernel may lack one kind of tables.
    programs.retain(|program| run(&format!("{program} -N DOCKER-USER")).is_ok());
    assert!(programs.len() >= 2, "{programs:?}");
    for program in &programs {
        run(&format!("{program} -A DOCKER-USER -j RETURN")).unwrap();
    }
    let plan = migrate(&["--dry-run"]).unwrap().ok().unwrap();
    assert!(plan.contains("DOCKER-USER cannot be read on node3"), "{plan}");

    let rule = |port| format!("-A DOCKER-USER -p tcp -m tcp --dport {port} -j DROP");
    for (port, program) in (8080..).zip(&programs) {
        run(&format!("{program} {}", rule(port))).unwrap();
    }
    let refusal = migrate(&[]).unwrap().message().unwrap();
    for (port, program) in (8080..).zip(&programs) {
        assert!(refusal.contains(&format!("node2: {program} {}\n", rule(port))), "{refusal}");
    }
    assert_eq!(refusal.matches("node2: ").count(), programs.len(), "{refusal}");
    let services = || manager.docker(&["service", "ls", "-q"]).unwrap().ok().unwrap();
    assert_eq!(services(), "");
    migrate(&["--ignore-docker-user"]).unwrap().ok().unwrap();
    assert_ne!(services(), "");
}
