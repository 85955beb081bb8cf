//! Which limits this host's kernel can enforce. Raspberry Pi OS, for one, boots without the memory
//! controller. As in Docker, a container runs there without the limit, and with a warning.

use std::fs;

use crate::cgroup::Hierarchies;
use crate::runtime::Runtime;
use crate::spec::ContainerSpec;

/// A kind of limit that a kernel may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Controller {
    /// Limit and reservation of memory, and swappiness.
    Memory,
    /// Share of the CPU time under load.
    CpuShares,
    /// Limit of CPU time.
    CpuQuota,
    /// Sets of CPUs and memory nodes.
    Cpuset,
    /// Limit of processes.
    Pids,
    /// Weights and limits of disk I/O.
    Io,
}

impl Controller {
    const ALL: [Controller; 6] =
        [Self::Memory, Self::CpuShares, Self::CpuQuota, Self::Cpuset, Self::Pids, Self::Io];

    /// What it enforces, in the words of Docker's warnings.
    fn words(self) -> &'static str {
        match self {
            Self::Memory => "memory limit",
            Self::CpuShares => "cpu shares",
            Self::CpuQuota => "cpu cfs quota",
            Self::Cpuset => "cpuset",
            Self::Pids => "pids limit",
            Self::Io => "block I/O limit",
        }
    }

    /// The warning of `docker info` on a host without it.
    pub fn missing(self) -> String {
        let remedy = match self {
            Self::Memory => {
                ": add cgroup_enable=memory to the kernel's command line (on Raspberry Pi OS in \
                 /boot/firmware/cmdline.txt), and reboot"
            }
            _ => "",
        };
        format!("WARNING: No {} support{remedy}", self.words())
    }

    /// The warning for a container that has asked for such a limit there.
    pub fn discarded(self) -> String {
        format!(
            "Your kernel does not support {} capabilities or the cgroup is not mounted. \
             Limitation discarded.",
            self.words()
        )
    }

    /// Removes its limits from a specification. Returns whether there were any.
    fn discard(self, spec: &mut ContainerSpec) -> bool {
        fn had<T>(limit: &mut Option<T>) -> bool {
            limit.take().is_some()
        }
        match self {
            Self::Memory => {
                (spec.swap, spec.swappiness) = (None, None);
                had(&mut spec.memory) | had(&mut spec.memory_reservation)
            }
            Self::CpuShares => had(&mut spec.cpu_shares),
            Self::CpuQuota => {
                had(&mut spec.nano_cpus) | had(&mut spec.cpu_quota) | had(&mut spec.cpu_period)
            }
            Self::Cpuset => had(&mut spec.cpuset_cpus) | had(&mut spec.cpuset_mems),
            Self::Pids => had(&mut spec.pids),
            Self::Io => had(&mut spec.blkio_weight) | (spec.disk_limits.drain(..).count() > 0),
        }
    }
}

impl Runtime {
    /// The kinds of limits that this host cannot enforce.
    pub fn missing_controllers(&self) -> &[Controller] {
        &self.shared.missing_controllers
    }
}

impl Hierarchies {
    /// The kinds of limits for which no hierarchy in use has a controller.
    pub(crate) fn missing_controllers(&self) -> Vec<Controller> {
        let of_v2 = fs::read_to_string(self.v2.join("cgroup.controllers")).unwrap_or_default();
        let has = |controller: &Controller| {
            let (v1, file, v2) = match controller {
                Controller::Memory => ("memory", "memory.limit_in_bytes", "memory"),
                Controller::CpuShares => ("cpu", "cpu.shares", "cpu"),
                Controller::CpuQuota => ("cpu", "cpu.cfs_quota_us", "cpu"),
                Controller::Cpuset => ("cpuset", "cpuset.cpus", "cpuset"),
                // The root of this hierarchy has no file of the controller.
                Controller::Pids => ("pids", "tasks", "pids"),
                Controller::Io => ("blkio", "blkio.throttle.read_bps_device", "io"),
            };
            match self.hybrid() {
                true => self.v1_root(v1).is_some_and(|root| root.join(file).exists()),
                false => of_v2.split_whitespace().any(|name| name == v2),
            }
        };
        Controller::ALL.into_iter().filter(|controller| !has(controller)).collect()
    }
}

/// Removes the limits that this host cannot enforce from a specification, and says so in the log.
pub(crate) fn discard_limits(missing: &[Controller], spec: &mut ContainerSpec) {
    for controller in missing {
        if controller.discard(spec) {
            tracing::warn!(container = spec.name, "{}", controller.discarded());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::limits;

    #[test]
    fn a_controller_that_the_kernel_has_turned_off_is_missing_in_either_version() {
        use Controller::{CpuQuota, Cpuset, Io, Memory};
        let root = tempfile::tempdir().unwrap();
        let v2 = root.path().to_owned();
        fs::write(v2.join("cgroup.controllers"), "cpuset cpu io pids\n").unwrap();
        let unified = Hierarchies { v2: v2.clone(), v1: Vec::new() };
        assert_eq!(unified.missing_controllers(), [Memory]);
        let mounted = [("cpu,cpuacct", "cpu.shares"), ("pids", "tasks")].map(|(name, file)| {
            fs::create_dir(v2.join(name)).unwrap();
            fs::write(v2.join(name).join(file), "").unwrap();
            v2.join(name)
        });
        let missing = Hierarchies { v2, v1: mounted.into() }.missing_controllers();
        assert_eq!(missing, [Memory, CpuQuota, Cpuset, Io]);
    }

    #[test]
    fn only_the_limits_of_missing_controllers_are_discarded() {
        let mut spec = ContainerSpec {
            memory: Some(64 << 20),
            memory_reservation: Some(32 << 20),
            swappiness: Some(1),
            nano_cpus: Some(500_000_000),
            cpu_shares: Some(512),
            cpuset_cpus: Some("0".to_owned()),
            pids: Some(9),
            blkio_weight: Some(100),
            ..ContainerSpec::default()
        };
        discard_limits(&[Controller::Memory], &mut spec);
        assert_eq!((spec.memory, spec.memory_reservation, spec.pids), (None, None, Some(9)));
        discard_limits(&Controller::ALL, &mut spec);
        assert!(limits(&spec, true).is_empty() && limits(&spec, false).is_empty());
    }
}
