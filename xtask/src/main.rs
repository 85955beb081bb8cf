//! `cargo xtask`: set-up, build, demo, tests, releases and benchmarks.

// A newer compiler may deny these, which must not stop the README's commands.
#![warn(future_incompatible)]

mod advisories;
mod architecture;
mod btf;
mod capture;
mod cargo;
mod checks;
mod demo;
mod docker;
mod docs;
mod durations;
mod earlier;
mod examples;
mod fault_matrix;
mod first_steps;
mod fuzz;
mod machine;
mod macos;
mod needs;
mod object;
mod outcome;
mod package;
mod packages;
mod process;
mod progress;
mod projects;
mod real_time;
mod release;
mod releases;
mod setup;
mod shared_clusters;
mod simulate;
mod soak;
mod suites;
mod tally;
mod test;
mod test_programs;
mod test_runs;
mod toolchain;
mod vm;
mod workspace;

use architecture::Architecture;
use clap::{ArgGroup, Parser};
use std::{path::PathBuf, process::ExitCode};

/// Developer tasks for a clone of Shoal, also used by CI.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
enum Task {
    /// Install what all test suites and the eBPF programs need; quick when all of it is there
    Setup,
    /// Build the `shoal` program, and the eBPF programs in it if they were changed
    Build {
        /// With optimisation
        #[arg(long)]
        release: bool,
    },
    /// Make a Debian package and a bill of materials below `target/package`
    Package {
        #[command(flatten)]
        given: package::Given,
        /// For this architecture instead of this machine's, below `target/package/ARCH`
        #[arg(long)]
        arch: Option<Architecture>,
        /// Also make a tarball and an RPM with a static program, which is linked a second time
        #[arg(long, visible_alias = "rpm")]
        tarball: bool,
        /// Then install them in bare Debian roots, upgrade, return and remove them: some minutes
        #[arg(long)]
        check: bool,
        /// Upgrade from the last release, or from this release, commit, program or package
        #[arg(
            long,
            value_name = "REV|FILE",
            num_args = 0..=1,
            default_missing_value = earlier::LAST_RELEASE,
            requires = "check"
        )]
        earlier: Option<String>,
    },
    /// Install the last commit with `cargo install --git`, and serve a stack outside the clone
    FirstSteps(first_steps::Options),
    /// Print the program's bill of materials (CycloneDX), without building it
    Sbom {
        /// For this architecture instead of this machine's
        #[arg(long)]
        arch: Option<Architecture>,
    },
    /// Build the documentation as a searchable site in `target/site`
    Docs {
        /// Base URL for links to files outside `docs/` (default: this clone)
        #[arg(long, value_name = "URL")]
        source_url: Option<String>,
    },
    /// Fetch the RustSec database, and check the locked crates against it
    Advisories,
    /// Check that the client compiles for macOS
    Macos,
    /// Check a release, and gather its packages and checksums in `target/assets`
    Release(release::Options),
    /// Show a three-node cluster that serves, on this machine
    Demo {
        /// Leave the cluster up and print how to use it
        #[arg(long, conflicts_with = "stop")]
        keep: bool,
        /// Remove a cluster that --keep left
        #[arg(long)]
        stop: bool,
    },
    /// Run the crates' tests and the cluster tests of the main job
    Test(test::Options),
    /// Run the tests that depend on the kernel, the demo or the package in a virtual machine
    #[command(group = ArgGroup::new("whole").args(["demo", "host", "cluster"]))]
    Vm {
        /// Version of one of Debian's cloud kernels
        #[arg(long, value_name = "VERSION", default_value = "6.1")]
        kernel: String,
        /// Run the demo instead of tests
        #[arg(long, conflicts_with = "filter")]
        demo: bool,
        /// Boot a whole Debian instead, install the package, serve a stack, reboot, serve it again
        #[arg(long, conflicts_with_all = ["filter", "overlay_engine"])]
        host: bool,
        /// Give that host 512 MB, and run a manager with the proxy and ten services on it instead
        #[arg(long, requires = "host", conflicts_with_all = ["demo", "cluster", "filter"])]
        small: bool,
        /// Set up three machines over SSH instead, upgrade them, and check traffic on emulated cards
        #[arg(long, conflicts_with_all = ["kernel", "arch", "filter", "overlay_engine"])]
        cluster: bool,
        #[command(flatten)]
        cluster_options: vm::cluster::Options,
        /// Architecture of the host, if it is not this machine's
        #[arg(long, requires = "host", conflicts_with = "demo")]
        arch: Option<Architecture>,
        /// What carries the demo's packets between nodes: auto, kernel or userspace
        #[arg(long, value_name = "ENGINE", requires = "demo")]
        overlay_engine: Option<String>,
        /// Let the demo's nodes or the hosts run this program instead of building one
        #[arg(long, value_name = "FILE", requires = "whole", value_parser = workspace::existing_file)]
        program: Option<PathBuf>,
        /// Run only the tests whose name contains this
        #[arg(long, value_name = "NAME")]
        filter: Option<String>,
    },
    /// Simulate whole clusters: `--seed N [--events]` runs one seed, `--hours N` or `--seeds N`
    /// many, `--saved` those that found an error before
    Simulate {
        /// Arguments of the simulator; `--help` lists them
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Run five real nodes under random actions and faults, and check what their clients see
    Soak(soak::Options),
    /// Run Compose projects with Docker Compose and as stacks, and compare what their containers see
    Projects(projects::Options),
    /// Fuzz the parsers, guided by their coverage
    Fuzz(fuzz::Options),
    /// Run a benchmark
    Bench {
        /// Name of the benchmark: `lb` compares the load balancer with others, `overlay` compares the
        /// tunnel with other WireGuards, `control` measures the control plane on real clusters, `scale`
        /// the load of many simulated nodes on real managers, `placement` the scheduler in memory,
        /// `runtime` images and containers, `dns` the name server of a container, `http` the HTTP proxy,
        /// `mesh` requests between services, `kernel` compares every path with the kernel's own,
        /// `footprint` measures what an idle node costs,
        /// `databases` readiness checks and waiting connections, `nodes` many real daemons,
        /// `egress` traffic to the outside with a list of allowed names, and through an exit
        name: String,
        /// Run only this part: of `control` `services`, `failover`, `loss`, `writes` or `start`, of `lb`
        /// `xdp`, `host` or `trouble`, of `overlay`
        /// `throughput`, `links`, `latency`, `peers`, `nat` or `lines`, of `runtime` `pull`, `spread`, `start`,
        /// `bundle`, `run`, `memory`, `move`, `build`, `project`, `update` or `release`, of `mesh` `requests`, `releases` or `wake`, of `kernel`
        /// `apps`, `nodes` or `rates`, of `databases` `queries`, `switchover`, `wake` or `connect`.
        /// For the benchmark `nodes`, the number of nodes: 4 to 200, by default 100
        part: Option<String>,
        /// Also write the results to this file. For `lb trouble`, `cargo run -p shoal-bench chart FILE`
        /// then prints the overload as an SVG chart
        #[arg(long, value_name = "FILE")]
        json: Option<String>,
        /// Fail if an aim is missed
        #[arg(long)]
        check: bool,
        /// Make the runs shorter, to check that the benchmark works
        #[arg(long)]
        quick: bool,
        /// Run at full size (only `scale`)
        #[arg(long, conflicts_with = "quick")]
        full: bool,
        /// Of `kernel apps` or `kernel nodes`: only these workloads, such as `redis` or `nginx-16k-32`.
        /// Of `lb trouble`: only some of `calm`, `slow`, `hangs`, `errors`, `resets`, `udp` and `overload`
        #[arg(long, value_name = "NAME,…")]
        only: Option<String>,
        /// Of `lb trouble`: the number of runs, by default 5
        #[arg(long, value_name = "N")]
        runs: Option<String>,
        /// Of `kernel apps` or `kernel nodes`: only some of `vxlan`, `engine`, `default`, `trusted` and `earlier`
        #[arg(long, value_name = "SIDE,…")]
        sides: Option<String>,
        /// Of `control start` or `kernel nodes`: compare
        /// with the last release, or with this commit or program
        #[arg(long, value_name = "REV|FILE", num_args = 0..=1, default_missing_value = earlier::LAST_RELEASE)]
        earlier: Option<String>,
        /// Of `footprint`, `databases`, `dns`, `egress`, `nodes`, `runtime`, `control start`, `lb trouble`,
        /// `overlay nat` or `lines`: measure this program instead of building one
        #[arg(long, value_name = "FILE", value_parser = workspace::existing_file)]
        program: Option<PathBuf>,
    },
}

fn main() -> ExitCode {
    match run(Task::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Prints cause and remedy without a backtrace, as this is for users.
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(task: Task) -> anyhow::Result<()> {
    match task {
        Task::Setup => {
            let suites = suites::Suites::read()?;
            needs::Selection::of_items(suites.items(&suites::Suite::ALL)).provide()?;
            setup::Checkers::get()?;
            toolchain::prepare()?;
            println!("All that building and testing need is here.");
            Ok(())
        }
        Task::Build { release } => setup::build(setup::Purpose::Build, release),
        Task::Package { given, arch, tarball, check, earlier } => {
            package::run(&given, Architecture::or_native(arch)?, tarball, check, earlier.as_deref())
        }
        Task::FirstSteps(options) => first_steps::run(&options),
        Task::Sbom { arch } => package::print_bill(Architecture::or_native(arch)?),
        Task::Docs { source_url } => docs::build(source_url),
        Task::Advisories => advisories::run(),
        Task::Macos => macos::check(),
        Task::Release(options) => release::run(&options),
        Task::Demo { keep, stop } => demo::demo(keep, stop),
        Task::Test(options) => test::run(&options),
        Task::Vm { cluster: true, cluster_options, program, .. } => {
            vm::cluster::run(&cluster_options, program.as_deref())
        }
        Task::Vm { host: true, small, kernel, arch, program, .. } => {
            let check = if small { vm::host::Check::Small } else { vm::host::Check::Installation };
            vm::host::run(check, &kernel, Architecture::or_native(arch)?, program.as_deref())
        }
        Task::Vm { kernel, demo, overlay_engine, program, filter, .. } => {
            let engine = overlay_engine.as_deref().unwrap_or("auto");
            let demo = demo.then_some(vm::Demo { engine, program: program.as_deref() });
            vm::run(&kernel, demo, filter.as_deref())
        }
        Task::Fuzz(options) => fuzz::run(&options),
        Task::Simulate { arguments } => simulate::run(&arguments),
        Task::Projects(options) => projects::run(&options),
        Task::Soak(options) => soak::run(&options),
        Task::Bench {
            name,
            part,
            json,
            check,
            quick,
            full,
            only,
            runs,
            sides,
            earlier,
            program,
        } => {
            let flags = [(check, "--check"), (quick, "--quick"), (full, "--full")];
            let values = [("--json", json), ("--only", only), ("--runs", runs), ("--sides", sides)];
            demo::bench(&name, part, earlier.as_deref(), program.as_deref(), &values, &flags)
        }
    }
}
