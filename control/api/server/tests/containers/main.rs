//! The API over real containers. This program is also their shim, hence a main of its own.
#![expect(clippy::unwrap_used, reason = "a test, though with a main of its own")]
mod cluster;
#[path = "../fixture/mod.rs"]
mod fixture;
mod node;

use libtest_mimic::{Arguments, Trial};
use std::process::ExitCode;

const TESTS: [(&str, fn()); 2] = [
    ("docker_works_on_images_and_containers", node::docker_works_on_images_and_containers),
    (
        "docker_works_on_the_containers_of_all_nodes",
        cluster::docker_works_on_the_containers_of_all_nodes,
    ),
];

fn main() -> ExitCode {
    let mut args = std::env::args_os().skip(1);
    match args.next().as_deref().and_then(|a| a.to_str()) {
        Some("shim") => return shoal_containers::shim_main(args),
        Some("shim-exec") => return shoal_containers::exec_main(args),
        _ => {}
    }
    let trials = TESTS.map(|(name, test)| {
        Trial::test(name, move || {
            test();
            Ok(())
        })
    });
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    libtest_mimic::run(&arguments, trials.into()).exit_code()
}
