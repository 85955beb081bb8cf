//! Completions for shells and manual pages, made from the definition of the command line.
#[cfg(test)]
mod findings;
#[cfg(test)]
mod page;
#[cfg(test)]
mod tests;

use anyhow::{Context, Result};
use clap::Command;
use clap_complete::Shell;
use std::{
    fs,
    io::{ErrorKind, Write, stdout},
    path::Path,
};

/// Prints the completions for a shell.
pub(crate) fn completion(mut program: Command, shell: Shell) -> Result<()> {
    let name = program.get_name().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, name, &mut script);
    match stdout().write_all(&script) {
        // The reader has read enough, as in `shoal completion bash | head`.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written.context("print the completions"),
    }
}

/// Writes a manual page for each command that the help lists.
pub(crate) fn man_pages(program: Command, directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(shoal_cli::help::with_help(program), directory))
        .with_context(|| format!("write manual pages in {}", directory.display()))
}
