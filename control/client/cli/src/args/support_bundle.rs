//! Arguments of `support-bundle`.
use clap::Args;
use shoal_common::Boxed;
use std::{io, path::PathBuf};

type Collector = fn(&SupportBundle) -> Boxed<'static, io::Result<Vec<u8>>>;

/// `support-bundle`.
#[derive(Args, Clone, Debug)]
pub struct SupportBundle {
    /// File to write, or - for STDOUT (default: shoal-support-TIME.tar.gz)
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// The daemon's --data-root, if the daemon is down and /etc/shoal/daemon.json does not set it
    #[arg(long, value_name = "DIR")]
    pub data_root: Option<PathBuf>,
    /// The daemon's --exec-root, if the daemon is down and /etc/shoal/daemon.json does not set it
    #[arg(long, value_name = "DIR")]
    pub exec_root: Option<PathBuf>,
    /// Builds this host's archive. Only the program that includes the daemon can set it.
    #[arg(skip)]
    pub without_daemon: Option<Collector>,
}
