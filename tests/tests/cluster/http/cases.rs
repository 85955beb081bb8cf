//! The cases of `tests/http/traefik.yaml`, whose results are those of the real Traefik.

use super::{managers, start_daemon};
use shoal_tests::Outcome;
use std::{env, path::Path, process::Command};

/// Where `try.py` has its client, its CA and its name server.
const OUTSIDE: &str = "192.0.2.1";
/// Maximum duration of all cases, in seconds.
const LIMIT: &str = "600";

#[test]
fn labels_give_the_results_that_they_give_with_traefik() {
    let cluster = managers(1);
    let (node, wire) = (cluster.node(0), cluster.wire());
    let add = ["ip", "address", "add", &format!("{OUTSIDE}/24"), "dev", "br0"];
    wire.run(&add).unwrap().ok().unwrap();
    node.set_resolver(OUTSIDE.parse().unwrap()).unwrap();
    node.stop_daemon().unwrap();
    start_daemon(node);
    super::whole(&cluster);

    let (docker, shoal) = (node.docker_command(), node.shoal_command().unwrap());
    let mut path = env::var_os("PATH").unwrap();
    if let Some(directory) = Path::new(docker.get_program()).parent() {
        path.push(":");
        path.push(directory);
    }
    let mut script = Command::new("timeout");
    script.args([LIMIT, "/usr/bin/python3", "-B"]);
    script.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("http/try.py"));
    script.arg("shoal").arg(shoal.get_args().last().unwrap());
    script.envs(docker.get_envs().filter_map(|(name, value)| Some((name, value?))));
    script.env("PATH", path).env("N1", node.docker_host());
    script.env("OUTSIDE", format!("nsenter --target {} --net", wire.holder()));
    Outcome::of(&mut script).unwrap().ok().unwrap();
}
