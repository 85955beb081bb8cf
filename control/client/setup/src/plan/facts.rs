//! What `survey` in `host.sh` reports about a host, and whether Shoal can be installed there.
use super::{
    firewall::Firewall,
    package::{Architecture, Package, Source},
    version::Version,
};
use crate::Problem;
use std::net::IpAddr;

/// Room for the unpacked files and the daemon's first state, in addition to the package.
const RESERVE_MIB: u64 = 200;

#[derive(Debug)]
pub(crate) struct Facts {
    /// Differs between hosts, even if they are clones of one image.
    pub(crate) identity: String,
    pub(crate) hostname: String,
    /// The login user, if it cannot use the daemon's socket without sudo.
    pub(crate) user_without_access: Option<String>,
    system: String,
    kernel: String,
    pub(crate) machine: String,
    has_systemd: bool,
    /// File extensions of the packages that the host can install, the preferred one first.
    pub(crate) formats: Vec<String>,
    /// The version of the installed binary.
    pub(crate) binary: Option<Version>,
    /// The version according to the package manager.
    pub(crate) packaged: Option<Version>,
    /// Whether the last installation failed or was interrupted.
    pub(crate) is_unfinished: bool,
    /// Recommended programs that an installation has not provided, each with its purpose.
    pub(crate) missing: Vec<String>,
    disks: Vec<Disk>,
    pub(crate) addresses: Vec<Address>,
    pub(crate) firewall: Option<Firewall>,
    pub(crate) kept: Vec<Package>,
}

#[derive(Debug)]
struct Disk {
    path: String,
    free_mib: u64,
}

#[derive(Debug)]
pub(crate) struct Address {
    pub(crate) interface: String,
    pub(crate) ip: IpAddr,
    pub(crate) is_physical: bool,
    pub(crate) is_up: bool,
}

impl Facts {
    /// Parses `KEY=VALUE` lines. Other lines, such as a login banner, are ignored.
    pub(crate) fn parse(report: &str) -> Facts {
        let one = |key: &str| values(report, key).pop().unwrap_or_default();
        let pairs = |key: &str| values(report, key).into_iter().filter_map(|it| it.split_once(' '));
        let disks = pairs("disk").filter_map(|(path, kib)| {
            Some(Disk { path: path.to_owned(), free_mib: kib.parse::<u64>().ok()? / 1024 })
        });
        let addresses = pairs("address").filter_map(|(interface, ip)| {
            Some(Address {
                interface: interface.to_owned(),
                ip: ip.parse().ok()?,
                is_physical: values(report, "physical").contains(&interface),
                is_up: !values(report, "down").contains(&interface),
            })
        });
        let kept = pairs("kept")
            .filter_map(|(name, bytes)| Package::parse(name, bytes.parse().ok()?, Source::Manager));
        Facts {
            identity: one("identity").to_owned(),
            hostname: one("hostname").to_owned(),
            user_without_access: values(report, "user_without_access").pop().map(str::to_owned),
            system: one("system").to_owned(),
            kernel: one("kernel").to_owned(),
            machine: one("machine").to_owned(),
            has_systemd: one("systemd") == "yes",
            formats: one("formats").split_whitespace().map(str::to_owned).collect(),
            binary: Version::parse(one("binary")),
            packaged: Version::parse(one("packaged")),
            is_unfinished: one("unfinished") == "yes",
            missing: values(report, "missing").into_iter().map(str::to_owned).collect(),
            disks: disks.collect(),
            addresses: addresses.collect(),
            firewall: Firewall::parse(&values(report, "ufw"), &values(report, "firewalld")),
            kept: kept.collect(),
        }
    }

    pub(crate) fn architecture(&self) -> Result<Architecture, Problem> {
        match Architecture::parse(&self.machine) {
            Some(architecture) if self.system == "Linux" => Ok(architecture),
            _ => Err(Problem::Platform(format!("{} {}", self.system, self.machine))),
        }
    }

    /// Everything that prevents the installation of a package.
    pub(crate) fn obstacles(&self, package: &Package) -> Vec<Problem> {
        let mut problems = Vec::new();
        // The oldest kernels that load the eBPF programs. The daemon checks each feature later.
        let oldest = match self.architecture() {
            Ok(Architecture::Arm64) => vec![6, 0],
            _ => vec![5, 11],
        };
        let numbers = self.kernel.split(|c: char| !c.is_ascii_digit());
        let kernel: Vec<u32> = numbers.map_while(|number| number.parse().ok()).collect();
        if self.binary.is_none() && kernel < oldest {
            problems.push(Problem::Kernel(self.kernel.clone()));
        }
        if !self.has_systemd {
            problems.push(Problem::NoSystemd);
        }
        let needed_mib = RESERVE_MIB + 2 * (package.bytes >> 20);
        if let Some(disk) = self.disks.iter().find(|disk| disk.free_mib < needed_mib) {
            let path = disk.path.clone();
            problems.push(Problem::DiskFull { path, free_mib: disk.free_mib, needed_mib });
        }
        problems
    }
}

fn values<'a>(report: &'a str, key: &str) -> Vec<&'a str> {
    report.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('=')).collect()
}
