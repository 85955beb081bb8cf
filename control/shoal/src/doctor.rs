//! `shoal doctor`: the checks of `init` and `join` and a few more, made by this process. So they also
//! work on a host whose daemon does not start. This file looks at the host, and `report` judges.
mod clock;
mod report;
mod runc;
mod socketcall;

use crate::{
    addresses,
    arguments::DaemonArguments,
    configuration::Configuration,
    host_check::{self, DATA_PATH_PORT},
    record::Record,
    wsl,
};
use anyhow::{Result, ensure};
use clap::{Args, Command};
use ipnetwork::Ipv4Network;
use report::{Facts, Report, Subject};
use shoal_decisions::DockerPresence;
use shoal_lb::HostProbe;
use shoal_links::Links;
use shoal_model::{ControlError, HostCheckRequest, OverlayPeer, PortRange};
use shoal_net::{EngineChoice, NetClient};
use shoal_network::{NET_SOCKET, overlay_state};
use std::{
    ffi::OsString,
    fs::File,
    io::{self, Write as _},
    mem,
    net::IpAddr,
    path::{Path, PathBuf, absolute},
    process::ExitCode,
    time::Duration,
};

/// File systems on which overlayfs keeps no writes, by their numbers in statfs(2).
const UNFIT_FILE_SYSTEMS: [(rustix::fs::FsWord, &str); 2] =
    [(0x794c_7630, "overlayfs"), (0x6969, "NFS")];

/// Flags of `shoal doctor`.
#[derive(Args, Debug)]
pub(crate) struct DoctorArguments {
    /// Address of the manager to join, or a join token that includes it. If omitted, the host is
    /// checked for a new cluster
    manager: Option<String>,
    /// Advertised address, as for init and join
    #[arg(long, value_name = "ADDRESS")]
    advertise_addr: Option<String>,
    /// Listen address, as for init and join
    #[arg(long, value_name = "ADDRESS")]
    listen_addr: Option<String>,
    /// Address or interface for data path traffic, as for init and join
    #[arg(long, value_name = "ADDRESS")]
    data_path_addr: Option<String>,
    /// UDP port of the cluster's overlay
    #[arg(long, value_name = "PORT", default_value_t = DATA_PATH_PORT)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    data_path_port: u16,
    /// Address pool of the new cluster, as for init
    #[arg(long, value_name = "SUBNET", value_delimiter = ',', conflicts_with = "manager")]
    default_addr_pool: Vec<Ipv4Network>,
    /// The daemon's configuration file, if it is not /etc/shoal/daemon.json
    #[arg(long, value_name = "FILE")]
    config_file: Option<PathBuf>,
    /// The daemon's root directory of persistent state, if you set it on the daemon's command line
    #[arg(long, value_name = "DIR")]
    data_root: Option<PathBuf>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

impl DoctorArguments {
    /// The manager's address, without a token before it.
    fn manager(&self) -> Option<String> {
        self.manager.as_deref()?.rsplit('@').next().map(str::to_owned)
    }
}

/// Prints the report. `command` is the whole program's.
pub(crate) async fn run(
    command: Command,
    connection: &shoal_cli::Connection,
    given: &DoctorArguments,
) -> Result<ExitCode> {
    ensure!(
        connection.host.is_none() && connection.context.is_none(),
        "doctor does not use a daemon: run it on the host that you want to check, without --host \
         and --context"
    );
    // It would be sent to the name server, as the name of a host.
    ensure!(
        !given.manager().is_some_and(|text| text.starts_with("SWMTKN-")),
        "the token has no address: specify a manager's address instead, `shoal doctor HOST:PORT`"
    );
    let report = Report::new(gather(command, given).await?);
    let text = match given.json {
        true => serde_json::to_string_pretty(&report)? + "\n",
        false => report.to_string(),
    };
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(report.exit_code().into()),
    }
}

async fn gather(command: Command, given: &DoctorArguments) -> Result<Facts> {
    let mut facts = Facts::default();
    let daemon = settings(command, given, &mut facts)?;
    let data_root = absolute(given.data_root.as_ref().unwrap_or(&daemon.data_root))?;
    // The first daemon creates the directory.
    let disk = data_root.ancestors().find(|path| path.exists()).unwrap_or(&data_root);
    let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    facts.host = host_check::of_machine(hostname, &kernel(&mut facts), disk);
    facts.unfit_disk = unfit_file_system(disk).map(|kind| (data_root.clone(), kind));
    facts.tun_error = tun_error(daemon.overlay_engine);
    facts.has_open_socketcall =
        cfg!(target_arch = "x86_64") && socketcall::is_unrestricted(Path::new("/"));
    facts.outdated_runc = runc::outdated_version().await;
    match clock::is_synchronized() {
        Ok(is_synchronized) => facts.clock_runs_free = !is_synchronized,
        Err(error) => facts.skip(Subject::Clock, format!("cannot query the kernel: {error}")),
    }
    if !is_root() && facts.host.docker == DockerPresence::Engine {
        facts.skip(Subject::Docker, "only root can see whether Docker is in a swarm");
    }
    let links = Links::new()?;
    facts.host.wsl = wsl::network(&links).await;
    let is_member = Record::exists(&data_root.join("swarm")).ok();
    if is_member == Some(true) {
        facts.paths = paths(&daemon.exec_root, &facts.host.hostname).await.unwrap_or_default();
        for subject in [Subject::Network, Subject::Ports, Subject::Firewall] {
            facts.skip(subject, "this host is in a cluster already: run `shoal status --probe`");
        }
    } else if let Err(error) = network(&links, given, daemon, &mut facts).await {
        facts.address_error = Some(error.to_string());
        for subject in [Subject::Ports, Subject::Firewall] {
            facts.skip(subject, "the addresses are not known");
        }
    } else if is_member.is_none() && !is_root() && !facts.host.busy_ports.is_empty() {
        let ports = mem::take(&mut facts.host.busy_ports).join(" and ");
        facts.skip(
            Subject::Ports,
            format!("only root can see whether it is Shoal that uses {ports}"),
        );
    }
    Ok(facts)
}

/// The overlay's paths to other nodes. `shoal net` knows them even while the daemon is down.
async fn paths(exec_root: &Path, hostname: &str) -> Result<Vec<OverlayPeer>> {
    let status = NetClient::connect(&exec_root.join(NET_SOCKET)).await?.status().await?;
    Ok(overlay_state(hostname, &status, &status, Duration::from_secs(1), false).peers)
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// The daemon's settings, or the defaults if it would refuse them.
fn settings(
    command: Command,
    given: &DoctorArguments,
    facts: &mut Facts,
) -> Result<DaemonArguments> {
    let mut words = ["shoal", "daemon"].map(OsString::from).to_vec();
    if let Some(file) = &given.config_file {
        words.extend([OsString::from("--config-file"), file.into()]);
    }
    let defaults = Configuration::of_flags(command.clone(), words.clone())?;
    let (checked, settings) =
        match Configuration::new(command, words, defaults.config_file.clone()).read() {
            Ok(settings) => (settings.check(), settings),
            Err(error) => (Err(error), defaults),
        };
    if let Err(error) = checked {
        let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
        match !is_root() && causes.any(|cause| cause.kind() == io::ErrorKind::PermissionDenied) {
            true => facts.skip(Subject::Settings, "only root can read all their files"),
            false => facts.settings_error = Some(format!("{error:#}")),
        }
    }
    Ok(settings)
}

/// What the kernel refuses another user says nothing about a daemon that runs as root.
fn kernel(facts: &mut Facts) -> HostProbe {
    let probe = shoal_lb::probe_host();
    if is_root() {
        return probe;
    }
    facts.skip(Subject::Kernel, "only root can try eBPF programs and the TUN device");
    HostProbe {
        capabilities: u64::MAX,
        is_bpf_forbidden: false,
        cgroup_programs: None,
        tail_calls: None,
        tcx: None,
        ..probe
    }
}

/// Why the TUN device cannot be opened, unless the kernel's WireGuard takes its place.
fn tun_error(engine: EngineChoice) -> Option<String> {
    let is_needed = match engine {
        EngineChoice::Userspace => true,
        EngineChoice::Auto => !Path::new("/sys/module/wireguard").exists(),
        EngineChoice::Kernel => false,
    };
    let error = File::options().read(true).write(true).open("/dev/net/tun").err()?;
    (is_needed && is_root()).then(|| error.to_string())
}

fn unfit_file_system(directory: &Path) -> Option<&'static str> {
    if rustix::fs::statvfs(directory).ok()?.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY) {
        return Some("a read-only file system");
    }
    let own = rustix::fs::statfs(directory).ok()?.f_type;
    UNFIT_FILE_SYSTEMS.into_iter().find_map(|(number, name)| (number == own).then_some(name))
}

/// Adds what depends on the node's addresses. Fails where `init` or `join` would refuse these.
async fn network(
    links: &Links,
    given: &DoctorArguments,
    daemon: DaemonArguments,
    facts: &mut Facts,
) -> Result<(), ControlError> {
    let managers = addresses::remotes(given.manager().as_slice()).await?;
    let advertise = given.advertise_addr.clone().or(daemon.swarm_default_advertise_addr);
    let (listen, data_path) = (given.listen_addr.clone(), given.data_path_addr.clone());
    let record = Record::new(links, listen, advertise, data_path, &managers).await?;
    let request = HostCheckRequest {
        data_path_port: given.data_path_port,
        default_addr_pool: given.default_addr_pool.iter().map(ToString::to_string).collect(),
        ..HostCheckRequest::default()
    };
    let machine = mem::take(&mut facts.host);
    facts.host = host_check::with_network(machine, links, &request, &managers, &record).await;
    if !is_root() {
        facts.skip(Subject::Firewall, "only root can send it a test packet");
        return Ok(());
    }
    let is_translated = !addresses::is_own(links, record.advertise.ip()).await?;
    let control = if is_translated { record.local() } else { record.advertise.ip() };
    let managers: Vec<IpAddr> = managers.iter().map(|manager| manager.ip()).collect();
    for (udp, own, port) in
        [(false, control, record.listen().port()), (true, record.local(), given.data_path_port)]
    {
        // No other node connects to a cluster on the loopback address.
        let Some(uplink) = links.uplink_for(own).await.ok().filter(|_| !own.is_loopback()) else {
            continue;
        };
        let port = PortRange { udp, first: port, last: port };
        // The other program would get the packet. If it is a container, the port would look closed.
        if facts.host.busy_ports.contains(&port.to_string()) {
            facts.skip(Subject::Firewall, "a port that is in use gets no test packet");
            continue;
        }
        match shoal_network::closed_to_nodes(&uplink, own, port, &managers) {
            Ok(closed) => facts.closed.extend(closed),
            Err(error) => {
                facts.skip(Subject::Firewall, format!("{:#}", anyhow::Error::from(error)))
            }
        }
    }
    Ok(())
}
