//! The docker client for demo and tests, and the programs that Shoal is compared with.

use crate::{
    packages::{self, Package},
    process, workspace,
};
use anyhow::{Context as _, bail};
use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// Returns the docker client in `PATH`, else Debian's, unpacked below `target/` without its daemon.
pub(crate) fn client() -> anyhow::Result<PathBuf> {
    if let Some(docker) = process::find("docker") {
        return Ok(docker);
    }
    let dir = workspace::root().join("target/docker-client");
    let docker = dir.join("usr/bin/docker");
    if docker.is_file() {
        return Ok(docker);
    }
    if !packages::has_apt() {
        packages::install(&[client_package()])?;
    }
    // Debian 13 split the client from docker.io.
    let Some(package) = ["docker-cli", "docker.io"].into_iter().find(|p| packages::is_offered(p))
    else {
        bail!(
            "there is no docker client in PATH and {} offers neither docker-cli nor docker.io: \
             put a docker client in PATH",
            packages::distribution()
        );
    };
    println!(
        "Unpacking the docker client of Debian's {package} under target/: nothing is installed."
    );
    packages::unpack(package, &dir)?;
    if !docker.is_file() {
        bail!("{package} holds no usr/bin/docker: put a docker client in PATH");
    }
    Ok(docker)
}

/// The docker client, for systems on which xtask cannot unpack it.
pub(crate) fn client_package() -> Package {
    Package::new("docker-cli", "Docker's client; you do not need its daemon")
}

/// Packages that `bench control` starts, with dependencies that some machines lack.
const PEERS: [&str; 5] = ["etcd-server", "docker.io", "containerd", "runc", "libdevmapper1.02.1"];

/// The directory of the unpacked peers.
pub(crate) fn peers_directory() -> PathBuf {
    workspace::root().join("target/peers")
}

/// The directory of Debian's Prometheus and promtool, unpacked below `target/`. A test checks the
/// alerts and the dashboard with them. The packages are not installed, as that would start a
/// server. `None` if apt does not offer them.
pub(crate) fn prometheus() -> Option<PathBuf> {
    const PACKAGE: &str = "prometheus";
    let directory = peers_directory().join("usr/bin");
    if !directory.join("promtool").is_file() {
        println!("Unpacking Debian's {PACKAGE} under target/, to check alerts: not installed.");
        if let Err(error) = packages::unpack(PACKAGE, &peers_directory()) {
            eprintln!("{PACKAGE} is not available: {error:#}");
        }
    }
    directory.join("promtool").is_file().then_some(directory)
}

/// The packages that a package depends on.
fn dependencies(package: &str) -> anyhow::Result<Vec<String>> {
    packages::require_apt()?;
    let listed = process::output(Command::new("apt-cache").args(["depends", package]))?;
    let names = listed.lines().filter_map(|line| line.trim().strip_prefix("Depends: "));
    Ok(names.map(str::to_owned).collect())
}

/// The directory with OpenSSH's server unpacked in it. Its package would start it.
pub(crate) fn ssh_server() -> anyhow::Result<PathBuf> {
    let directory = workspace::root().join("target/sshd");
    let all = dependencies("openssh-server")?.into_iter();
    let needed = all.filter(|name| name.starts_with("lib") || name == "openssh-client");
    packages::install(&Vec::from_iter(
        needed.map(|name| Package::new(name, "for rsync over ssh")),
    ))?;
    if !directory.join("usr/sbin/sshd").is_file() {
        packages::unpack("openssh-server", &directory)?;
    }
    Ok(directory)
}

/// The directory with Debian's PostgreSQL unpacked in it, below `target/`. Only its libraries are
/// installed, as its package would start a server.
pub(crate) fn postgres() -> Option<PathBuf> {
    let directory = workspace::root().join("target/postgres");
    let provide = || {
        // The name of the server's package has its version.
        let server = dependencies("postgresql")?.into_iter().next().context("apt has no server")?;
        let (clients, others): (Vec<_>, Vec<_>) = dependencies(&server)?
            .into_iter()
            .partition(|name| name.starts_with("postgresql-client"));
        let is_needed =
            |name: &String| name == "tzdata" || name.starts_with("lib") && !name.contains("llvm");
        let needed = others.into_iter().filter(is_needed);
        packages::install(
            &needed.map(|name| Package::new(name, "for PostgreSQL")).collect::<Vec<_>>(),
        )?;
        if !directory.join("usr/share/postgresql").is_dir() {
            println!("Unpacking Debian's {server} under target/, for a test: not installed.");
            for package in clients.iter().chain([&server]) {
                packages::unpack(package, &directory)?;
            }
        }
        anyhow::Ok(())
    };
    let provided =
        provide().inspect_err(|error| eprintln!("PostgreSQL is not available: {error:#}"));
    provided.is_ok().then_some(directory)
}

/// The directory with Debian's Patroni and etcd unpacked in it. Their packages would start servers.
pub(crate) fn patroni() -> Option<PathBuf> {
    let directory = workspace::root().join("target/patroni");
    let provide = || {
        let mut modules = dependencies("patroni")?;
        // Patroni needs the client of only one store, and apt lists the last alternative.
        modules.retain(|name| name.starts_with("python3-") && name != "python3-pysyncobj");
        modules.push("python3-etcd".to_owned());
        let modules = modules.into_iter().map(|name| Package::new(name, "for Patroni"));
        packages::install(&Vec::from_iter(modules))?;
        if !directory.join("usr/bin/etcd").is_file() {
            println!(
                "Unpacking Debian's Patroni and etcd under target/, for a test: not installed."
            );
            packages::unpack("patroni", &directory)?;
            packages::unpack("etcd-server", &directory)?;
        }
        anyhow::Ok(())
    };
    provide().inspect_err(|error| eprintln!("Patroni is not available: {error:#}")).ok()?;
    Some(directory)
}

/// Traefik, which a test puts in front of a service: the program in `PATH`, else conda-forge's, as
/// Debian has no package of it.
pub(crate) fn traefik() -> Option<PathBuf> {
    process::find("traefik").or_else(|| from_conda_forge("traefik"))
}

/// The directory with a restic that is new enough, which Debian 12's is not.
pub(crate) fn restic() -> Option<PathBuf> {
    let directory = workspace::root().join("target/restic");
    if !directory.join("usr/bin/restic").is_file() {
        println!("Unpacking Debian 13's restic under target/, for the backups: not installed.");
        let unpacked = packages::unpack_from("trixie", &["restic"], &directory);
        unpacked.inspect_err(|error| eprintln!("restic is not available: {error:#}")).ok()?;
    }
    Some(directory.join("usr/bin"))
}

/// Debian's Alertmanager, which checks the format of alerts. Its package would start it.
pub(crate) fn alertmanager() -> Option<PathBuf> {
    const PACKAGE: &str = "prometheus-alertmanager";
    let program = peers_directory().join("usr/bin").join(PACKAGE);
    if !program.is_file() {
        let unpacked = packages::unpack(PACKAGE, &peers_directory());
        unpacked.inspect_err(|error| eprintln!("{PACKAGE} is not available: {error:#}")).ok()?;
    }
    Some(program)
}

/// What Debian's HAProxy needs beyond a base system.
const HAPROXY_LIBRARIES: [&str; 2] = ["liblua5.3-0", "libopentracing-c-wrapper0"];

/// Gets the clients and peers of `bench http` and `bench mesh`, but for Traefik. nginx and HAProxy are
/// only unpacked, as their packages would start servers.
pub(crate) fn http_peers() -> anyhow::Result<()> {
    let installed = ["wrk", "nghttp2-client"].into_iter().chain(HAPROXY_LIBRARIES);
    let installed = installed.map(|name| Package::new(name, "for the HTTP proxy's benchmark"));
    packages::install(&Vec::from_iter(installed))?;
    for package in ["nginx", "haproxy"] {
        if !peers_directory().join("usr/sbin").join(package).is_file() {
            println!("Unpacking Debian's {package} under target/, to compare with: not installed.");
            packages::unpack(package, &peers_directory())?;
        }
    }
    Ok(())
}

/// Gets the servers and clients of `bench kernel apps`, but for PostgreSQL.
pub(crate) fn applications() -> anyhow::Result<()> {
    packages::install(&[
        Package::new("redis-tools", "Redis and its benchmark; starts no server"),
        Package::new("wrk", "sends requests to nginx"),
    ])?;
    nginx().map(drop).context("there is no nginx to measure")
}

/// Debian's nginx, which a test runs in a container. It is only unpacked.
pub(crate) fn nginx() -> Option<PathBuf> {
    let program = peers_directory().join("usr/sbin/nginx");
    if !program.is_file()
        && let Err(error) = packages::unpack("nginx", &peers_directory())
    {
        eprintln!("nginx is not available: {error:#}");
    }
    program.is_file().then_some(program)
}

/// Debian's HAProxy, whose resolver a test uses. It is only unpacked, and its libraries are installed.
pub(crate) fn haproxy() -> Option<PathBuf> {
    let program = peers_directory().join("usr/sbin/haproxy");
    let provide = || {
        packages::install(&HAPROXY_LIBRARIES.map(|name| Package::new(name, "for HAProxy")))?;
        if !program.is_file() {
            packages::unpack("haproxy", &peers_directory())?;
        }
        anyhow::Ok(())
    };
    provide().inspect_err(|error| eprintln!("HAProxy is not available: {error:#}")).ok()?;
    Some(program)
}

/// Chromium, in which a test opens the web page: the program in `PATH`, else Debian's, which is
/// installed, as it needs many libraries.
pub(crate) fn chromium() -> Option<PathBuf> {
    const PROGRAM: &str = "chromium";
    if process::find(PROGRAM).is_none()
        && let Err(error) = packages::install(&[Package::new(PROGRAM, "opens the web page")])
    {
        eprintln!("{PROGRAM} is not available: {error:#}");
    }
    process::find(PROGRAM)
}

/// Docker Compose, which a test uses: the docker client's installed plugin, else conda-forge's.
pub(crate) fn compose() -> Option<PathBuf> {
    const PLUGIN: &str = "docker-compose";
    // Docker's packages, Debian's, and an installation by hand.
    let directories = ["/usr/libexec", "/usr/lib", "/usr/local/lib"];
    let installed = directories.map(|lib| Path::new(lib).join("docker/cli-plugins").join(PLUGIN));
    installed.into_iter().find(|path| path.is_file()).or_else(|| from_conda_forge(PLUGIN))
}

/// Debian's newest buildx, unpacked below `target/`. Compose rejects conda-forge's, which has no version.
pub(crate) fn buildx() -> Option<PathBuf> {
    let directory = workspace::root().join("target/debian-buildx");
    let program = directory.join("usr/libexec/docker/cli-plugins/docker-buildx");
    if !program.is_file() {
        println!("Unpacking Debian's newest buildx under target/, for a test: not installed.");
        let unpacked = packages::unpack_from("sid", &["docker-buildx"], &directory);
        unpacked.inspect_err(|error| eprintln!("buildx is not available: {error:#}")).ok()?;
    }
    Some(program)
}

/// conda-forge's buildx. Unlike Debian's, it looks for policies.
pub(crate) fn newest_buildx() -> Option<PathBuf> {
    from_conda_forge("docker-buildx")
}

/// conda-forge's docker client. That of Debian 12 does not pass `docker build` to buildx.
pub(crate) fn newest_client() -> Option<PathBuf> {
    program_of_conda_forge("docker-cli", "docker")
}

/// Gets a program of conda-forge that is named like its package.
pub(crate) fn from_conda_forge(package: &str) -> Option<PathBuf> {
    program_of_conda_forge(package, package)
}

/// Gets a program of conda-forge, below `target/`. `None` without micromamba.
fn program_of_conda_forge(package: &str, name: &str) -> Option<PathBuf> {
    let directory = workspace::root().join("target").join(package);
    let program = directory.join("bin").join(name);
    if program.is_file() {
        return Some(program);
    }
    let Some(micromamba) = process::find("micromamba") else {
        eprintln!("{package} is not available: install it, or put micromamba in PATH");
        return None;
    };
    println!("Getting conda-forge's {package} under target/, for a test: not installed.");
    let mut create = Command::new(micromamba);
    create.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
    if let Err(error) = process::run(create.arg(directory).arg(package)) {
        eprintln!("{package} is not available: {error:#}");
    }
    program.is_file().then_some(program)
}

/// The directory of the Docker SDK for Python, which a test uses. pip gets it from PyPI, below
/// `target/`.
pub(crate) fn python_sdk() -> Option<PathBuf> {
    from_pypi("docker==7.2.0", "docker-py", "docker/__init__.py")
}

/// The same for OpenTelemetry's definitions of its messages, with which a test decodes spans.
pub(crate) fn otlp_definitions() -> Option<PathBuf> {
    from_pypi("opentelemetry-proto==1.45.2", "otlp-py", "opentelemetry/proto/__init__.py")
}

/// Gets a package into a directory below `target/`, unless that has its module.
fn from_pypi(package: &str, directory: &str, module: &str) -> Option<PathBuf> {
    let directory = workspace::root().join("target").join(directory);
    let module = directory.join(module);
    if !module.is_file() {
        println!("Getting PyPI's {package} under target/, for a test: not installed.");
        let mut pip = Command::new("python3");
        pip.args(["-m", "pip", "install", "--quiet", "--target"]).arg(&directory).arg(package);
        if let Err(error) = process::run(&mut pip) {
            eprintln!("{package} is not available: {error:#}");
        }
    }
    module.is_file().then_some(directory)
}

/// The directory with Debian's BIND unpacked in it, below `target/`. It is not installed, as that
/// would start a server. Its own libraries must be of its version; the others come with `dig`.
pub(crate) fn bind() -> Option<PathBuf> {
    let directory = workspace::root().join("target/bind");
    let program = directory.join("usr/sbin/named");
    if !program.is_file() {
        println!("Unpacking Debian's bind9 under target/, for tests: not installed.");
        let unpack = |package: &str| packages::unpack(package, &directory);
        if let Err(error) = ["bind9-libs", "bind9"].into_iter().try_for_each(unpack) {
            eprintln!("bind9 is not available: {error:#}");
        }
    }
    program.is_file().then_some(directory)
}

/// The directory of systemd-resolved, which a test runs in a container's network. It is not
/// installed, as it would become this machine's resolver.
pub(crate) fn resolved() -> Option<PathBuf> {
    const PACKAGE: &str = "systemd-resolved";
    let directory = workspace::root().join("target").join(PACKAGE);
    let unpacked = directory.join("usr/share/doc").join(PACKAGE);
    if !unpacked.exists() {
        println!("Unpacking Debian's {PACKAGE} under target/, for a test: not installed.");
        let unpack = |package: &str| packages::unpack(package, &directory);
        if let Err(error) = ["libsystemd-shared", PACKAGE].into_iter().try_for_each(unpack) {
            eprintln!("{PACKAGE} is not available: {error:#}");
        }
    }
    unpacked.exists().then_some(directory)
}

/// The directory with Debian's ufw, firewalld and fail2ban unpacked in it, below `target/`. Only
/// what they need is installed, as their packages would take over this machine's firewall.
pub(crate) fn firewalls() -> Option<PathBuf> {
    const PACKAGES: [&str; 4] = ["ufw", "fail2ban", "python3-firewall", "firewalld"];
    const NEEDED: [&str; 6] =
        ["nftables", "iptables", "dbus-daemon", "python3-dbus", "python3-gi", "python3-nftables"];
    let directory = workspace::root().join("target/firewalls");
    let provide = || {
        packages::require_apt()?;
        packages::install(&NEEDED.map(|name| Package::new(name, "for ufw, firewalld, fail2ban")))?;
        // The last package has this program.
        if !directory.join("usr/sbin/firewalld").is_file() {
            println!("Unpacking Debian's firewalls under target/, for tests: not installed.");
            PACKAGES.into_iter().try_for_each(|package| packages::unpack(package, &directory))?;
        }
        anyhow::Ok(())
    };
    let provided =
        provide().inspect_err(|error| eprintln!("firewalls are not available: {error:#}"));
    provided.is_ok().then_some(directory)
}

/// cAdvisor, which a test starts on a node. Debian 11 is the last release that has it.
pub(crate) fn cadvisor() -> Option<PathBuf> {
    const PACKAGE: &str = "cadvisor";
    let program = peers_directory().join("usr/bin").join(PACKAGE);
    if !program.is_file() {
        println!("Unpacking Debian 11's {PACKAGE} under target/, for a test: not installed.");
        if let Err(error) = packages::unpack_from("bullseye", &[PACKAGE], &peers_directory()) {
            eprintln!("{PACKAGE} is not available: {error:#}");
        }
    }
    program.is_file().then_some(program)
}

/// The directory of Docker's newest daemon. One test compares Shoal's output with it, another moves
/// its services to Shoal. Its programs run on Debian 12, too, except runc, which is this machine's
/// release's.
pub(crate) fn newest_daemon() -> Option<PathBuf> {
    const PACKAGES: [&str; 2] = ["docker.io", "containerd"];
    let directory = workspace::root().join("target/docker-newest");
    let program = directory.join("usr/sbin/dockerd");
    let runc = || ["usr/sbin/runc", "usr/bin/runc"].iter().any(|p| directory.join(p).is_file());
    if !program.is_file() || !runc() {
        println!("Unpacking Debian's newest Docker under target/, to compare with: not installed.");
        let unpacked = packages::unpack("runc", &directory)
            .and_then(|()| packages::unpack_from("sid", &PACKAGES, &directory));
        if let Err(error) = unpacked {
            eprintln!("Docker's daemon is not available: {error:#}");
        }
    }
    (program.is_file() && runc()).then_some(directory)
}

/// Debian's cfssl, unpacked below `target/`. A test uses it as the external CA. `None` if apt does
/// not offer it.
pub(crate) fn cfssl() -> Option<PathBuf> {
    const PACKAGE: &str = "golang-cfssl";
    let cfssl = peers_directory().join("usr/bin/cfssl");
    if !cfssl.is_file() {
        println!("Unpacking Debian's {PACKAGE} under target/, for a test: not installed.");
        if let Err(error) = packages::unpack(PACKAGE, &peers_directory()) {
            eprintln!("{PACKAGE} is not available: {error:#}");
        }
    }
    cfssl.is_file().then_some(cfssl)
}

/// The directory of Debian's docker-registry, unpacked below `target/`. The package is not
/// installed, as that would start a server.
pub(crate) fn registry() -> anyhow::Result<PathBuf> {
    const PACKAGE: &str = "docker-registry";
    let directory = peers_directory().join("usr/bin");
    if !directory.join(PACKAGE).is_file() {
        println!("Unpacking Debian's {PACKAGE} under target/, to pull from: not installed.");
        packages::unpack(PACKAGE, &peers_directory())?;
    }
    Ok(directory)
}

/// Unpacks unbound below `target/`, with the libraries that it needs. It is not installed, as that
/// would start a server. Installs what Docker needs for its name server.
pub(crate) fn unbound() -> anyhow::Result<()> {
    const PACKAGE: &str = "unbound";
    packages::install(&[Package::new("iptables", "Docker's default network, to compare with")])?;
    let directory = peers_directory();
    if directory.join("usr/sbin").join(PACKAGE).is_file() {
        return Ok(());
    }
    println!("Unpacking Debian's {PACKAGE} under target/, to compare with: not installed.");
    let depends = process::output(Command::new("apt-cache").args(["depends", PACKAGE]))?;
    let names = depends.lines().filter_map(|line| line.trim().strip_prefix("Depends: "));
    let libraries = names.filter(|name| name.starts_with("lib") && *name != "libc6");
    // The program comes last. If it is there, the libraries are, too.
    libraries.chain([PACKAGE]).try_for_each(|package| packages::unpack(package, &directory))
}

/// Installs the tools that `bench runtime` compares with or that Docker's daemon needs, and unpacks
/// the registry.
pub(crate) fn image_tools() -> anyhow::Result<()> {
    packages::install(&[
        Package::new("skopeo", "pulls images, to compare with"),
        Package::new("umoci", "unpacks images, to compare with"),
        Package::new("rsync", "copies volumes, to compare with"),
        Package::new("buildah", "builds images"),
        Package::new("runc", "runs the steps of builds"),
        Package::new("crun", "runs containers, to compare with"),
        Package::new("iptables", "Docker's default network, to compare with"),
    ])?;
    registry().map(drop)
}

/// Unpacks Docker's daemon and etcd below `target/`.
pub(crate) fn peers() -> anyhow::Result<()> {
    let dir = peers_directory();
    if dir.join("usr/bin/etcd").is_file() && dir.join("usr/sbin/dockerd").is_file() {
        return Ok(());
    }
    for package in PEERS {
        println!("Unpacking Debian's {package} under target/, to compare with: not installed.");
        packages::unpack(package, &dir)?;
    }
    Ok(())
}
