//! Builds the `shoal` binary, which is the daemon, its helper processes and the command line. Users
//! and systemd run it, and the daemon runs it again for each helper. It must not start a thread
//! before it knows its mode, because a shim has to fork with only one.
//!
//! Tokio tasks of the daemon, besides those of the crates that it composes:
//!
//! - Until it ends: the server of metrics, the reload of the configuration at SIGHUP, the sender of spans, and
//!   those that delete unused images, old logs and the remains of moves, and those for standby copies and
//!   floating addresses. Another releases unused memory (`memory::idle`).
//! - Once after its start: loading the BPF programs, and starting containers by their restart policy.
//! - For a membership: one that follows role and certificate (`role`), one while the node joins
//!   (`membership::join_task`), and one while it cannot be resumed (`membership::resume`).
//! - One that reads the reports of a membership's proxies (`traffic`).
//! - One for each connection that a manager forwards to the API (`forwarding`).
use clap::{Arg, ArgAction, CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use std::{ffi::OsStr, path::PathBuf, process::ExitCode};

mod addresses;
mod arguments;
mod configuration;
mod daemon;
mod description;
mod docker_host;
mod docker_user;
mod doctor;
mod features;
mod forwarding;
mod generic;
mod host_check;
mod image_copies;
mod image_gc;
mod image_source;
mod installation;
mod kept_logs;
mod limits;
mod logging;
#[cfg(test)]
mod manual;
mod membership;
mod memory;
mod metrics;
#[cfg(target_env = "gnu")]
mod name_services;
mod presence;
mod record;
mod reference;
mod reload;
mod remount;
mod restore;
mod role;
mod roots;
mod sockets;
mod spans;
mod supervisor;
mod support_bundle;
mod teardown;
mod traffic;
mod version;
mod wsl;

use arguments::{DaemonArguments, NetCommand};
use configuration::Configuration;
use reload::Reload;
use version::VERSION;

/// A Docker-compatible container orchestrator with a built-in overlay network and service mesh.
#[derive(Parser)]
#[command(name = "shoal", version = VERSION, propagate_version = true)]
struct Cli {
    #[command(flatten)]
    connection: shoal_cli::Connection,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run this host's daemon
    #[command(arg = Arg::new("v").short('v').hide(true).action(ArgAction::Version))]
    Daemon(Box<DaemonArguments>),
    /// Check whether this host can be a node. Exit code 0: yes, 1: no, 2: not everything was checked
    Doctor(Box<doctor::DoctorArguments>),
    /// The process that carries the overlay and answers DNS; started by the daemon
    #[command(hide = true)]
    Net(NetCommand),
    /// Generate the autocompletion script for the specified shell
    Completion {
        /// Shell to generate the script for
        shell: Shell,
    },
    /// Write the manual pages
    #[command(hide = true)]
    ManPages {
        /// Directory for them
        directory: PathBuf,
    },
    #[command(flatten)]
    Client(shoal_cli::Command),
}

fn main() -> ExitCode {
    #[cfg(target_env = "gnu")]
    if cfg!(target_feature = "crt-static") {
        name_services::use_only_built_in();
    }
    #[cfg(target_env = "gnu")]
    memory::return_large_blocks();
    shoal_common::align_ticks();
    // Before any thread exists: the shim must not have threads, and the proxy gives up its privileges.
    let mut args = std::env::args_os().skip(1);
    match args.next().as_deref().and_then(OsStr::to_str) {
        Some("shim") => return shoal_containers::shim_main(args),
        Some("shim-exec") => return shoal_containers::exec_main(args),
        Some("supervisor") => {
            return supervisor::run(Cli::command).map_or_else(|e| fail(&e), |()| ExitCode::SUCCESS);
        }
        Some("watchdog") => {
            return supervisor::watchdog::run().map_or_else(|e| fail(&e), |()| ExitCode::SUCCESS);
        }
        Some("http") if args.next().is_some_and(|word| word == "serve") => {
            logging::start_in_child();
            return shoal_http::serve(&args.last().unwrap_or_default().to_string_lossy());
        }
        _ => {}
    }
    let cli: Cli = shoal_cli::parse();
    if let Command::Net(command) = cli.command {
        logging::start_in_child();
        limits::forbid_core_dumps();
        return shoal_net::run(command.into())
            .map_or_else(|e| fail(&e.into()), |()| ExitCode::SUCCESS);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error.into()),
    };
    let result = runtime.block_on(async {
        match cli.command {
            Command::Daemon(given) => {
                let all = std::env::args_os().collect();
                let configuration =
                    Configuration::new(Cli::command(), all, given.config_file).with_dockers_file();
                let arguments = configuration.read()?;
                if arguments.validate {
                    arguments.check()?;
                    eprintln!("configuration OK");
                    return Ok(ExitCode::SUCCESS);
                }
                logging::start_in_daemon(&arguments);
                if arguments.teardown {
                    return teardown::run(arguments).await.map(|()| ExitCode::SUCCESS);
                }
                limits::forbid_core_dumps();
                daemon::run(arguments, Reload::new(configuration)).await
            }
            Command::Net(_) => unreachable!("it has run above"),
            Command::Doctor(given) => {
                return doctor::run(Cli::command(), &cli.connection, &given).await;
            }
            Command::Completion { shell } => reference::completion(Cli::command(), shell),
            Command::ManPages { directory } => reference::man_pages(Cli::command(), &directory),
            Command::Client(shoal_cli::Command::SupportBundle(mut given)) => {
                given.without_daemon = Some(|given| support_bundle::collect(Cli::command(), given));
                let command = shoal_cli::Command::SupportBundle(given);
                return Ok(shoal_cli::run(cli.connection, command, VERSION).await);
            }
            Command::Client(command) => match command.restore() {
                Some(arguments) => restore::run(arguments).await,
                None => return Ok(shoal_cli::run(cli.connection, command, VERSION).await),
            },
        }
        .map(|()| ExitCode::SUCCESS)
    });
    // A blocking read of standard input (exec -i) must not delay the exit. And after a shutdown, a task
    // that returns from `block_in_place` would panic at its next timer.
    std::mem::forget(runtime);
    result.unwrap_or_else(|error| fail(&error))
}

fn fail(error: &anyhow::Error) -> ExitCode {
    eprintln!("shoal: {error:#}");
    ExitCode::FAILURE
}
