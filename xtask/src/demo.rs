//! Runs the demo and the benchmarks.

use crate::{
    cargo, docker, earlier::Earlier, machine, object, packages, process, setup, simulate,
    toolchain, workspace,
};
use anyhow::{Context as _, ensure};
use std::{env, os::unix::process::CommandExt as _, path::Path, process::Command};

pub(crate) fn demo(keep: bool, stop: bool) -> anyhow::Result<()> {
    if !packages::has_apt() {
        // The check below would mistake a missing tool for a missing privilege.
        setup::run(setup::Purpose::Demo)?;
    }
    machine::require_clusters()?;
    setup::build(setup::Purpose::Demo, false)?;
    let flags = [(keep, "--keep"), (stop, "--stop")];
    let args = flags.into_iter().filter(|(given, _)| *given).map(|(_, flag)| flag.to_owned());
    become_program("debug/shoal-demo", args.collect(), Vec::new())
}

pub(crate) fn bench(
    name: &str,
    part: Option<String>,
    earlier: Option<&str>,
    prebuilt: Option<&Path>,
    values: &[(&str, Option<String>)],
    flags: &[(bool, &str)],
) -> anyhow::Result<()> {
    let runs_kernel =
        |wanted: &str| name == "kernel" && part.as_deref().is_none_or(|part| part == wanted);
    let is_start = name == "control" && part.as_deref() == Some("start");
    ensure!(
        earlier.is_none() || is_start || runs_kernel("nodes"),
        "only `control start` and `kernel nodes` take --earlier"
    );
    let runs_daemons = name == "overlay" && matches!(part.as_deref(), Some("nat" | "lines"));
    let is_trouble = name == "lb" && part.as_deref() == Some("trouble");
    ensure!(
        prebuilt.is_none()
            || is_trouble
            || is_start
            || runs_daemons
            || ["footprint", "databases", "dns", "egress", "nodes", "runtime"].contains(&name),
        "only `footprint`, `databases`, `dns`, `egress`, `nodes`, `runtime`, \
         `control start`, `lb trouble`, `overlay nat` and `overlay lines` take --program"
    );
    let earlier = earlier.map(Earlier::find).transpose()?;
    // This benchmark needs neither the eBPF object, nor the daemon, nor root.
    let alone = name == "placement";
    if ["lb", "overlay", "kernel"].contains(&name) {
        packages::install(&[
            packages::Package::new("iperf3", "measures throughput"),
            packages::Package::new("nftables", "load balancer to compare with"),
            packages::Package::new("ethtool", "turns off offloads, like an older kernel"),
            packages::Package::new("wireguard-tools", "sets up the other WireGuards"),
        ])?;
    }
    let mut environment = Vec::new();
    match name {
        "placement" => setup::build_program("shoal-bench", "shoal-bench")?,
        // The overlay engine is part of the benchmark's program. The daemon is not built, as
        // optimising it takes long.
        "overlay" if !runs_daemons => {
            setup::run(setup::Purpose::Bench)?;
            object::provide()?;
            setup::other_wireguards()?;
            setup::build_program("shoal-bench", "shoal-bench")?;
        }
        // With a prebuilt program nothing needs optimising, because these drivers do little work.
        _ => setup::build(setup::Purpose::Bench, prebuilt.is_none())?,
    }
    environment.extend(prebuilt.map(|file| ("SHOAL_PROGRAM", file.display().to_string())));
    if name == "footprint" {
        packages::install(&[packages::Package::new("bpftool", "lists eBPF maps and programs")])?;
        let dockerd = docker::newest_daemon().context("there is no Docker to compare with")?;
        environment.push(("SHOAL_DOCKERD", dockerd.display().to_string()));
        // Writes count only on a disk, and /tmp is often in memory.
        environment.push(("TMPDIR", env::var("TMPDIR").unwrap_or_else(|_| "/var/tmp".to_owned())));
    }
    if name == "overlay" && part.as_deref() == Some("lines") {
        setup::wireguard_go()?;
    }
    if name == "lb" && !is_trouble {
        // Builds the baseline programs for the comparison.
        object::build(&toolchain::prepare()?)?;
    }
    if ["control", "dns", "runtime"].contains(&name) {
        docker::peers()?;
    }
    let runs_trouble = is_trouble || name == "lb" && part.is_none();
    if runs_trouble || ["http", "mesh", "databases"].contains(&name) {
        docker::http_peers()?;
    }
    if name == "http" {
        let traefik = docker::traefik().context("there is no Traefik to compare with")?;
        environment.push(("SHOAL_TRAEFIK", traefik.display().to_string()));
    }
    if name == "mesh" && part.as_deref().is_none_or(|part| part == "releases") {
        let build = ["build", "--package", "shoal-simulator", "--bin", "shoal-simulate"];
        process::run(cargo::command(&build).args(simulate::optimised()))?;
        let simulator = workspace::target().join("debug/shoal-simulate");
        environment.push(("SHOAL_SIMULATE", simulator.display().to_string()));
    }
    if runs_kernel("apps") {
        docker::applications()?;
    }
    if runs_kernel("apps") || name == "databases" {
        let postgres = docker::postgres().context("there is no PostgreSQL to measure")?;
        environment.push(("SHOAL_POSTGRES", postgres.display().to_string()));
    }
    if let Some(earlier) = earlier {
        environment.push(("SHOAL_EARLIER", earlier.optimised_program()?.display().to_string()));
    }
    if name == "dns" {
        docker::unbound()?;
    }
    if name == "runtime" && part.as_deref().is_none_or(|part| part == "buildx") {
        for (variable, path) in [
            ("SHOAL_BUILDX", docker::buildx()),
            ("SHOAL_NEWEST_DOCKER", docker::newest_client()),
            ("SHOAL_DOCKERD", docker::newest_daemon()),
        ] {
            environment.extend(path.map(|path| (variable, path.display().to_string())));
        }
    }
    if name == "runtime" {
        docker::image_tools()?;
        environment
            .extend(docker::compose().map(|file| ("SHOAL_COMPOSE", file.display().to_string())));
        environment.push(("SHOAL_SSHD", docker::ssh_server()?.display().to_string()));
        environment
            .extend(docker::postgres().map(|root| ("SHOAL_POSTGRES", root.display().to_string())));
    }
    let mut args = vec![name.to_owned()];
    args.extend(part);
    args.extend(
        values.iter().filter_map(|(flag, value)| Some(format!("{flag}={}", value.as_ref()?))),
    );
    args.extend(flags.iter().filter(|(given, _)| *given).map(|(_, flag)| (*flag).to_owned()));
    let program = if prebuilt.is_some() { "debug/shoal-bench" } else { "release/shoal-bench" };
    if alone {
        let program = workspace::target().join(program);
        let error = Command::new(&program).args(args).exec();
        return Err(error).with_context(|| format!("cannot start {}", program.display()));
    }
    become_program(program, args, environment)
}

/// Replaces this process, so that Ctrl-C reaches the program itself. The program then cleans up.
fn become_program(
    name: &str,
    args: Vec<String>,
    mut environment: Vec<(&str, String)>,
) -> anyhow::Result<()> {
    let program = workspace::target().join(name);
    environment.extend([
        ("PATH", workspace::path_with_tools()?),
        // The demo and the benchmarks parse the messages and numbers of other programs.
        ("LC_ALL", "C".to_owned()),
        ("SHOAL_DOCKER", docker::client()?.display().to_string()),
        ("SHOAL_PEERS", docker::peers_directory().display().to_string()),
    ]);
    let error = process::as_root(&program, &environment)?.args(args).exec();
    Err(error).with_context(|| format!("cannot start {}", program.display()))
}
