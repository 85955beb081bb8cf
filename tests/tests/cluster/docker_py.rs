//! The Docker SDK for Python on a node that is in no swarm. The calls are in `clients/docker_py.py`.

use crate::fixture::{SPARE, cluster};
use shoal_tests::{Outcome, provided};
use std::{path::Path, process::Command};

/// Maximum duration of one part, in seconds.
const LIMIT: &str = "120";

/// Runs these parts of the script.
fn check(parts: &[&str]) {
    let what = format!("the Docker SDK for Python: {}", parts.join(", "));
    let Some(package) = provided("SHOAL_DOCKER_PY", &what) else { return };
    let cluster = cluster();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/docker_py.py");
    for part in parts {
        let mut python = Command::new("timeout");
        python.args([LIMIT, "python3", "-B"]).arg(&script).arg(part);
        python.env("DOCKER_HOST", cluster.node(SPARE).docker_host()).env("PYTHONPATH", &package);
        python.env_remove("DOCKER_TLS_VERIFY").env_remove("DOCKER_CERT_PATH");
        Outcome::of(&mut python).unwrap().ok().unwrap();
    }
}

#[test]
fn a_program_gets_the_output_of_its_containers() {
    check(&["run", "execs"]);
}

#[test]
fn a_program_controls_a_container_in_the_background() {
    check(&["detached"]);
}

#[test]
fn a_program_copies_files_and_makes_images_of_containers() {
    check(&["archives", "images"]);
}

#[test]
fn a_program_builds_an_image() {
    check(&["build"]);
}

#[test]
fn a_program_watches_containers() {
    check(&["stats", "events", "node"]);
}

#[test]
fn a_program_uses_networks_and_volumes() {
    check(&["networks", "volumes"]);
}
