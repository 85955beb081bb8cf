//! Which daemon the client talks to, and how it connects.
use crate::{
    args::Connection,
    contexts::{self, CertificateFiles, Contexts},
    error::{CliError, CliResult},
    settings::{Settings, variable},
    text::at,
    tls,
};
use rustls::{ClientConfig, pki_types::ServerName};
use shoal_setup::SshHost;
use std::{fs, io, net::SocketAddr, path::PathBuf, sync::Arc};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
};
use tokio_rustls::TlsConnector;

/// The daemon's socket if no other is given.
pub(crate) const DEFAULT_HOST: &str = "unix:///run/shoal/shoal.sock";
/// Ports without and with TLS: those at which the daemon listens for `-H tcp://ADDRESS`.
pub(crate) const PORTS: [u16; 2] = [2375, 2376];

/// A connection to a daemon.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A daemon's address as the user gave it, and what it means.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    pub(crate) host: String,
    target: Target,
}

#[derive(Clone, Debug)]
enum Target {
    Unix(PathBuf),
    Tcp(String),
    Tls { address: String, name: ServerName<'static>, config: Arc<ClientConfig>, is_verified: bool },
    Ssh(SshHost),
}

impl Endpoint {
    /// The daemon that flags, environment or the current context name.
    pub(crate) fn new(flags: &Connection, settings: &Settings) -> CliResult<Endpoint> {
        let name = context_name(flags, settings);
        if name == contexts::DEFAULT {
            return Endpoint::parse(default_host(flags), || flag_certificates(flags, settings));
        }
        let store = Contexts::new(settings.dir());
        let context = store.get(&name)?;
        let endpoint = contexts::endpoint(&context)?;
        let skip_verify = endpoint["SkipTLSVerify"] == true;
        let certificates = || {
            let files = store.certificates(&name)?;
            Ok((skip_verify || !files.is_empty()).then_some((files, !skip_verify)))
        };
        // A context may have only a description.
        let host = Some(at(endpoint, "/Host")).filter(|host| !host.is_empty());
        Endpoint::parse(host.unwrap_or(DEFAULT_HOST).to_owned(), certificates)
    }

    /// Parses an address. `certificates` returns the files for TLS, and whether the daemon is
    /// verified; it is called only for addresses that TLS is for.
    pub(crate) fn parse(
        host: String,
        certificates: impl FnOnce() -> CliResult<Option<(CertificateFiles, bool)>>,
    ) -> CliResult<Endpoint> {
        let refused = |reason: &str| {
            CliError::usage(format!("unable to parse docker host {host:?}: {reason}"))
        };
        let target = match host.split_once("://").unwrap_or(("tcp", host.as_str())) {
            ("unix", path) if !path.is_empty() => Target::Unix(path.into()),
            ("ssh", address) => Target::Ssh(SshHost::parse(address).map_err(|e| refused(&e))?),
            ("tcp" | "http", address) => {
                let address = address.trim_end_matches('/');
                if address.is_empty() || address.contains('/') {
                    return Err(refused("specify unix:///path or tcp://host:port"));
                }
                let port = address.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
                let name = port.map_or(address, |(name, _)| name);
                let certificates = certificates()?;
                let address = match port {
                    Some(_) => address.to_owned(),
                    None => format!("{address}:{}", PORTS[usize::from(certificates.is_some())]),
                };
                match certificates {
                    None => Target::Tcp(address),
                    Some((files, verify)) => {
                        let name = name.trim_start_matches('[').trim_end_matches(']').to_owned();
                        let name = ServerName::try_from(name);
                        let config = tls::config(&files, verify).map_err(CliError::usage)?;
                        Target::Tls {
                            address,
                            name: name.map_err(|e| refused(&e.to_string()))?,
                            config: Arc::new(config),
                            is_verified: verify,
                        }
                    }
                }
            }
            _ => return Err(refused("specify unix:///path, tcp://host:port or ssh://host")),
        };
        Ok(Endpoint { host, target })
    }

    /// Whether only the daemon can read what is sent to it.
    pub(crate) fn is_private(&self) -> bool {
        match &self.target {
            Target::Unix(_) | Target::Ssh(_) | Target::Tls { is_verified: true, .. } => true,
            Target::Tcp(address) | Target::Tls { address, .. } => {
                address.starts_with("localhost:")
                    || address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback())
            }
        }
    }

    /// Opens a connection.
    pub(crate) async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        let stream: Box<dyn Stream> = match &self.target {
            Target::Unix(path) => Box::new(UnixStream::connect(path).await?),
            Target::Tcp(address) => Box::new(TcpStream::connect(address).await?),
            Target::Tls { address, name, config, .. } => {
                let stream = TcpStream::connect(address).await?;
                let connector = TlsConnector::from(Arc::clone(config));
                Box::new(connector.connect(name.clone(), stream).await?)
            }
            Target::Ssh(host) => Box::new(host.connect()?),
        };
        Ok(stream)
    }
}

/// The address without a context.
pub(crate) fn default_host(flags: &Connection) -> String {
    let host = flags.host.clone().or_else(host_variable);
    host.unwrap_or_else(|| DEFAULT_HOST.to_owned())
}

/// The address in the environment.
fn host_variable() -> Option<String> {
    variable("SHOAL_HOST").or_else(|| variable("DOCKER_HOST"))
}

/// The name of the context whose daemon is used, in Docker's order. It may not exist.
pub(crate) fn context_name(flags: &Connection, settings: &Settings) -> String {
    if let Some(name) = flags.context.as_ref().filter(|name| !name.is_empty()) {
        return name.clone();
    }
    if flags.host.is_some() || host_variable().is_some() {
        return contexts::DEFAULT.to_owned();
    }
    let current = variable("DOCKER_CONTEXT");
    let current = current.or_else(|| settings.text("currentContext").map(str::to_owned));
    current.unwrap_or_else(|| contexts::DEFAULT.to_owned())
}

/// The certificates that flags and environment name, and whether the daemon is verified. `None`
/// without TLS.
pub(crate) fn flag_certificates(
    flags: &Connection,
    settings: &Settings,
) -> CliResult<Option<(CertificateFiles, bool)>> {
    let verify = flags.tlsverify.unwrap_or_else(|| variable("DOCKER_TLS_VERIFY").is_some());
    let wanted = flags.tls || flags.tlsverify.is_some() || variable("DOCKER_TLS").is_some();
    if !verify && !wanted {
        return Ok(None);
    }
    let dir = variable("DOCKER_CERT_PATH").map(PathBuf::from);
    let dir = dir.unwrap_or_else(|| settings.dir().to_owned());
    let mut files = CertificateFiles::new();
    for (name, given) in tls::FILES.iter().zip([&flags.tlscacert, &flags.tlscert, &flags.tlskey]) {
        let path = given.clone().unwrap_or_else(|| dir.join(name));
        match fs::read(&path) {
            Ok(content) => {
                files.insert((*name).to_owned(), content);
            }
            // Only files that are named must exist.
            Err(e) if given.is_none() && e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(CliError::io(format!("open {}", path.display()), e)),
        }
    }
    Ok(Some((files, verify)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(host: &str, tls: bool) -> CliResult<Target> {
        let certificates = || Ok(tls.then(|| (CertificateFiles::new(), false)));
        Endpoint::parse(host.to_owned(), certificates).map(|endpoint| endpoint.target)
    }

    #[test]
    fn hosts_are_sockets_or_addresses() {
        assert!(matches!(target("unix:///x.sock", true), Ok(Target::Unix(p)) if p == *"/x.sock"));
        assert!(matches!(target("tcp://h", false), Ok(Target::Tcp(a)) if a == "h:2375"));
        assert!(matches!(target("h:1", false), Ok(Target::Tcp(a)) if a == "h:1"));
        assert!(matches!(target("ssh://h", false), Ok(Target::Ssh(_))));
        for bad in ["/x.sock", "ssh://", "unix://", "tcp://", "npipe:////x"] {
            assert!(target(bad, false).is_err(), "{bad}");
        }
    }

    #[test]
    fn with_certificates_an_address_has_another_port_and_a_name_to_verify() {
        for (host, expected, verified) in
            [("tcp://h", "h:2376", "h"), ("tcp://[::1]:5", "[::1]:5", "::1")]
        {
            let Ok(Target::Tls { address, name, .. }) = target(host, true) else {
                panic!("{host} has no TLS");
            };
            assert_eq!((address.as_str(), &*name.to_str()), (expected, verified));
        }
    }

    #[test]
    fn a_flag_comes_before_the_context_in_use() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("config.json"), r#"{ "currentContext": "lab" }"#).unwrap();
        let settings = Settings::read(Some(dir.path().to_owned()));
        let flags = |host: Option<&str>, context: Option<&str>| Connection {
            host: host.map(str::to_owned),
            context: context.map(str::to_owned),
            ..Connection::default()
        };
        assert_eq!(context_name(&flags(Some("unix:///x"), None), &settings), "default");
        assert_eq!(context_name(&flags(None, Some("other")), &settings), "other");
        let missing = Endpoint::new(&flags(None, Some("other")), &settings).unwrap_err();
        assert!(missing.to_string().contains("context not found"), "{missing}");
        let contexts = Contexts::new(settings.dir());
        let endpoint = serde_json::json!({ "Host": "tcp://h", "SkipTLSVerify": true });
        contexts.put(&contexts::description("other", "", endpoint)).unwrap();
        let found = Endpoint::new(&flags(None, Some("other")), &settings).unwrap();
        assert!(matches!(found.target, Target::Tls { .. }));
        let endpoint = serde_json::json!({ "Host": "" });
        contexts.put(&contexts::description("plain", "", endpoint)).unwrap();
        let found = Endpoint::new(&flags(None, Some("plain")), &settings).unwrap();
        assert_eq!(found.host, DEFAULT_HOST);
    }
}
