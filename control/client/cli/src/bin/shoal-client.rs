//! The commands of `shoal` without its daemon, for machines that are no nodes. It builds on macOS, too.

use clap::{CommandFactory, Parser};
use std::{process::ExitCode, sync::LazyLock};

/// The product's version is that of the crate with the daemon.
static VERSION: LazyLock<&str> = LazyLock::new(|| {
    let mut lines = include_str!("../../../../shoal/Cargo.toml").lines();
    lines.find_map(|line| line.strip_prefix("version = ")).unwrap_or_default().trim_matches('"')
});

/// The Shoal client. It connects to the daemon that you select with -H or a context.
#[derive(Parser)]
#[command(name = "shoal", version = *VERSION)]
struct Cli {
    #[command(flatten)]
    connection: shoal_cli::Connection,
    #[command(subcommand)]
    command: shoal_cli::Command,
}

fn main() -> std::io::Result<ExitCode> {
    let cli: Cli = shoal_cli::parse();
    if cli.command.restore().is_some() {
        Cli::command()
            .error(clap::error::ErrorKind::InvalidSubcommand, "run this on the node")
            .exit();
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let code = runtime.block_on(shoal_cli::run(cli.connection, cli.command, &VERSION));
    // A blocking read of standard input (exec -i) must not delay the exit.
    runtime.shutdown_background();
    Ok(code)
}
