//! Debian's `docker-registry` on loopback, filled without Shoal's client, for tests. It is
//! killed when its guard is dropped.

use shoal_common::boxed;
use std::error::Error;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use reqwest::{Client, RequestBuilder, Response, header};
use serde_json::json;
use tempfile::TempDir;

use crate::manifest::digest_of;

/// User and password of a registry that requires them.
pub const USER: (&str, &str) = ("me", "word");
/// The password as htpasswd writes it (bcrypt).
const HASH: &str = "$2b$05$abcdefghijklmnopqrstuuQDoL5Sa/TtfS/XN4AY/jgq.HBbO1BTu";
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// Settings of a test registry.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Whether it requires [`USER`].
    pub password: bool,
    /// Certificate and key, PEM; without them it uses plain HTTP.
    pub tls: Option<(String, String)>,
}

/// A registry; killed when dropped.
#[derive(Debug)]
pub struct TestRegistry {
    directory: TempDir,
    options: Options,
    address: SocketAddr,
    process: Child,
}

impl TestRegistry {
    /// Starts an empty one on this host's loopback.
    ///
    /// # Errors
    /// When the program is missing or does not start.
    pub fn start(options: Options) -> io::Result<TestRegistry> {
        let directory = tempfile::tempdir()?;
        // The port is free once the listener is closed. Another process could take it only by
        // chance.
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let config = configure(directory.path(), &options, address)?;
        let process = launch(Command::new("docker-registry"), &config)?;
        let mut registry = TestRegistry { directory, options, address, process };
        registry.wait(|| TcpStream::connect(address).is_ok())?;
        Ok(registry)
    }

    /// Stops the registry and starts it again with the same content by another command, which may
    /// run it in another host's network. `ready` returns whether it listens there.
    ///
    /// # Errors
    /// When it does not start.
    pub fn move_to(&mut self, command: Command, ready: impl Fn() -> bool) -> io::Result<()> {
        self.stop()?;
        let config = configure(self.directory.path(), &self.options, self.address)?;
        self.process = launch(command, &config)?;
        self.wait(ready)
    }

    /// Changes the IP address at which the registry listens from the next [`TestRegistry::move_to`]
    /// on.
    pub fn set_ip(&mut self, ip: IpAddr) {
        self.address.set_ip(ip);
    }

    /// Stops the registry; its content stays.
    ///
    /// # Errors
    /// When it cannot be stopped.
    pub fn stop(&mut self) -> io::Result<()> {
        self.process.kill()?;
        self.process.wait().map(drop)
    }

    /// `IP:PORT`, as in image names; the IP address is 127.0.0.1 unless it was changed.
    pub fn name(&self) -> String {
        self.address.to_string()
    }

    /// Pushes an image: its configuration, and its layers with their media types.
    ///
    /// # Errors
    /// When the registry refuses it.
    #[boxed]
    pub async fn push(
        &self,
        image: &str,
        config: Vec<u8>,
        layers: Vec<(Vec<u8>, &str)>,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
        // The client uses the process's default provider. Installing a second one fails, and is not
        // needed.
        let _ = shoal_common::tls::provider().install_default();
        let client = Client::builder().no_proxy().danger_accept_invalid_certs(true).build()?;
        let (name, tag) = image.split_once(':').unwrap_or((image, "latest"));
        let scheme = if self.options.tls.is_some() { "https" } else { "http" };
        let repository = format!("{scheme}://{}/v2/{name}", self.address);
        let mut blobs = Vec::new();
        let config = (config, "application/vnd.oci.image.config.v1+json");
        for (data, kind) in [config].into_iter().chain(layers) {
            let digest = digest_of(&data);
            blobs.push(json!({ "mediaType": kind, "digest": digest, "size": data.len() }));
            let begun = send(client.post(format!("{repository}/blobs/uploads/"))).await?;
            let upload = begun.url().join(begun.headers()[header::LOCATION].to_str()?)?;
            send(client.put(upload).query(&[("digest", digest)]).body(data)).await?;
        }
        let manifest = json!({
            "schemaVersion": 2, "mediaType": MANIFEST, "config": blobs[0], "layers": blobs[1..]
        });
        let put = client.put(format!("{repository}/manifests/{tag}"));
        send(put.header(header::CONTENT_TYPE, MANIFEST).body(manifest.to_string())).await?;
        Ok(())
    }

    fn wait(&mut self, ready: impl Fn() -> bool) -> io::Result<()> {
        let start = Instant::now();
        while !ready() {
            if let Some(status) = self.process.try_wait()? {
                return Err(io::Error::other(format!("docker-registry has ended: {status}")));
            }
            if start.elapsed() > START_TIMEOUT {
                return Err(io::ErrorKind::TimedOut.into());
            }
            sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

impl Drop for TestRegistry {
    fn drop(&mut self) {
        // It has ended already, or ends now.
        let _ = self.stop();
    }
}

/// A registry that requires no password ignores it.
async fn send(request: RequestBuilder) -> reqwest::Result<Response> {
    request.basic_auth(USER.0, Some(USER.1)).send().await?.error_for_status()
}

fn configure(directory: &Path, options: &Options, address: SocketAddr) -> io::Result<PathBuf> {
    let at = |name: &str| directory.join(name);
    let mut config = format!(
        "version: 0.1\nlog: {{ level: error, accesslog: {{ disabled: true }} }}\n\
         storage: {{ filesystem: {{ rootdirectory: {} }} }}\n\
         http:\n  addr: {address}\n  secret: test\n",
        at("content").display()
    );
    if let Some((certificate, key)) = &options.tls {
        fs::write(at("tls.crt"), certificate)?;
        fs::write(at("tls.key"), key)?;
        let (certificate, key) = (at("tls.crt"), at("tls.key"));
        let (certificate, key) = (certificate.display(), key.display());
        config += &format!("  tls: {{ certificate: {certificate}, key: {key} }}\n");
    }
    if options.password {
        fs::write(at("htpasswd"), format!("{}:{HASH}\n", USER.0))?;
        config += &format!(
            "auth: {{ htpasswd: {{ realm: test, path: {} }} }}\n",
            at("htpasswd").display()
        );
    }
    fs::write(at("config.yml"), config)?;
    Ok(at("config.yml"))
}

fn launch(mut command: Command, config: &Path) -> io::Result<Child> {
    let command = command.arg("serve").arg(config).stdin(Stdio::null()).stdout(Stdio::null());
    command.stderr(Stdio::null()).spawn().map_err(|e| {
        let reason = format!("cannot start docker-registry ({e}): apt-get install docker-registry");
        io::Error::new(e.kind(), reason)
    })
}
