//! `swarm restore`: makes a manager from a backup, on a host whose daemon does not run.
//!
//! On the node that wrote the backup, everything but the cluster's state stays, so its containers go
//! on. On another host the node's membership is created, too.

mod images;

use crate::{
    addresses::{self, CONTROL_PORT},
    daemon,
    record::Record,
};
use anyhow::{Context, Result, anyhow, bail};
use shoal_cli::SwarmRestore;
use shoal_common::unless_missing;
use shoal_decisions::{
    backups::{choose_snapshot, future_warning, restorable},
    utc,
};
use shoal_identity::{CertificateDir, Identity, KeyLock};
use shoal_links::Links;
use shoal_manager::Restore;
use shoal_model::backups::STATE;
use shoal_restic::{Restic, ResticError};
use std::{
    fs,
    io::{self, ErrorKind},
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};
use zeroize::Zeroizing;

/// Restores this host's manager.
pub(crate) async fn run(arguments: &SwarmRestore) -> Result<()> {
    let restic = arguments.source.read()?.map(|repository| Restic { repository, cache: None });
    let (file, content) = fetch(arguments, restic.as_ref()).await?;
    let unlock_key = match Restore::is_locked(&content).with_context(|| file.to_string())? {
        true => Some(ask_unlock_key()?),
        false => None,
    };
    let mut backup = Restore::read(&content, unlock_key.as_deref())?;
    if let Some(restic) = &restic {
        backup.set_repository(restic.repository.clone());
    }
    let others = backup.other_managers();
    if !others.is_empty() && !arguments.force_new_cluster {
        bail!(
            "the backup has other managers: {}. While one of them has the swarm's state, join \
             this node to it instead. If all are permanently lost, repeat this with \
             --force-new-cluster",
            others.join(", ")
        );
    }

    let state_dir = arguments.data_root.join("swarm");
    create(&arguments.data_root, crate::roots::MODE)?;
    let _lock = daemon::lock(&arguments.data_root)?;
    create(&state_dir, 0o700)?;
    // A damaged one is replaced as well, but still says that this host is a node.
    let loaded = Record::load(&state_dir);
    let is_node = !matches!(loaded, Ok(None));
    let present = loaded.ok().flatten();
    let certificates = CertificateDir::new(&arguments.data_root);
    let lock = unlock_key.as_deref().map(KeyLock::of);
    // Files that cannot be read are replaced.
    if is_node && let Some(owner) = certificates.identity().ok().flatten() {
        check_owner(&backup, &owner)?;
    }
    let earlier = certificates.load_with(lock.as_ref()).ok().flatten();
    let record = record(arguments, &backup, present).await?;
    let certificate = backup.certificate(earlier.as_ref()).await?;
    if !is_node {
        backup.set_new_host();
    }
    if let Some(restic) = &restic {
        images::load(restic, &backup, &arguments.data_root).await?;
    }
    let revived = backup.revived();

    let (node, locked) = (backup.node_id().to_owned(), lock.is_some());
    let (tokens, former) = (backup.join_tokens()?.clone(), backup.hostname().to_owned());
    let (store, restored) = (state_dir.join("raft"), state_dir.join("raft.restored"));
    // An interrupted attempt may have left it.
    unless_missing(fs::remove_dir_all(&restored))
        .with_context(|| format!("remove {}", restored.display()))?;
    backup.write(&restored, record.advertise).await?;
    certificates.save_locked(&certificate, &Vec::from_iter(lock))?;
    let aside = move_aside(&store)?;
    fs::rename(&restored, &store).with_context(|| format!("create {}", store.display()))?;
    // Written last, as it makes this host a node.
    record.save(&state_dir)?;

    println!("Restored manager {node} from {file}.");
    if let Some(aside) = aside {
        println!("The previous state is in {}: remove it when all is well.", aside.display());
    }
    eprintln!(
        "WARNING: tasks that have started since the backup will be replaced. Requests to their \
         services may fail until the new tasks run."
    );
    revived.iter().for_each(|warning| eprintln!("WARNING: {warning}"));
    println!("Start the daemon: the node is then the swarm's only manager.");
    if locked {
        println!("Then unlock it with `shoal swarm unlock`.");
    }
    if restic.is_some() && !is_node {
        println!("This host takes the place of {former}, with its labels. Join the other hosts:");
        println!("  as managers: shoal join {} {}", tokens.manager, record.advertise);
        println!("  as workers:  shoal join {} {}", tokens.worker, record.advertise);
        println!("Then bring the volumes back with `shoal backup recover`.");
    } else if !others.is_empty() {
        println!("Promote others with `shoal node promote`: they were {}.", others.join(", "));
    }
    Ok(())
}

/// The name of the backup, and its content.
async fn fetch(
    arguments: &SwarmRestore,
    restic: Option<&Restic>,
) -> Result<(String, Zeroizing<Vec<u8>>)> {
    let Some(restic) = restic else {
        let file = arguments.file.as_ref().context("name a file or a repository")?;
        let content = fs::read(file).with_context(|| format!("read {}", file.display()))?;
        return Ok((file.display().to_string(), content.into()));
    };
    let explained = |error: ResticError| anyhow!("{error}; {}", error.remedy());
    restic.reach(false).await.map_err(explained)?;
    let all = restorable(&restic.snapshots_to_restore().await.map_err(explained)?);
    let snapshot = choose_snapshot(all.clone(), STATE, arguments.snapshot.as_deref(), "")
        .map_err(|why| anyhow!(why))?;
    if let Some(warning) = future_warning(&all, &snapshot, SystemTime::now().into()) {
        eprintln!("WARNING: {warning}.");
    }
    let name = format!("snapshot {:.8} of {}", snapshot.id, utc(snapshot.time));
    Ok((name, restic.read(&snapshot).await.map_err(explained)?))
}

/// The key is read from standard input, so that it is not in the shell's history.
fn ask_unlock_key() -> Result<String> {
    eprint!("Please enter unlock key: ");
    let mut key = String::new();
    io::stdin().read_line(&mut key).context("read the unlock key")?;
    Ok(key.trim().to_owned())
}

fn create(dir: &Path, mode: u32) -> Result<()> {
    let made = fs::DirBuilder::new().recursive(true).mode(mode).create(dir);
    made.and_then(|()| fs::set_permissions(dir, fs::Permissions::from_mode(mode)))
        .with_context(|| format!("create {}", dir.display()))
}

/// Refuses a backup that another node wrote, on a host that is a node already.
fn check_owner(backup: &Restore, present: &Identity) -> Result<()> {
    if present.node_id == backup.node_id() && present.cluster_id == backup.cluster_id()? {
        return Ok(());
    }
    bail!(
        "this host is node {} already, and the backup is of node {}: restore it on that node or on a \
         new one, or leave the present swarm first with `shoal swarm leave --force`",
        present.node_id,
        backup.node_id()
    )
}

/// The host's address, if it has only one.
async fn only_address(links: &Links, listen: SocketAddr) -> Result<SocketAddr> {
    let only = addresses::advertise(links, "", listen).await;
    only.context("specify the address of this node with --advertise-addr")
}

/// The node's membership: the present one, with the addresses that the arguments change.
async fn record(
    arguments: &SwarmRestore,
    backup: &Restore,
    present: Option<Record>,
) -> Result<Record> {
    let links = Links::new()?;
    let port = backup.address().map_or(CONTROL_PORT, |address| address.port());
    let listen = match (&arguments.listen_addr, &present) {
        (Some(text), _) => addresses::listen(&links, text).await?,
        (None, Some(present)) => present.listen(),
        (None, None) => SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port),
    };
    let advertise = match (&arguments.advertise_addr, &present, backup.address()) {
        (Some(text), ..) => addresses::advertise(&links, text, listen).await?,
        (None, Some(present), _) => present.advertise,
        (None, None, Some(earlier)) if addresses::is_own(&links, earlier.ip()).await? => earlier,
        // Another host has another address.
        (None, None, _) => only_address(&links, listen).await?,
    };
    let (data_path, public_port) = match (&arguments.data_path_addr, &present) {
        (Some(text), _) => addresses::data_path(&links, text, listen).await?,
        (None, Some(present)) if arguments.advertise_addr.is_none() => {
            (present.data_path, present.public_port)
        }
        _ => (advertise.ip(), None),
    };
    Ok(Record {
        listen: Some(addresses::listen_for(advertise.ip(), listen)),
        advertise,
        data_path,
        data_path_port: backup.data_path_port()?,
        public_port,
        local: addresses::behind(&links, data_path, listen, &[]).await?,
        origin: None,
        managers: vec![advertise],
        manager_names: Vec::new(),
    })
}

/// Renames the present store, if there is one. Returns its new path.
fn move_aside(store: &Path) -> Result<Option<PathBuf>> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let aside = store.with_extension(format!("replaced-{}", now.as_secs()));
    match fs::rename(store, &aside) {
        Ok(()) => Ok(Some(aside)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("rename {}", store.display())),
    }
}
