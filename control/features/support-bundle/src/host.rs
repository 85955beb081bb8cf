//! The part of a report that needs no daemon. It reads only the sources that are listed here.
use crate::{logs, report::Report};
use shoal_common::{chain, spawn_blocking};
use shoal_links::Links;
use std::{fs, io, path::PathBuf};

/// The kernel's command line and the mount table are absent, because they can hold passwords.
const SYSTEM_FILES: [&str; 19] = [
    "/proc/version",
    "/etc/os-release",
    "/proc/uptime",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/net/snmp",
    "/proc/net/vlan/config",
    "/proc/sys/kernel/tainted",
    "/proc/sys/net/core/bpf_jit_enable",
    "/proc/sys/net/core/rmem_max",
    "/proc/sys/net/ipv4/ip_forward",
    "/proc/sys/net/ipv4/conf/all/rp_filter",
    "/proc/sys/net/ipv6/conf/all/disable_ipv6",
    "/sys/class/dmi/id/product_name",
    "/sys/devices/system/cpu/online",
    "/sys/fs/cgroup/cgroup.controllers",
    "/sys/fs/selinux/enforce",
    "/sys/kernel/security/lockdown",
    "/sys/kernel/security/lsm",
];

/// Shoal's installation on this host.
#[derive(Clone, Debug)]
pub struct Host {
    /// The version of this program.
    pub version: String,
    /// The daemon's `--data-root`.
    pub data_root: PathBuf,
    /// The daemon's `--exec-root`.
    pub exec_root: PathBuf,
}

impl Host {
    /// The result is not redacted yet.
    pub(crate) async fn report(&self) -> io::Result<Report> {
        let host = self.clone();
        let mut report = spawn_blocking(move || host.read_files()).await?;
        report.add("daemon.log", logs::daemon(&self.exec_root).await);
        match Links::new() {
            Ok(links) => {
                let interfaces = links.describe_interfaces().await;
                report.add("interfaces.txt", interfaces.map_err(|error| chain(&error)));
                let routes = links.describe_routes().await;
                report.add("routes.txt", routes.map_err(|error| chain(&error)));
            }
            Err(error) => report.add("interfaces.txt", Err(chain(&error))),
        }
        Ok(report)
    }

    fn read_files(&self) -> Report {
        let mut sections = vec![format!("shoal {} on {}\n", self.version, std::env::consts::ARCH)];
        for path in SYSTEM_FILES {
            let text = fs::read_to_string(path).unwrap_or_else(|error| error.to_string());
            sections.push(format!("# {path}\n{}\n", text.trim_end()));
        }
        let mut report = Report::default();
        report.files.insert("host.txt".to_owned(), sections.join("\n"));
        report.add("kernel.log", logs::kernel_warnings());
        report.add("shims.log", logs::shims(&self.exec_root));
        // The proxy's access log is absent, because it has the paths of requests.
        for name in ["net.log", "http.log", "mesh.log", "supervisor.log"] {
            report.add(name, logs::tail(&self.exec_root.join(name)));
        }
        report
    }
}

pub(crate) fn hostname() -> String {
    fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}
