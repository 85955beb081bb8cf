//! Control groups that count and limit the CPU time of the daemons and their helper processes.
//! Containers and the benchmark itself are outside them.

use crate::usage::counter;
use anyhow::Context as _;
use shoal_tests::{Cluster, Node};
use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

/// Where a host with cgroup v1 has its CPU controller.
const V1_CPU_ROOT: &str = "/sys/fs/cgroup/cpu";
const V1_QUOTA: &str = "cpu.cfs_quota_us";
/// The kernel's default period for CPU quotas.
const PERIOD_MICROS: f64 = 100_000.0;

pub(super) struct Cgroups {
    /// A group of version 2, with a child for each node.
    all: PathBuf,
    /// The group for the limit, if the CPU controller is of version 1.
    v1_cpu: Option<PathBuf>,
}

impl Cgroups {
    pub(super) fn create(cluster: &Cluster) -> anyhow::Result<Cgroups> {
        let name = cluster.reserve_cgroup("daemons")?;
        let all = shoal_lb::cgroup_root().context("no cgroup v2 file system")?.join(&name);
        for node in cluster.nodes() {
            fs::create_dir_all(all.join(node.name()))?;
        }
        let v1_root = Path::new(V1_CPU_ROOT);
        let v1_cpu = v1_root.join(V1_QUOTA).exists().then(|| v1_root.join(&name));
        if let Some(group) = &v1_cpu {
            fs::create_dir(group)?;
        }
        Ok(Cgroups { all, v1_cpu })
    }

    /// Writes a script that runs `program` in the groups of the node on which it is started.
    pub(super) fn write_launcher(&self, path: &Path, program: &Path) -> anyhow::Result<()> {
        let mut script = "#!/bin/sh -e\n".to_owned();
        script += &format!("echo $$ >'{}'/$(hostname)/cgroup.procs\n", self.all.display());
        if let Some(group) = &self.v1_cpu {
            script += &format!("echo $$ >'{}/cgroup.procs'\n", group.display());
        }
        script += &format!("exec '{}' \"$@\"\n", program.display());
        fs::write(path, script)?;
        Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
    }

    pub(super) fn cpu_seconds(&self) -> anyhow::Result<f64> {
        cpu_seconds(&self.all)
    }

    pub(super) fn cpu_seconds_of(&self, node: &Node) -> anyhow::Result<f64> {
        cpu_seconds(&self.all.join(node.name()))
    }

    pub(super) fn processes_of(&self, node: &Node) -> anyhow::Result<Vec<u32>> {
        let list = fs::read_to_string(self.all.join(node.name()).join("cgroup.procs"))?;
        Ok(list.lines().map(str::parse).collect::<Result<_, _>>()?)
    }

    /// Limits all nodes together to this many cores, or lifts the limit.
    pub(super) fn limit(&self, cores: Option<f64>) -> anyhow::Result<()> {
        let quota = cores.map(|cores| format!("{:.0}", cores * PERIOD_MICROS));
        let written = match &self.v1_cpu {
            Some(group) => fs::write(group.join(V1_QUOTA), quota.as_deref().unwrap_or("-1")),
            None => fs::write(self.all.join("cpu.max"), quota.as_deref().unwrap_or("max")),
        };
        written.context("cannot set the nodes' CPU quota")
    }
}

fn cpu_seconds(group: &Path) -> anyhow::Result<f64> {
    Ok(counter(&fs::read_to_string(group.join("cpu.stat"))?, "usage_usec")? as f64 / 1e6)
}
