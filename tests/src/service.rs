//! Services as shown by the API, and access to their containers.

use crate::{Cluster, Node, Outcome, wait_for};
use anyhow::{Context as _, bail, ensure};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs,
    net::{IpAddr, Ipv4Addr},
    process::Command,
    time::Duration,
};

/// A running task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningTask {
    /// Task id.
    pub id: String,
    /// Index of its node in the cluster.
    pub node: usize,
    /// Id of its container.
    pub container: String,
    /// First process of its container, in this machine's process id namespace.
    pub pid: u32,
    /// Network id and IPv4 address, for each of its networks.
    pub addresses: Vec<(String, Ipv4Addr)>,
}

impl RunningTask {
    /// Returns a command that runs a program of this machine in the task's network namespace and control
    /// group.
    pub fn command(&self, program: impl AsRef<OsStr>) -> anyhow::Result<Command> {
        let groups = fs::read_to_string(format!("/proc/{}/cgroup", self.pid))?;
        let group = groups.lines().find_map(|line| line.strip_prefix("0::/"));
        let group = group.context("the container is in no cgroup v2 group")?;
        let root = shoal_lb::cgroup_root().context("no cgroup v2 file system")?;
        let mut command = Command::new("/bin/sh");
        command.args(["-ec", "echo $$ >\"$0\"; exec nsenter --target \"$@\""]);
        command.arg(root.join(group).join("cgroup.procs"));
        command.args([&self.pid.to_string(), "--net", "--"]).arg(program);
        Ok(command)
    }

    /// Returns the task's address on a network.
    pub fn address_on(&self, network: &str) -> anyhow::Result<Ipv4Addr> {
        let found = self.addresses.iter().find(|(id, _)| id == network);
        found.map(|(_, address)| *address).with_context(|| format!("{self:?} is not on {network}"))
    }
}

impl Cluster {
    /// Returns a decoded API object from the first node. Names have only letters, digits and
    /// dashes, so they need no encoding.
    pub fn object(&self, path: &str) -> anyhow::Result<Value> {
        let response = self.node(0).api("GET", path, "")?;
        if response.status != 200 {
            bail!("GET {path} answers {}: {}", response.status, response.body);
        }
        serde_json::from_str(&response.body).with_context(|| format!("GET {path}: no JSON"))
    }

    /// Returns the running tasks of a service whose desired state is `running`.
    pub fn running_tasks(&self, service: &str) -> anyhow::Result<Vec<RunningTask>> {
        self.listed_as_running(service)?.iter().map(|task| self.running_task(task)).collect()
    }

    fn listed_as_running(&self, service: &str) -> anyhow::Result<Vec<Value>> {
        let mut tasks = self.tasks_desired(service, "running")?;
        tasks.retain(|task| task["Status"]["State"] == "running");
        Ok(tasks)
    }

    fn tasks_desired(&self, service: &str, state: &str) -> anyhow::Result<Vec<Value>> {
        // Filters are JSON: {"service":{"NAME":true},"desired-state":{"STATE":true}}.
        let filters = format!(
            "%7B%22service%22%3A%7B%22{service}%22%3Atrue%7D%2C%22desired-state%22%3A%7B%22{state}\
             %22%3Atrue%7D%7D"
        );
        let tasks = self.object(&format!("/tasks?filters={filters}"))?;
        tasks.as_array().cloned().context("/tasks is no list")
    }

    /// Waits until exactly `count` tasks of a service run, without those that an update is replacing.
    pub fn wait_for_tasks(
        &self,
        service: &str,
        count: usize,
        bound: Duration,
    ) -> anyhow::Result<Vec<RunningTask>> {
        wait_for(&format!("{count} running tasks of {service}"), bound, || {
            let successors = self.tasks_desired(service, "ready")?;
            let slot = |task: &Value| task.get("Slot").unwrap_or(&task["NodeID"]).clone();
            let mut tasks = self.listed_as_running(service)?;
            tasks.retain(|task| successors.iter().all(|next| slot(next) != slot(task)));
            ensure!(tasks.len() == count, "{} run", tasks.len());
            tasks.iter().map(|task| self.running_task(task)).collect()
        })
    }

    /// Returns the VIP of a service on a network, both given by name.
    pub fn vip(&self, service: &str, network: &str) -> anyhow::Result<Ipv4Addr> {
        let network = self.network_id(network)?;
        let service = self.object(&format!("/services/{service}"))?;
        let vips = service.pointer("/Endpoint/VirtualIPs").and_then(Value::as_array);
        let vips = vips.context("the service has no virtual addresses")?;
        let vip = vips.iter().find(|vip| vip["NetworkID"] == network.as_str());
        address_of(vip.and_then(|vip| vip["Addr"].as_str()).context("it has no VIP there")?)
    }

    /// Returns a network's id.
    pub fn network_id(&self, name: &str) -> anyhow::Result<String> {
        let network = self.object(&format!("/networks/{name}"))?;
        Ok(network["Id"].as_str().context("a network without id")?.to_owned())
    }

    /// Runs a shell script in a task's container through `docker exec`.
    pub fn exec(&self, task: &RunningTask, script: &str) -> anyhow::Result<Outcome> {
        self.node(task.node).docker(&["exec", &task.container, "sh", "-c", script])
    }

    fn running_task(&self, task: &Value) -> anyhow::Result<RunningTask> {
        let text = |pointer: &str| {
            let value = task.pointer(pointer).and_then(Value::as_str);
            value.map(str::to_owned).with_context(|| format!("task without {pointer}: {task}"))
        };
        let node = self.object(&format!("/nodes/{}", text("/NodeID")?))?;
        let hostname = node.pointer("/Description/Hostname").and_then(Value::as_str);
        let node = self.nodes().iter().position(|n| Some(n.name()) == hostname);
        let node = node.with_context(|| format!("no node of ours is called {hostname:?}"))?;
        let container = text("/Status/ContainerStatus/ContainerID")?;
        let attachments = task["NetworksAttachments"].as_array().into_iter().flatten();
        let addresses = attachments.filter_map(|attachment| {
            let network = attachment.pointer("/Network/ID")?.as_str()?.to_owned();
            Some((network, address_of(attachment.pointer("/Addresses/0")?.as_str()?).ok()?))
        });
        Ok(RunningTask {
            id: text("/ID")?,
            pid: pid_of(self.node(node), &container)?,
            node,
            container,
            addresses: addresses.collect(),
        })
    }
}

fn pid_of(node: &Node, container: &str) -> anyhow::Result<u32> {
    // Uses the API directly, as this is called often, and starting the docker client costs more
    // than the answer.
    let response = node.api("GET", &format!("/containers/{container}/json"), "")?;
    if response.status != 200 {
        bail!("container {container}: {} {}", response.status, response.body);
    }
    let container: Value = serde_json::from_str(&response.body)?;
    let pid = container.pointer("/State/Pid").and_then(Value::as_u64).unwrap_or_default();
    match u32::try_from(pid) {
        Ok(0) | Err(_) => bail!("a container with the process number {pid}: {}", container["Id"]),
        Ok(pid) => Ok(pid),
    }
}

/// Returns the address part of a prefix such as `10.0.1.2/24`.
fn address_of(text: &str) -> anyhow::Result<Ipv4Addr> {
    let address = text.split('/').next().unwrap_or(text);
    address.parse().with_context(|| format!("{text} is no address"))
}

/// Returns the addresses in the output of busybox' nslookup. Empty if the name does not exist.
pub fn nslookup(output: &str) -> BTreeSet<IpAddr> {
    // The output starts with the server's own address and an empty line.
    let answer = output.split_once("\n\n").map_or("", |(_, answer)| answer);
    answer.lines().filter_map(|line| line.strip_prefix("Address: ")?.trim().parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_address_is_not_taken_for_an_answer() {
        let found = "Server:\t\t127.0.0.11\nAddress:\t127.0.0.11:53\n\n\
                     Name:\tweb\nAddress: 10.0.1.2\n\n*** Can't find web: No answer\n";
        assert_eq!(nslookup(found), BTreeSet::from(["10.0.1.2".parse().unwrap()]));
        let none = "Server:\t\t127.0.0.11\nAddress:\t127.0.0.11:53\n\n\
                    ** server can't find web: NXDOMAIN\n";
        assert!(nslookup(none).is_empty());
    }
}
