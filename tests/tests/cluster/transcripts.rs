//! The commands of the docker client, with what they print: `tests/transcripts/*.txt`.
//!
//! Each file is run on a new node. One test runs all of them with Docker's own daemon, so that they
//! really have what Docker prints.

use anyhow::Context as _;
use shoal_tests::{Cluster, Node, Outcome, Transcript, provided, skip, web_image};
use std::{
    env, fs,
    path::{Path, PathBuf},
};

/// Version of the docker client and daemon that print what the transcripts have.
const VERSION: &str = "28.";

/// Maximum duration of a command, in seconds.
const LIMIT: &str = "60";

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("transcripts")
}

/// Docker's programs in a run against Shoal, and in one against Docker.
const CLIENT: &str = "{{.Client.Version}}";
const CLIENT_AND_DAEMON: &str = "{{.Client.Version}} {{.Server.Version}}";

/// Whether Docker's programs have the version of the transcripts. Others use other words.
fn versions_fit(node: &Node, format: &str, what: &str) -> bool {
    let versions = node.docker(&["version", "--format", format]).unwrap().ok().unwrap();
    let fit = versions.split(' ').all(|version| version.starts_with(VERSION));
    if !fit {
        let reason = format!("Docker's programs must be of version {VERSION}x, and are {versions}");
        skip(what, &reason);
    }
    fit
}

/// Runs a command in a shell on the node, in the directory `here`. `docker` is the tested client,
/// and `$PROGRAMS` the directory `tests/programs`.
fn run(node: &Node, here: &Path, script: &str) -> anyhow::Result<Outcome> {
    let docker = node.docker_command();
    let mut command = node.command("timeout");
    for (name, value) in docker.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command.env("PROGRAMS", Path::new(env!("CARGO_MANIFEST_DIR")).join("programs"));
    command.env("DOCKER_CONFIG", here.join(".docker"));
    if let Some(client) = Path::new(docker.get_program()).parent().filter(|path| path.is_absolute())
    {
        let path = env::var("PATH").unwrap_or_default();
        command.env("PATH", format!("{}:{path}", client.display()));
    }
    command.args([LIMIT, "sh", "-c", &format!("cd \"$0\" || exit\n{script}")]).arg(here);
    let mut outcome = Outcome::of(&mut command)?;
    // Docker has its own paths. Those of a node in tests are below a temporary directory.
    let paths = [
        (here.to_owned(), "<here>"),
        (node.data_root(), "/var/lib/docker"),
        (node.exec_root(), "/var/run/docker"),
    ];
    for (path, replacement) in paths {
        let path = path.to_str().context("the temporary directory's name is not UTF-8")?;
        for text in [&mut outcome.stdout, &mut outcome.stderr] {
            *text = text.replace(path, replacement);
        }
    }
    Ok(outcome)
}

/// Runs a transcript on the only node of a cluster. Returns the differences.
fn differences(cluster: &Cluster, file: &Path, daemon: &str) -> anyhow::Result<String> {
    cluster.load_image(&web_image()?)?;
    let here = cluster.directory().join("here");
    fs::create_dir(&here)?;
    let text = fs::read_to_string(file).with_context(|| format!("{}", file.display()))?;
    Transcript::parse(&text, daemon).differences(|script| run(cluster.node(0), &here, script))
}

/// Runs a transcript with Shoal.
fn check(name: &str) {
    let cluster = Cluster::builder().nodes(1).start().unwrap();
    if !versions_fit(cluster.node(0), CLIENT, &format!("the transcript {name}")) {
        return;
    }
    let file = directory().join(format!("{name}.txt"));
    let found = differences(&cluster, &file, "shoal").unwrap();
    assert!(found.is_empty(), "- expected, + printed by Shoal:\n{found}");
}

#[test]
fn containers_live_as_with_docker() {
    check("containers");
}

#[test]
fn an_inspection_shows_what_dockers_shows() {
    check("inspect");
}

#[test]
fn containers_print_as_with_docker() {
    check("output");
}

#[test]
fn files_are_copied_as_with_docker() {
    check("files");
}

#[test]
fn images_are_handled_as_with_docker() {
    check("images");
}

#[test]
fn networks_and_volumes_of_a_node_are_like_dockers() {
    check("networks");
}

#[test]
fn a_network_plugin_gets_the_calls_that_docker_makes() {
    check("plugins");
}

#[test]
fn a_node_describes_itself_like_docker() {
    check("system");
}

#[test]
fn a_swarm_is_managed_as_with_docker() {
    check("swarm");
}

#[test]
fn docker_itself_prints_what_the_transcripts_say() {
    const WHAT: &str = "the transcripts, with Docker's own daemon";
    let Some(programs) = provided("SHOAL_DOCKERD", WHAT) else { return };
    let mut found = String::new();
    for entry in fs::read_dir(directory()).unwrap() {
        let file = entry.unwrap().path();
        let cluster = Cluster::builder().nodes(1).without_daemons().start().unwrap();
        cluster.node(0).start_dockerd(&programs, &[]).unwrap();
        if !versions_fit(cluster.node(0), CLIENT_AND_DAEMON, WHAT) {
            return;
        }
        found += &differences(&cluster, &file, "docker").unwrap();
    }
    assert!(found.is_empty(), "- expected, + printed by Docker:\n{found}");
}
