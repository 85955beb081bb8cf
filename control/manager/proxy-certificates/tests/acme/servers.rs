//! Pebble and the name servers, as processes of a test.
use crate::cluster::Proxy;
use serde_json::json;
use shoal_routes::{Challenge, Resolver};
use shoal_test_support::until_some;
use std::{
    fs::{self, File},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};
use tempfile::TempDir;

/// The key of the external account `kid`, and BIND's key `updater`.
pub(crate) const KEY: &str = "+/+/c2hvYWwncyBrZXkgZm9yIHRlc3RzIGFsb25lIQ==";

/// A free port below those that the kernel hands out, so that it stays free until it is used.
pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let next = || std::process::id() % 120 * 100 + NEXT.fetch_add(1, Ordering::Relaxed);
    let mut ports = (0..1000).map(|_| ("127.0.0.1", 20_000 + (next() % 12_000) as u16));
    ports.find(|at| TcpListener::bind(at).is_ok() && UdpSocket::bind(at).is_ok()).unwrap().1
}

pub(crate) fn local(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// Writes a script. One that this process had opened for writing could be busy in the child of
/// another test.
pub(crate) fn script(path: &Path, text: &str) -> String {
    let write = r#"printf '#!/bin/sh -e\n%s\n' "$1" > "$0" && chmod +x "$0""#;
    output(Command::new("sh").args(["-c", write]).arg(path).arg(text));
    path.display().to_string()
}

pub(crate) fn output(command: &mut Command) -> String {
    let ended = command.output().unwrap();
    let [out, error] = [ended.stdout, ended.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(ended.status.success(), "{command:?}: {out}{error}");
    out
}

struct Process {
    child: Child,
    log: PathBuf,
    _directory: TempDir,
}

impl Process {
    async fn start(command: &mut Command, directory: TempDir, at: SocketAddr) -> Self {
        let log = directory.path().join("log");
        let file = File::create(&log).unwrap();
        command.current_dir(&directory).stdout(file.try_clone().unwrap()).stderr(file);
        let child = command.spawn().unwrap_or_else(|error| {
            panic!("cannot start {command:?}, which `cargo xtask test` provides: {error}")
        });
        let process = Self { child, log, _directory: directory };
        until_some("a server", || TcpStream::connect(at).ok()).await;
        process
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

/// A name server that leads every name to 127.0.0.1, and is changed by HTTP.
pub(crate) struct Names {
    pub(crate) port: u16,
    pub(crate) api: String,
    _process: Process,
}

impl Names {
    pub(crate) async fn start() -> Self {
        let (port, api) = (free_port(), free_port());
        let mut command = Command::new("pebble-challtestsrv");
        command.args(["-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="]);
        command.args([format!("-dns01=127.0.0.1:{port}"), format!("-management=127.0.0.1:{api}")]);
        let process = Process::start(&mut command, TempDir::new().unwrap(), local(port)).await;
        until_some("its API", || TcpStream::connect(("127.0.0.1", api)).ok()).await;
        Self { port, api: format!("http://127.0.0.1:{api}"), _process: process }
    }

    pub(crate) fn call(&self, path: &str, body: &serde_json::Value) {
        let mut curl = Command::new("curl");
        curl.args(["-qsSf", "--noproxy", "*", "--max-time", "10", "-d", &body.to_string()]);
        output(curl.arg(format!("{}/{path}", self.api)));
    }
}

/// BIND with the zones `shop.test` and `proofs.test`, which the key `updater` may change.
pub(crate) struct Bind {
    pub(crate) port: u16,
    _process: Process,
}

impl Bind {
    /// `records` are lines of the zone `shop.test`.
    pub(crate) async fn start(records: &str) -> Self {
        Self::start_at(local(free_port()), records).await
    }

    pub(crate) async fn start_at(address: SocketAddr, records: &str) -> Self {
        let (directory, ip, port) = (TempDir::new().unwrap(), address.ip(), address.port());
        // Pebble needs recursion for aliases. With a root zone of its own, BIND asks nobody.
        let mut settings = format!(
            "options {{ listen-on port {port} {{ {ip}; }}; listen-on-v6 {{ none; }};
                notify no; dnssec-validation no; pid-file none; session-keyfile none; }};
            controls {{ }};
            key updater {{ algorithm hmac-sha256; secret \"{KEY}\"; }};"
        );
        for (zone, records) in [("shop.test", records), ("proofs.test", ""), (".", "")] {
            let head = "$TTL 60\n@ SOA ns admin 1 60 60 60 60\n@ NS ns\nns A 127.0.0.1";
            let file = format!("zone-{zone}");
            fs::write(directory.path().join(&file), format!("{head}\n{records}\n")).unwrap();
            let verdict = if zone == "." { "deny" } else { "grant" };
            settings += &format!(
                "zone \"{zone}\" {{ type primary; file \"{file}\"; allow-transfer {{ any; }};
                    update-policy {{ {verdict} updater zonesub TXT; }}; }};"
            );
        }
        let file = directory.path().join("named.conf");
        fs::write(&file, settings).unwrap();
        let root = std::env::var("SHOAL_BIND").expect("`cargo xtask test` sets SHOAL_BIND");
        let mut command = Command::new(format!("{root}/usr/sbin/named"));
        let libraries = format!("{root}/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
        command.env("LD_LIBRARY_PATH", libraries).args(["-g", "-4", "-n", "1", "-c"]).arg(file);
        let process = Process::start(&mut command, directory, address).await;
        until_some("the zones", || process.log().contains("all zones loaded").then_some(())).await;
        Self { port, _process: process }
    }

    pub(crate) fn zone(&self, zone: &str) -> String {
        let port = self.port.to_string();
        output(Command::new("dig").args(["@127.0.0.1", "-p", &port, "AXFR", zone]))
    }

    pub(crate) fn challenge(&self) -> Challenge {
        Challenge::Rfc2136 {
            server: format!("127.0.0.1:{}", self.port),
            key: "updater".to_owned(),
            algorithm: "HMAC-SHA256.".to_owned(),
            secret: "tsig".to_owned(),
        }
    }
}

/// Pebble, and the proxy at which it checks names.
pub(crate) struct Pebble {
    pub(crate) proxy: Arc<Proxy>,
    resolver: Resolver,
    process: Process,
}

impl Pebble {
    pub(crate) async fn start(name_server: u16) -> Self {
        Self::start_at(free_port(), name_server, false).await
    }

    pub(crate) async fn start_at(port: u16, name_server: u16, is_external: bool) -> Self {
        let (proxy, plain, secure) = Proxy::start().await;
        let directory = TempDir::new().unwrap();
        // As most self-signed certificates, it says that it is a CA's.
        let request = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=ca \
                       -addext subjectAltName=IP:127.0.0.1 -out crt -keyout key";
        output(Command::new("openssl").args(request.split_whitespace()).current_dir(&directory));
        let settings = json!({"pebble": {
            "listenAddress": format!("127.0.0.1:{port}"),
            "certificate": "crt", "privateKey": "key", "httpPort": plain, "tlsPort": secure,
            "externalAccountBindingRequired": is_external,
            "externalAccountMACKeys": {"kid": url_safe(KEY)},
        }});
        fs::write(directory.path().join("json"), settings.to_string()).unwrap();
        let resolver = Resolver {
            directory: Some(format!("https://127.0.0.1:{port}/dir")),
            roots: Some(fs::read_to_string(directory.path().join("crt")).unwrap()),
            email: Some("admin@shop.test".to_owned()),
            name_servers: vec![format!("127.0.0.1:{name_server}")],
            ..Resolver::default()
        };
        let mut command = Command::new("pebble");
        command.env_clear().env("PATH", std::env::var("PATH").unwrap());
        command.args(["-config=json", &format!("-dnsserver=127.0.0.1:{name_server}")]);
        let steady = [("VA_NOSLEEP", "1"), ("AUTHZREUSE", "0"), ("WFE_NONCEREJECT", "0")];
        command.envs(steady.map(|(name, value)| (format!("PEBBLE_{name}"), value)));
        Self {
            proxy,
            resolver,
            process: Process::start(&mut command, directory, local(port)).await,
        }
    }

    pub(crate) fn resolver(&self, challenge: Challenge) -> Resolver {
        Resolver { challenge, ..self.resolver.clone() }
    }

    /// How many accounts, orders and certificates it has made.
    pub(crate) fn counts(&self) -> [usize; 3] {
        let log = self.process.log();
        ["accounts in memory", "Added order", "Issued certificate"].map(|s| log.matches(s).count())
    }
}

pub(crate) fn url_safe(base64: &str) -> String {
    base64.replace('+', "-").replace('/', "_").replace('=', "")
}
