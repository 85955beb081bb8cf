//! The backend and the proxies. Each proxy has one route, one ECDSA certificate, keeps its
//! connections to the backend, sets the same six forwarding headers, and writes no access log.

use super::loads::{IDLE_CONNECTIONS, ask};
use crate::control::directory;
use anyhow::Context as _;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use shoal_http::{Launch, Proxy};
use shoal_routes::{
    Backends, Entries, Entry, EntryPoint, KeyedChain, Pool, RouteTable, Router, Server,
    ServiceTasks, Settings,
};
use shoal_tests::{patiently, wait_for};
use std::{
    env, fs,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
};
use tempfile::TempDir;
use tokio::runtime::Runtime;

pub(super) const HOST: &str = "localhost";
const BACKEND: u16 = 9_000;
pub(super) const BODY: [u8; 1_024] = [b'x'; 1_024];
/// Connections that each peer allows.
const CONNECTIONS: usize = IDLE_CONNECTIONS + 1_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Kind {
    /// With so many routes.
    Shoal(usize),
    Nginx,
    Haproxy,
    Traefik,
}

/// Where one proxy listens.
#[derive(Clone, Copy)]
pub(super) struct Ports {
    pub(super) plain: u16,
    pub(super) secure: u16,
}

impl Ports {
    pub(super) fn new(number: u16) -> Ports {
        Ports { plain: 8_080 + number, secure: 8_443 + number }
    }
}

/// What all rounds share.
pub(super) struct Ground {
    _backend: Running,
    /// The first is for [`HOST`].
    certificates: Vec<(String, KeyedChain)>,
    directory: TempDir,
}

/// It is ended when it is dropped.
pub(super) enum Running {
    Peer(Child),
    Shoal(u32, Arc<Proxy>, Runtime),
}

impl Running {
    fn of(command: &mut Command) -> anyhow::Result<Running> {
        let libraries = directory()?.join(format!("usr/lib/{}-linux-gnu", env::consts::ARCH));
        let child = command.env("LD_LIBRARY_PATH", libraries).stdin(Stdio::null()).spawn();
        Ok(Running::Peer(child.with_context(|| format!("cannot start {command:?}"))?))
    }

    pub(super) fn pid(&self) -> u32 {
        match self {
            Running::Peer(child) => child.id(),
            Running::Shoal(pid, ..) => *pid,
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        match self {
            Running::Peer(child) => drop(child.kill().and_then(|()| child.wait())),
            Running::Shoal(_, proxy, runtime) => runtime.block_on(proxy.stop()),
        }
    }
}

impl Ground {
    pub(super) fn new(routes: usize) -> anyhow::Result<Ground> {
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
        let names = (1..routes).map(|number| format!("site{number}.test"));
        let certificates = [HOST.to_owned()].into_iter().chain(names).map(|name| {
            let made = rcgen::generate_simple_self_signed([name.clone()])?;
            let key = made.signing_key.serialize_pem().into();
            Ok((name, KeyedChain { chain: made.cert.pem(), key }))
        });
        let certificates: Vec<_> = certificates.collect::<anyhow::Result<_>>()?;
        let (directory, (_, pem)) = (TempDir::new()?, &certificates[0]);
        fs::write(directory.path().join("both.pem"), format!("{}{}", pem.chain, *pem.key))?;
        let body = str::from_utf8(&BODY)?;
        let server =
            format!("server {{ listen 127.0.0.1:{BACKEND} backlog=4096; return 200 {body}; }}");
        Ok(Ground {
            _backend: nginx(directory.path(), "backend", &server)?,
            certificates,
            directory,
        })
    }

    /// Returns when the proxy answers.
    pub(super) fn start(&self, kind: Kind, ports: Ports) -> anyhow::Result<Running> {
        let (here, Ports { plain, secure }) = (self.directory.path(), ports);
        let pem = here.join("both.pem").display().to_string();
        let running = match kind {
            Kind::Shoal(routes) => self.shoal(routes, ports)?,
            Kind::Nginx => {
                let settings = format!(
                    "upstream app {{ server 127.0.0.1:{BACKEND}; keepalive 200; keepalive_requests 1000000000; }}
                     server {{
                       listen {plain}; listen {secure} ssl http2; server_name {HOST};
                       ssl_protocols TLSv1.3; ssl_certificate {pem}; ssl_certificate_key {pem};
                       location / {{
                         proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection \"\";
                         proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr;
                         proxy_set_header X-Real-Ip $remote_addr; proxy_set_header X-Forwarded-Proto $scheme;
                         proxy_set_header X-Forwarded-Host $http_host; proxy_set_header X-Forwarded-Server node;
                         proxy_set_header X-Forwarded-Port $server_port;
                       }}
                     }}"
                );
                nginx(here, "nginx", &settings)?
            }
            Kind::Haproxy => {
                // With a frontend for each port, scheme and port are constants.
                let frontend = |scheme, port, options: &str| {
                    format!(
                        "frontend {scheme}\n bind :{port} {options}
                           option forwardfor\n http-request set-header X-Real-Ip %[src]
                           http-request set-header X-Forwarded-Proto {scheme}
                           http-request set-header X-Forwarded-Host %[req.hdr(host)]
                           http-request set-header X-Forwarded-Port {port}
                           http-request set-header X-Forwarded-Server node
                           use_backend app if {{ hdr_beg(host) -i {HOST} }}"
                    )
                };
                let settings = format!(
                    "global\n nbthread 1\n maxconn {CONNECTIONS}
                     defaults\n mode http\n timeout connect 30s\n timeout client 180s\n timeout server 180s
                     {}\n{}
                     backend app\n http-reuse always\n server one 127.0.0.1:{BACKEND}\n",
                    frontend("http", plain, ""),
                    frontend("https", secure, &format!("ssl crt {pem} alpn h2,http/1.1")),
                );
                fs::write(here.join("haproxy.cfg"), settings)?;
                let mut command = Command::new(directory()?.join("usr/sbin/haproxy"));
                Running::of(command.args(["-db", "-f"]).arg(here.join("haproxy.cfg")))?
            }
            Kind::Traefik => traefik(here, &pem, ports)?,
        };
        wait_for("the proxy's first answer", patiently(), || ask(ports))?;
        Ok(running)
    }

    fn shoal(&self, routes: usize, ports: Ports) -> anyhow::Result<Running> {
        let (mut table, mut entries, mut backends) =
            (RouteTable::default(), Entries::new(), Backends::new());
        for (name, pem) in &self.certificates[..routes] {
            table.routers.extend([("web", false), ("websecure", true)].map(
                |(entry_point, tls)| Router {
                    name: name.clone(),
                    rule: format!("Host(`{name}`)"),
                    entry_points: vec![entry_point.into()],
                    tls,
                    pool: Some(name.clone()),
                    ..Router::default()
                },
            ));
            let servers = vec![Server::Tasks { service: name.clone(), port: BACKEND }];
            table.pools.insert(name.clone(), Pool { servers, ..Pool::default() });
            let serving = [(name.clone(), IpAddr::from(Ipv4Addr::LOCALHOST))].into();
            backends.insert(name.clone(), ServiceTasks { serving, ..ServiceTasks::default() });
            let certificate =
                Entry::Certificate { names: vec![name.clone()], rank: 0, pem: pem.clone() };
            entries.insert(name.clone(), Arc::new(certificate));
        }
        let at = |name: &str, port| (name.to_owned(), EntryPoint { port, ..EntryPoint::default() });
        let entry_points = [at("web", ports.plain), at("websecure", ports.secure)].into();
        let settings = Settings { entry_points, ..Settings::default() };
        entries.insert("routes".into(), Arc::new(Entry::Routes(Box::new((settings, table)))));
        let here = self.directory.path();
        let proxy = Proxy::new(Launch {
            // Another build of this program may play the proxy.
            program: env::var_os("SHOAL_BENCH_PROXY")
                .map_or_else(env::current_exe, |p| Ok(p.into()))?,
            arguments: vec!["http-proxy".into()],
            netns: None,
            socket: here.join(format!("http{routes}.sock")),
            log: here.join(format!("http{routes}.log")),
            access_log: here.join("access.log"),
            spool: None,
            name_server: (Ipv4Addr::LOCALHOST, 53).into(),
            is_mesh: false,
            wants_spans: false,
            uses_bbr: true,
            traffic: None,
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let status = runtime.block_on(async {
            proxy.set_entries(entries).await;
            proxy.set_backends(backends).await;
            let mut status = proxy.status();
            tokio::select! {
                () = proxy.clone().run() => {}
                _ = status.wait_for(|status| !status.ports.is_empty() || status.error.is_some()) => {}
            }
            status.borrow().clone()
        });
        let pid = status.pid.with_context(|| status.error.unwrap_or_default())?;
        Ok(Running::Shoal(pid, proxy, runtime))
    }
}

fn nginx(here: &Path, name: &str, servers: &str) -> anyhow::Result<Running> {
    let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let paths = kinds.map(|kind| format!("{kind}_temp_path {name}-{kind};")).concat();
    let settings = format!(
        "daemon off; master_process off; pid {name}.pid; error_log stderr;
         events {{ worker_connections {CONNECTIONS}; }}
         http {{ access_log off; keepalive_requests 1000000000; keepalive_timeout 180s; {paths} {servers} }}"
    );
    let file = here.join(format!("{name}.conf"));
    fs::write(&file, settings)?;
    let mut command = Command::new(directory()?.join("usr/sbin/nginx"));
    Running::of(command.args(["-e", "stderr", "-p"]).arg(here).arg("-c").arg(file))
}

fn traefik(here: &Path, pem: &str, Ports { plain, secure }: Ports) -> anyhow::Result<Running> {
    let program: PathBuf = env::var_os("SHOAL_TRAEFIK").context("SHOAL_TRAEFIK is not set")?.into();
    let rule = format!("Host(`{HOST}`)");
    let settings = serde_json::json!({
        "http": {
            "routers": {
                "plain": { "rule": rule, "service": "app", "entryPoints": ["web"] },
                "secure": { "rule": rule, "service": "app", "entryPoints": ["websecure"], "tls": {} },
            },
            "services": {
                "app": { "loadBalancer": { "servers": [{ "url": format!("http://127.0.0.1:{BACKEND}") }] } },
            },
        },
        "tls": { "certificates": [{ "certFile": pem, "keyFile": pem }] },
    });
    let file = here.join("routes.yaml");
    fs::write(&file, settings.to_string())?;
    let mut command = Command::new(program);
    command.env("GOMAXPROCS", "1").stdout(Stdio::null()).args([
        format!("--entrypoints.web.address=:{plain}"),
        format!("--entrypoints.websecure.address=:{secure}"),
        format!("--providers.file.filename={}", file.display()),
        "--serverstransport.maxidleconnsperhost=200".into(),
        "--global.checknewversion=false".into(),
    ]);
    Running::of(&mut command)
}
