//! `backup`.

use super::FormatFlag;
use clap::{Args, Subcommand, ValueEnum};
use shoal_model::{Content, backups::Repository};
use std::{
    fs::File,
    io::{self, Read},
    path::PathBuf,
};

/// Most bytes of a password file or an env file.
const MAX_FILE: usize = 64 << 10;

/// Commands on scheduled backups. NAME is a volume, or `@state` for the cluster's state.
#[derive(Subcommand, Clone, Debug)]
pub enum BackupCommand {
    /// Accept an empty or much smaller backup as correct, and clear the warning
    Accept {
        /// Volume names
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Stop making backups and delete the stored repository password. Snapshots are kept
    Disable,
    /// Back up the cluster's state, and the volumes of services with the label shoal.backup
    Enable {
        /// Where to.
        #[command(flatten)]
        repository: RepositoryFlags,
        /// Schedule for the cluster's state, which is also saved after each volume (default @daily)
        #[arg(long, value_name = "SCHEDULE")]
        state: Option<String>,
        /// Retention for volumes without a retention label, such as daily=7,weekly=4 (default all)
        #[arg(long, value_name = "COUNTS")]
        keep: Option<String>,
    },
    /// List what is backed up, or the snapshots of one volume
    #[command(visible_alias = "list")]
    Ls {
        /// Volume name, or @state for the cluster's state
        name: Option<String>,
        /// List all snapshots in the repository, including those from removed services and other
        /// clusters
        #[arg(short, long, conflicts_with = "name")]
        all: bool,
        /// The format.
        #[command(flatten)]
        shown: FormatFlag,
    },
    /// After `swarm restore` on new hosts: remove the lost nodes, restore their volumes, resume backups
    Recover {
        /// Do not prompt for confirmation
        #[arg(short, long)]
        force: bool,
        /// Leave the backups paused, since the original cluster still uses the repository
        #[arg(long)]
        trial: bool,
    },
    /// Connect standard input and output to a request to a node; the leader gives this to restic
    #[command(hide = true)]
    Relay {
        /// Id of the node
        node: String,
        /// Method of the request
        method: RelayMethod,
        /// Path of the request
        path: String,
    },
    /// Restore a volume and its task's other data. The previous content is kept in separate volumes
    Restore {
        /// Volume name
        volume: String,
        /// Snapshot to restore (default: the newest)
        #[arg(long, value_name = "ID")]
        snapshot: Option<String>,
        /// Node to restore on (default: the node with the current copy, or one that can run the
        /// service)
        #[arg(long)]
        node: Option<String>,
        /// Restore only this volume, under a new name, so that the service can keep running
        #[arg(long = "as", value_name = "NAME")]
        rename: Option<String>,
    },
    /// Make backups now
    Run {
        /// Volume names, or @state for the cluster's state (default: all)
        names: Vec<String>,
    },
    /// Restore the newest snapshots for a test, and discard the result
    Test {
        /// Volume names, or @state for the cluster's state (default: all)
        names: Vec<String>,
    },
}

/// The requests of `backup relay`.
#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum RelayMethod {
    /// Downloads an archive
    Get,
    /// Downloads the archive of a resumable set, and continues after an outage
    Download,
    /// Deletes a set
    Delete,
    /// Uploads an archive
    Put,
    /// Sends JSON
    Post,
}

/// A repository of restic.
#[derive(Args, Clone, Debug)]
pub struct RepositoryFlags {
    /// restic repository, such as s3:HOST/BUCKET or sftp:USER@HOST:/PATH
    #[arg(long, value_name = "LOCATION", requires = "password_file", value_parser = location)]
    pub repository: Option<String>,
    /// File with the repository password. Keep a copy outside the cluster
    #[arg(long, value_name = "FILE", requires = "repository")]
    pub password_file: Option<PathBuf>,
    /// File with environment variables for restic (NAME=VALUE), such as S3 credentials
    #[arg(long, value_name = "FILE", requires = "repository")]
    pub env_file: Option<PathBuf>,
}

/// The daemon has another working directory.
fn location(text: &str) -> Result<String, String> {
    let bare = text.trim().trim_start_matches("local:");
    let is_whole = bare.starts_with('/') || bare.contains(':');
    is_whole
        .then(|| bare.to_owned())
        .ok_or_else(|| "a directory needs its absolute path".to_owned())
}

impl RepositoryFlags {
    /// Reads the files. `None` without the flags.
    ///
    /// # Errors
    /// With the name of a file that cannot be read.
    pub fn read(&self) -> io::Result<Option<Repository>> {
        let Some(location) = self.repository.clone() else { return Ok(None) };
        let content = |path: &Option<PathBuf>| {
            let Some(path) = path else { return Ok(Content::default()) };
            let mut bytes = Vec::with_capacity(MAX_FILE + 1);
            let why = match File::open(path)
                .and_then(|it| it.take(MAX_FILE as u64).read_to_end(&mut bytes))
            {
                Ok(..MAX_FILE) => return Ok(bytes.into()),
                Ok(_) => format!("it must be under {MAX_FILE} bytes"),
                Err(error) => error.to_string(),
            };
            Err(io::Error::other(format!("cannot read {}: {why}", path.display())))
        };
        let (password, environment) = (content(&self.password_file)?, content(&self.env_file)?);
        Ok(Some(Repository { location: location.into_bytes().into(), password, environment }))
    }
}
