//! `network invite` and `connect` on other systems than Linux.
use crate::{
    client::Client,
    error::{CliError, CliResult},
};
use std::path::Path;

pub(crate) async fn invite(
    _: &Client,
    _: String,
    _: String,
    _: i64,
    _: Option<String>,
) -> CliResult<()> {
    Err(CliError::usage("this command needs Linux: run it on a manager, as by `ssh HOST shoal …`"))
}

pub(crate) async fn connect(_: &Path, _: bool) -> CliResult<()> {
    Err(CliError::usage("this command needs Linux: import the file into WireGuard's app"))
}
