//! `version` and `info`.
use crate::{
    client::Client,
    commands::inspect::template,
    error::CliResult,
    text::{at, binary_size, list, number},
};
use serde_json::{Value, json};

/// Prints by a template. Returns false if there is none.
fn formatted(format: Option<&str>, value: impl FnOnce() -> Value) -> CliResult<bool> {
    let Some(template) = template(format)? else { return Ok(false) };
    println!("{}", template.render(&value())?);
    Ok(true)
}

/// This program's architecture by Go's name, which Docker uses.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

pub(crate) async fn version(client: &Client, format: Option<&str>) -> CliResult<()> {
    let version = client.program_version();
    let commit = version.split_once('+').map_or("", |(_, commit)| commit);
    if format.is_some() {
        let server: Value = client.get("/version").await?;
        let own =
            json!({ "Version": version, "GitCommit": commit, "ApiVersion": client.version() });
        formatted(format, || json!({ "Client": own, "Server": server }))?;
        return Ok(());
    }
    println!("Client:");
    println!(" Version:           {version}");
    println!(" API version:       {}", client.version());
    println!(" Git commit:        {commit}");
    println!(" OS/Arch:           {}/{}", std::env::consts::OS, architecture());
    let v: Value = client.get("/version").await?;
    println!("\nServer: {}", at(&v, "/Platform/Name"));
    println!(" Engine:");
    println!("  Version:          {}", at(&v, "/Version"));
    let min = at(&v, "/MinAPIVersion");
    println!("  API version:      {} (minimum version {min})", at(&v, "/ApiVersion"));
    println!("  Git commit:       {}", at(&v, "/GitCommit"));
    println!("  OS/Arch:          {}/{}", at(&v, "/Os"), at(&v, "/Arch"));
    println!("  Kernel version:   {}", at(&v, "/KernelVersion"));
    for component in list(&v, "/Components").iter().filter(|c| at(c, "/Name") != "Engine") {
        println!(" {}:", at(component, "/Name"));
        println!("  Version:          {}", at(component, "/Version"));
        println!("  Git commit:       {}", at(component, "/Details/GitCommit"));
    }
    Ok(())
}

pub(crate) async fn info(client: &Client, format: Option<&str>) -> CliResult<()> {
    let i: Value = client.get("/info").await?;
    if formatted(format, || i.clone())? {
        return Ok(());
    }
    println!("Server:");
    println!(" Containers: {}", number(&i, "/Containers"));
    println!("  Running: {}", number(&i, "/ContainersRunning"));
    println!("  Paused: {}", number(&i, "/ContainersPaused"));
    println!("  Stopped: {}", number(&i, "/ContainersStopped"));
    println!(" Images: {}", number(&i, "/Images"));
    println!(" Server Version: {}", at(&i, "/ServerVersion"));
    println!(" Storage Driver: {}", at(&i, "/Driver"));
    for pair in list(&i, "/SystemStatus") {
        println!(" {}: {}", at(pair, "/0"), at(pair, "/1"));
    }
    println!(" Logging Driver: {}", at(&i, "/LoggingDriver"));
    println!(" Cgroup Driver: {}", at(&i, "/CgroupDriver"));
    swarm(&i);
    println!(" Kernel Version: {}", at(&i, "/KernelVersion"));
    println!(" Operating System: {}", at(&i, "/OperatingSystem"));
    println!(" OSType: {}", at(&i, "/OSType"));
    println!(" Architecture: {}", at(&i, "/Architecture"));
    println!(" CPUs: {}", number(&i, "/NCPU"));
    println!(" Total Memory: {}", binary_size(number(&i, "/MemTotal")));
    println!(" Name: {}", at(&i, "/Name"));
    println!(" ID: {}", at(&i, "/ID"));
    println!(" Docker Root Dir: {}", at(&i, "/DockerRootDir"));
    for (name, field) in [("HTTP", "/HttpProxy"), ("HTTPS", "/HttpsProxy"), ("No", "/NoProxy")] {
        if !at(&i, field).is_empty() {
            println!(" {name} Proxy: {}", at(&i, field));
        }
    }
    if !list(&i, "/Labels").is_empty() {
        println!(" Labels:");
        for label in list(&i, "/Labels") {
            println!("  {}", label.as_str().unwrap_or_default());
        }
    }
    for warning in list(&i, "/Warnings").iter().filter_map(Value::as_str) {
        eprintln!("{warning}");
    }
    Ok(())
}

fn swarm(i: &Value) {
    let state = at(i, "/Swarm/LocalNodeState");
    println!(" Swarm: {state}");
    if state == "inactive" || state == "locked" {
        return;
    }
    println!("  NodeID: {}", at(i, "/Swarm/NodeID"));
    if !at(i, "/Swarm/Error").is_empty() {
        println!("  Error: {}", at(i, "/Swarm/Error"));
    }
    let manager = i.pointer("/Swarm/ControlAvailable").and_then(Value::as_bool).unwrap_or(false);
    println!("  Is Manager: {}", if manager { "true" } else { "false" });
    if manager && at(i, "/Swarm/Error").is_empty() {
        println!("  ClusterID: {}", at(i, "/Swarm/Cluster/ID"));
        println!("  Managers: {}", number(i, "/Swarm/Managers"));
        println!("  Nodes: {}", number(i, "/Swarm/Nodes"));
        let pools = list(i, "/Swarm/Cluster/DefaultAddrPool").iter().filter_map(Value::as_str);
        println!("  Default Address Pool: {}", pools.collect::<Vec<_>>().join(" "));
        println!("  SubnetSize: {}", number(i, "/Swarm/Cluster/SubnetSize"));
        println!("  Data Path Port: {}", number(i, "/Swarm/Cluster/DataPathPort"));
    }
    println!("  Node Address: {}", at(i, "/Swarm/NodeAddr"));
    let managers = list(i, "/Swarm/RemoteManagers");
    if !managers.is_empty() {
        println!("  Manager Addresses:");
        for manager in managers {
            println!("   {}", at(manager, "/Addr"));
        }
    }
}
