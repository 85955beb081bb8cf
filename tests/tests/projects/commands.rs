//! Compares the exit codes and output of `shoal compose` with those of Docker Compose.

use crate::{
    hosts::{Hosts, Side},
    stand_in::{BUSYBOX, IMAGE},
};
use anyhow::ensure;
use shoal_tests::Outcome;
use std::{fs, path::Path, thread};

const DIRECTORY: &str = "/srv";

pub(crate) fn compare(hosts: &Hosts) -> anyhow::Result<()> {
    let (control, ours) = thread::scope(|scope| {
        let control = scope.spawn(|| transcript(hosts, Side::Compose));
        let ours = transcript(hosts, Side::Outside);
        (control.join().expect("it does not panic"), ours)
    });
    let control = control?;
    let ours = ours?;
    ensure!(control.contains("=> 0 in hunter2"), "the control fails:\n{control}");
    let differing = control.lines().zip(ours.lines()).filter(|(control, ours)| control != ours);
    let differing = differing.map(|(control, ours)| format!("Compose: {control}\nShoal:   {ours}"));
    let errors = hosts.path_on(hosts.client(Side::Outside), Path::new(DIRECTORY));
    ensure!(
        control == ours,
        "commands differ:\n{}\n\n{}",
        Vec::from_iter(differing).join("\n"),
        fs::read_to_string(errors.join("Commands/src/errors"))?
    );
    println!("{} command lines match", control.lines().count());
    Ok(())
}

fn transcript(hosts: &Hosts, side: Side) -> anyhow::Result<String> {
    let mut command = hosts.client(side).command("env");
    command.args([
        "--ignore-environment",
        "--chdir",
        DIRECTORY,
        "PATH=/usr/bin",
        "HOME=/home/user",
    ]);
    command.args([format!("IMAGE={IMAGE}"), format!("BUSYBOX={BUSYBOX}")]);
    command.arg(format!("DOCKER_HOST={}", hosts.nodes(side)[0].docker_host()));
    command.args(["bash", "-c", include_str!("commands.sh"), "commands"]);
    match side {
        Side::Compose => command.arg(&hosts.compose),
        Side::Node | Side::Outside => command.arg(&hosts.shoal).arg("compose"),
    };
    Outcome::of(&mut command)?.ok()
}
