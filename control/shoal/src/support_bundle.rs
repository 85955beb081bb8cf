//! `shoal support-bundle` on a host whose daemon is down.
use crate::{configuration::Configuration, version::VERSION};
use clap::Command;
use shoal_cli::SupportBundle;
use shoal_common::{Boxed, boxed};
use shoal_support_bundle::Host;
use std::{ffi::OsString, io};

/// Returns this host's archive. `command` is the whole program's.
pub(crate) fn collect(
    command: Command,
    given: &SupportBundle,
) -> Boxed<'static, io::Result<Vec<u8>>> {
    let host = host(command, given).map_err(io::Error::other);
    boxed(async move { shoal_support_bundle::without_daemon(host?).await })
}

fn host(command: Command, given: &SupportBundle) -> anyhow::Result<Host> {
    let words = ["shoal", "daemon"].map(OsString::from).to_vec();
    let defaults = Configuration::of_flags(command.clone(), words.clone())?;
    let configuration = Configuration::new(command, words, defaults.config_file.clone());
    // An invalid file may be the reason why the daemon is down.
    let daemon = configuration.read().unwrap_or(defaults);
    Ok(Host {
        version: VERSION.to_owned(),
        data_root: given.data_root.clone().unwrap_or(daemon.data_root),
        exec_root: given.exec_root.clone().unwrap_or(daemon.exec_root),
    })
}
