//! Flags of `shoal daemon`, named as dockerd's where the meaning is the same, and of `shoal net`.
mod containers;
pub(crate) mod fixed;

use crate::{
    description, generic,
    sockets::{self, TcpAccess},
};
use anyhow::{Context, Error, Result};
use clap::{
    Args,
    builder::{BoolishValueParser, OsStringValueParser, TypedValueParser as _},
};
use containers::ContainerArguments;
use fixed::FixedArguments;
use ipnetwork::{Ipv4Network, Ipv6Network};
use shoal_api::{DaemonSettings, ServerTls, TlsFiles};
use shoal_lb::{FlowTimeout, parse_flows};
use shoal_net::{CipherChoice, DomainResolver, EngineChoice, NetArguments, Offload};
use shoal_network::{AddressPool, AddressSettings, DefaultOption};
use shoal_registry::{InsecureRegistry, Mirror, RegistryConfig};
use shoal_volumes::PluginDirectories;
use std::{
    env,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
};

/// Port of DNS (RFC 1035).
pub(crate) const DNS_PORT: u16 = 53;

/// Flags of the daemon.
#[derive(Args, Debug)]
pub(crate) struct DaemonArguments {
    /// Daemon configuration file, in the format of Docker's daemon.json. SIGHUP reads it again
    #[arg(long, value_name = "FILE", default_value = "/etc/shoal/daemon.json")]
    pub(crate) config_file: PathBuf,
    /// Validate daemon configuration and exit
    #[arg(long)]
    pub(crate) validate: bool,
    /// Stop all containers, remove interfaces, BPF programs, cgroups and run-time files, and exit. Containers, images and
    /// volumes stay on disk. The daemon must not run
    #[arg(long, conflicts_with = "validate")]
    pub(crate) teardown: bool,
    /// Daemon socket(s) to serve the API on: unix://PATH or tcp://ADDRESS[:PORT], which needs --tlsverify unless it is a
    /// loopback address. Without any, unix:///run/shoal/shoal.sock, and unix:///var/run/docker.sock unless a Docker daemon
    /// has it
    #[arg(short = 'H', long = "host")]
    pub(crate) hosts: Vec<String>,
    /// Socket(s) at which a manager serves the containers of all nodes, named NODE/NAME
    #[arg(long = "cluster-host", value_name = "HOST")]
    pub(crate) cluster_hosts: Vec<String>,
    /// Socket(s) that only list and inspect, without variables, commands, contents and logs: for Prometheus, Traefik
    /// and dashboards
    #[arg(long = "read-only-host", value_name = "HOST")]
    pub(crate) read_only_hosts: Vec<String>,
    /// Serve the web UI at /ui/ on the API sockets, with the same access control as the API
    #[arg(long)]
    pub(crate) ui: bool,
    /// Group for the unix socket(s), by name or number
    #[arg(short = 'G', long, default_value = sockets::DEFAULT_GROUP)]
    pub(crate) group: String,
    /// Which clients may connect over TCP.
    #[command(flatten)]
    pub(crate) tls: TlsArguments,
    /// Root directory of persistent state
    #[arg(long, default_value = "/var/lib/shoal")]
    pub(crate) data_root: PathBuf,
    /// Root directory for execution state files
    #[arg(long, default_value = "/run/shoal")]
    pub(crate) exec_root: PathBuf,
    /// Path to use for daemon PID file
    #[arg(short = 'p', long)]
    pub(crate) pidfile: Option<PathBuf>,
    /// Enable debug logging
    #[arg(short = 'D', long)]
    pub(crate) debug: bool,
    /// Set the logging level
    #[arg(short = 'l', long, value_name = "LEVEL", default_value = "info")]
    #[arg(value_parser = ["debug", "info", "warn", "error", "fatal"])]
    pub(crate) log_level: String,
    /// Log without colors, even to a terminal
    #[arg(long)]
    pub(crate) raw_logs: bool,
    /// Address to serve Prometheus metrics on
    #[arg(long, default_value = "127.0.0.1:9323")]
    pub(crate) metrics_addr: SocketAddr,
    /// OpenTelemetry collector (OTLP over HTTP) for traces of HTTP requests, such as
    /// http://127.0.0.1:4318. Defaults to OTEL_EXPORTER_OTLP_ENDPOINT and related variables
    #[arg(long, value_name = "URL", value_parser = crate::spans::endpoint)]
    pub(crate) otlp_endpoint: Option<reqwest::Url>,
    /// Set key=value labels to the daemon
    #[arg(long = "label", value_name = "KEY=VALUE")]
    pub(crate) labels: Vec<String>,
    /// Advertise a user-defined resource: KIND=NUMBER or KIND=NAME
    #[arg(long = "node-generic-resource", value_name = "KIND=VALUE")]
    pub(crate) node_generic_resources: Vec<String>,
    #[command(flatten)]
    pub(crate) image_gc: crate::image_gc::ImageGcArguments,
    #[command(flatten)]
    pub(crate) kept_logs: crate::kept_logs::KeptLogArguments,
    /// Script that makes your cloud route a floating IP address (its argument) to this host
    #[arg(long, value_name = "FILE")]
    pub(crate) address_command: Option<PathBuf>,
    /// UDP port for the guests that this node invites; open only while there are guests
    #[arg(long, value_name = "PORT", default_value_t = 4790, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) guest_port: u16,
    /// Directory with files of the Container Device Interface
    #[arg(long = "cdi-spec-dir", value_name = "DIRECTORY", default_values = ["/etc/cdi", "/var/run/cdi"])]
    pub(crate) cdi_spec_dirs: Vec<String>,
    /// Allow tasks to use privileged, pid=host, ipc=host, gpus, or matching devices: /dev/ttyUSB*,
    /// vendor.com/class=*
    #[arg(long, value_name = "PRIVILEGE", value_delimiter = ',', value_parser = shoal_model::parse_allowance)]
    pub(crate) allow_tasks: Vec<String>,
    /// DNS server for a domain and the names below it, such as corp.example=10.0.0.2
    #[arg(long = "dns-forward", value_name = "DOMAIN=ADDRESS")]
    pub(crate) dns_forwards: Vec<DomainResolver>,
    /// Address at which other machines can resolve services with published ports, such as web.app.shoal for the service
    /// web on the network app
    #[arg(long = "dns-listen", value_name = "ADDRESS[:PORT]", value_parser = dns_address)]
    pub(crate) dns_listen: Vec<SocketAddr>,
    /// Default address or interface for swarm advertised address
    #[arg(long, value_name = "ADDRESS|INTERFACE")]
    pub(crate) swarm_default_advertise_addr: Option<String>,
    /// Authorization plugin that must allow every request; several are asked in this order
    #[arg(long = "authorization-plugin", value_name = "NAME")]
    pub(crate) authorization_plugins: Vec<String>,
    /// Directory to look for plugins in, instead of Docker's: sockets, .spec and .json files
    #[arg(long = "plugin-dir", value_name = "DIR", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub(crate) plugin_dirs: Vec<PathBuf>,
    /// Addresses of this node's own networks.
    #[command(flatten)]
    pub(crate) networks: NetworkArguments,
    /// Defaults of containers.
    #[command(flatten)]
    pub(crate) containers: ContainerArguments,
    /// Keep containers alive while the daemon is down (always enabled)
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) live_restore: Option<bool>,
    /// Parent cgroup for all containers
    #[arg(long, default_value = "shoal")]
    pub(crate) cgroup_parent: String,
    /// Directory in a BPF file system for pinned programs and maps; one is mounted if there is none
    #[arg(long, default_value = "/sys/fs/bpf/shoal")]
    pub(crate) bpf_root: PathBuf,
    /// Maximum entries of the connection table for published ports; most connections take two
    #[arg(long, value_name = "N", default_value = "262144", value_parser = parse_flows)]
    pub(crate) lb_flows: u32,
    /// Idle timeout of tracked connections by state: established, syn_sent, syn_recv, fin_wait, close_wait, last_ack,
    /// time_wait, close, udp, udp_stream; the defaults are Linux's or longer
    #[arg(long = "lb-timeout", value_name = "STATE=SECONDS")]
    pub(crate) lb_timeouts: Vec<FlowTimeout>,
    /// WireGuard implementation for traffic between nodes: kernel, userspace (Shoal's own), or auto: userspace, or kernel
    /// where there is no TUN device
    #[arg(long, value_name = "ENGINE", default_value_t)]
    pub(crate) overlay_engine: EngineChoice,
    /// Cipher for traffic between nodes: auto (AES-256-GCM where both CPUs have instructions for it, else
    /// ChaCha20-Poly1305), or chacha20-poly1305
    #[arg(long, value_name = "CIPHER", default_value_t)]
    pub(crate) overlay_cipher: CipherChoice,
    /// Disable an offload that fails with this host's kernel or driver: udp-gso, udp-gro, tun-gso, tun-gro. Slower
    #[arg(long = "overlay-without-offload", value_name = "OFFLOAD")]
    pub(crate) overlay_without_offloads: Vec<Offload>,
    /// Disable busy polling for packets. Saves idle CPU time, but increases latency between nodes
    #[arg(long)]
    pub(crate) overlay_without_polling: bool,
    /// Disable the eBPF fast path, which encrypts small packets with Shoal's own ChaCha20-Poly1305
    /// code. The ring library then encrypts all packets, and latency increases
    #[arg(long)]
    pub(crate) overlay_without_lane: bool,
    /// Keep the host's congestion control for all TCP connections. By default, those of containers and of Shoal switch
    /// from CUBIC to BBR if their round trip is 5 ms or more
    #[arg(long)]
    pub(crate) without_bbr: bool,
    /// Save the secrets and configs of this node's tasks in the data root, unencrypted, so that these tasks start after a
    /// power cut while no manager is reachable
    #[arg(long)]
    pub(crate) secrets_on_disk: bool,
    /// Attach an XDP program to the uplink: it drops malformed and spoofed packets early, and sends traffic of services
    /// with label shoal.lb.transport=direct between nodes without the tunnel
    #[arg(long)]
    pub(crate) xdp: bool,
    /// Apply the host's firewall to published ports, as for any server on the host. Default: true
    /// on a new node; an upgrade keeps a node's default
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) host_firewall: Option<bool>,
    /// The settings of the configuration file, as flags.
    #[arg(skip)]
    pub(crate) flags_of_file: Vec<std::ffi::OsString>,
    /// The keys of Shoal's own configuration file.
    #[arg(skip)]
    pub(crate) keys_of_file: Vec<String>,
    /// What is ignored in Docker's daemon.json.
    #[arg(skip)]
    pub(crate) file_warning: Option<String>,
    /// Apply the host's firewall, such as a VPN kill switch, to containers' outgoing connections.
    /// Default: false
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) host_firewall_egress: Option<bool>,
    /// Let containers reach link-local addresses and the clouds' metadata services. Default: true
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    pub(crate) allow_link_local: Option<bool>,
    /// How images are pulled.
    #[command(flatten)]
    pub(crate) registries: RegistryArguments,
    /// For dockerd's command lines.
    #[command(flatten)]
    _fixed: FixedArguments,
}

impl DaemonArguments {
    /// Where to look for plugins. An empty `--plugin-dir` only turns Docker's directories off.
    pub(crate) fn plugin_directories(&self) -> PluginDirectories {
        if self.plugin_dirs.is_empty() {
            return PluginDirectories::default();
        }
        let named = self.plugin_dirs.iter().filter(|path| !path.as_os_str().is_empty());
        PluginDirectories::only(named.cloned().collect())
    }

    /// Where to look for CDI files. An empty `--cdi-spec-dir` only turns the defaults off.
    pub(crate) fn cdi_directories(&self) -> Vec<PathBuf> {
        self.cdi_spec_dirs.iter().filter(|path| !path.is_empty()).map(PathBuf::from).collect()
    }

    /// Level of the log.
    pub(crate) fn level(&self) -> &str {
        match self.log_level.as_str() {
            _ if self.debug => "debug",
            "fatal" => "error",
            level => level,
        }
    }

    /// Settings that can change while the daemon runs.
    pub(crate) fn settings(&self) -> Result<DaemonSettings> {
        let debug = self.level() == "debug";
        Ok(DaemonSettings { labels: description::labels(&self.labels)?, debug })
    }

    /// Checks the values that are otherwise checked when they are used.
    pub(crate) fn check(&self) -> Result<()> {
        self.settings()?;
        self.tls.access()?;
        self.containers.defaults()?;
        self.networks.addresses()?;
        self.networks.host_gateway()?;
        generic::parse(&self.node_generic_resources).context("could not parse GenericResource")?;
        Ok(())
    }
}

/// Reads the address of a name server.
fn dns_address(text: &str) -> Result<SocketAddr, String> {
    let address = match text.parse() {
        Ok(ip) => SocketAddr::new(ip, DNS_PORT),
        Err(_) => {
            text.parse().map_err(|_| "expected an address with an optional port".to_owned())?
        }
    };
    // Responses must come from the address that was queried.
    match address.ip().is_unspecified() {
        true => Err("expected one address of this host".to_owned()),
        false => Ok(address),
    }
}

/// Flags on the addresses of this node's own networks. The cluster's networks have their own pools.
#[derive(Args, Debug)]
pub(crate) struct NetworkArguments {
    /// Default address pools for node specific local networks
    #[arg(long = "default-address-pool", value_name = "base=SUBNET,size=PREFIX")]
    pools: Vec<AddressPool>,
    /// IPv4 address of this host on the default bridge network, with the prefix of its subnet
    #[arg(long, value_name = "ADDRESS/PREFIX")]
    bip: Option<Ipv4Network>,
    /// IPv6 address of this host on the default bridge network, with the prefix of its subnet
    #[arg(long, value_name = "ADDRESS/PREFIX")]
    bip6: Option<Ipv6Network>,
    /// IPv4 subnet for containers on the default bridge network
    #[arg(long, value_name = "SUBNET")]
    fixed_cidr: Option<Ipv4Network>,
    /// IPv6 subnet for containers on the default bridge network
    #[arg(long, value_name = "SUBNET")]
    fixed_cidr_v6: Option<Ipv6Network>,
    /// Addresses that the special "host-gateway" in --add-host stands for; by default the gateways of
    /// the default bridge network
    #[arg(long = "host-gateway-ip", value_name = "ADDRESS")]
    host_gateway: Vec<IpAddr>,
    /// Enable IPv6 networking for the default bridge network
    #[arg(long)]
    ipv6: bool,
    /// MTU of the default bridge network, bytes
    #[arg(long = "mtu", value_name = "BYTES")]
    #[arg(value_parser = clap::value_parser!(u32).range(68..=65_535))]
    bridge_mtu: Option<u32>,
    /// With none, there is no default bridge network, and containers on it have no network
    #[arg(short = 'b', long, value_name = "none", value_parser = no_bridge)]
    bridge: Option<String>,
    /// Allow containers on the default bridge network to reach each other. Default: true
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    icc: Option<bool>,
    /// Host IP for port publishing from the default bridge network
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<IpAddr>,
    /// Default driver option for new networks
    #[arg(long = "default-network-opt", value_name = "DRIVER=KEY=VALUE")]
    default_options: Vec<DefaultOption>,
}

fn no_bridge(name: &str) -> Result<String, &'static str> {
    match name {
        "" | "none" => Ok(name.to_owned()),
        _ => {
            Err("only none is supported: containers are attached to no Linux bridge of the host; \
                  a macvlan network with it as the parent puts them there")
        }
    }
}

impl NetworkArguments {
    /// The addresses of `--host-gateway-ip`, at most one of each family.
    pub(crate) fn host_gateway(&self) -> Result<Vec<IpAddr>> {
        for (family, v4) in [("IPv4", true), ("IPv6", false)] {
            if self.host_gateway.iter().filter(|address| address.is_ipv4() == v4).count() > 1 {
                // Docker's words.
                anyhow::bail!("only one {family} host gateway IP address can be specified");
            }
        }
        Ok(self.host_gateway.clone())
    }

    pub(crate) fn addresses(&self) -> Result<AddressSettings> {
        let addresses = AddressSettings {
            pools: self.pools.clone(),
            bridge: self.bip,
            bridge6: self.bip6,
            range: self.fixed_cidr,
            range6: self.fixed_cidr_v6,
            ipv6: self.ipv6,
            mtu: self.bridge_mtu,
            without_bridge: self.bridge.as_deref() == Some("none"),
            closed: self.icc == Some(false),
            publish_at: self.ip.filter(|address| !address.is_unspecified()),
            default_options: self.default_options.clone(),
        };
        addresses.check().map_err(Error::msg)?;
        Ok(addresses)
    }
}

/// Flags on TCP sockets of the API.
#[derive(Args, Debug)]
pub(crate) struct TlsArguments {
    /// Use TLS; implied by --tlsverify. With =false, TCP sockets are served without any protection
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    tls: Option<bool>,
    /// Use TLS and verify the remote. With =false, clients need no certificate
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = BoolishValueParser::new())]
    tlsverify: Option<bool>,
    /// Trust certs signed only by this CA [default: ~/.docker/ca.pem]
    #[arg(long, value_name = "FILE")]
    tlscacert: Option<PathBuf>,
    /// Path to TLS certificate file [default: ~/.docker/cert.pem]
    #[arg(long, value_name = "FILE")]
    tlscert: Option<PathBuf>,
    /// Path to TLS key file [default: ~/.docker/key.pem]
    #[arg(long, value_name = "FILE")]
    tlskey: Option<PathBuf>,
}

impl TlsArguments {
    /// Reads the certificates. As in dockerd, `--tlsverify` turns TLS on with either value, and
    /// `--tls` alone verifies clients.
    pub(crate) fn access(&self) -> Result<TcpAccess> {
        let verifies = match (self.tls, self.tlsverify) {
            (None, None) => return Ok(TcpAccess::Loopback),
            (Some(false), None) => return Ok(TcpAccess::Plain),
            (_, verifies) => verifies.unwrap_or(true),
        };
        let or_default = |path: &Option<PathBuf>, name: &str| {
            path.clone().unwrap_or_else(|| certificate_directory().join(name))
        };
        let files = TlsFiles {
            certificate: or_default(&self.tlscert, "cert.pem"),
            key: or_default(&self.tlskey, "key.pem"),
            client_ca: verifies.then(|| or_default(&self.tlscacert, "ca.pem")),
        };
        let tls = ServerTls::new(files).context("invalid TLS configuration")?;
        Ok(TcpAccess::Tls { tls: Arc::new(tls), verifies })
    }
}

/// Docker's directory for certificates.
fn certificate_directory() -> PathBuf {
    let named = ["DOCKER_CERT_PATH", "DOCKER_CONFIG"].into_iter().filter_map(env::var_os);
    let named = named.map(PathBuf::from).find(|path| !path.as_os_str().is_empty());
    // Services have no HOME.
    let home = || env::var_os("HOME").map_or_else(|| PathBuf::from("/root"), PathBuf::from);
    named.unwrap_or_else(|| home().join(".docker"))
}

/// Flags on registries.
#[derive(Args, Clone, Debug)]
pub(crate) struct RegistryArguments {
    /// Preferred registry mirror of Docker Hub
    #[arg(long = "registry-mirror", value_name = "URL")]
    mirrors: Vec<Mirror>,
    /// Allow plain HTTP and unverified certificates for a registry: HOST[:PORT] or a CIDR range.
    /// Always allowed for localhost and loopback addresses
    #[arg(long = "insecure-registry", value_name = "REGISTRY")]
    insecure: Vec<InsecureRegistry>,
    /// Set the max concurrent downloads for each pull
    #[arg(long, value_name = "N", default_value_t = 3)]
    max_concurrent_downloads: u16,
    /// Set the max concurrent uploads for each push
    #[arg(long, value_name = "N", default_value_t = 5)]
    max_concurrent_uploads: u16,
    /// Set the max download attempts for each layer
    #[arg(long, value_name = "N", default_value_t = 5)]
    max_download_attempts: u32,
    /// HTTP proxy URL to use for outgoing traffic
    #[arg(long, value_name = "URL", env = "HTTP_PROXY", hide_env_values = true)]
    http_proxy: Option<String>,
    /// HTTPS proxy URL to use for outgoing traffic
    #[arg(long, value_name = "URL", env = "HTTPS_PROXY", hide_env_values = true)]
    https_proxy: Option<String>,
    /// Comma-separated list of hosts or IP addresses for which the proxy is skipped
    #[arg(long, value_name = "HOSTS", env = "NO_PROXY")]
    no_proxy: Option<String>,
}

impl RegistryArguments {
    pub(crate) fn config(self) -> RegistryConfig {
        RegistryConfig {
            mirrors: self.mirrors,
            insecure: self.insecure,
            downloads: usize::from(self.max_concurrent_downloads),
            uploads: usize::from(self.max_concurrent_uploads),
            download_attempts: self.max_download_attempts,
            http_proxy: self.http_proxy,
            https_proxy: self.https_proxy,
            no_proxy: self.no_proxy,
            user_agent: format!("shoal/{}", crate::version::VERSION),
            ..RegistryConfig::default()
        }
    }
}

/// Flags of the `shoal net` process. The daemon sets them.
#[derive(Args, Debug)]
pub(crate) struct NetCommand {
    /// Control socket
    #[arg(long)]
    socket: PathBuf,
    /// Directory of the private key
    #[arg(long)]
    state: PathBuf,
    /// Directory of the last table
    #[arg(long)]
    runtime: PathBuf,
    /// Directory of the pinned BPF maps
    #[arg(long)]
    bpf_root: Option<PathBuf>,
    /// Overlay device
    #[arg(long)]
    device: String,
    /// UDP port
    #[arg(long)]
    port: u16,
    /// MTU of the overlay device, bytes
    #[arg(long)]
    mtu: u32,
    /// Resolver for other names; without any, the host's own are followed
    #[arg(long = "resolver")]
    resolvers: Vec<SocketAddr>,
    /// Resolver for the names of a domain
    #[arg(long = "domain-resolver")]
    domain_resolvers: Vec<DomainResolver>,
    /// Address at which clients outside the cluster can resolve names
    #[arg(long = "listen")]
    listen: Vec<SocketAddr>,
    /// WireGuard implementation
    #[arg(long)]
    engine: EngineChoice,
    /// Cipher for traffic between nodes
    #[arg(long, default_value_t)]
    cipher: CipherChoice,
    /// Do not use this offload
    #[arg(long = "without-offload")]
    without_offloads: Vec<Offload>,
    /// Do not poll for packets
    #[arg(long)]
    without_polling: bool,
    /// Do not encrypt short packets in eBPF
    #[arg(long)]
    without_lane: bool,
    /// Keep the host's congestion control
    #[arg(long)]
    without_bbr: bool,
    /// Take over from the process that listens on the socket, without interrupting traffic
    #[arg(long)]
    replace: bool,
}

impl From<NetCommand> for NetArguments {
    fn from(command: NetCommand) -> NetArguments {
        NetArguments {
            socket: command.socket,
            state: command.state,
            runtime: command.runtime,
            bpf_root: command.bpf_root,
            device: command.device,
            port: command.port,
            mtu: command.mtu,
            resolvers: command.resolvers,
            domain_resolvers: command.domain_resolvers,
            listen: command.listen,
            engine: command.engine,
            cipher: command.cipher,
            without_offloads: command.without_offloads,
            without_polling: command.without_polling,
            without_lane: command.without_lane,
            without_bbr: command.without_bbr,
            replace: command.replace,
        }
    }
}

#[cfg(test)]
mod tests;
