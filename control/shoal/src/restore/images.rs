//! Loads the images that were saved with a state. That happens before the daemon starts, so no node
//! asks a registry for their names.
use anyhow::{Result, anyhow, ensure};
use shoal_decisions::backups::{choose_snapshot, images};
use shoal_images::{ImageStore, Reference};
use shoal_manager::Restore;
use shoal_model::backups::{IMAGE_PREFIX, Snapshot};
use shoal_restic::Restic;
use std::{
    fs::{self, File},
    io::{BufReader, Seek},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};
use tokio::io::AsyncWriteExt;

/// An image that cannot be loaded is a warning, because the rest of the cluster is still of use.
pub(super) async fn load(restic: &Restic, backup: &Restore, data_root: &Path) -> Result<()> {
    let wanted = images(backup.state());
    if wanted.is_empty() {
        return Ok(());
    }
    let store = ImageStore::open(&data_root.join("images"))?;
    let all =
        Vec::from_iter(restic.snapshots_to_restore().await?.into_iter().map(|one| one.snapshot));
    for (id, names) in &wanted {
        let shown = names.first().unwrap_or(id);
        let loaded = async {
            if store.resolve(id).is_err() {
                let series = format!("{IMAGE_PREFIX}{id}");
                let snapshot = choose_snapshot(all.clone(), &series, None, backup.cluster_id()?);
                let snapshot = snapshot.map_err(|why| anyhow!(why))?;
                let archive = BufReader::new(download(restic, &snapshot, data_root).await?);
                // A worker may have written the archive, so only the state gives names.
                let no_names = |name: &Reference| Err(format!("its archive has the name {name}"));
                store.load_admitted(archive, &Default::default(), &no_names)?;
                ensure!(store.resolve(id).is_ok(), "its archive has another image");
                println!("Restored image {shown}.");
            }
            for name in names.iter().filter(|name| store.resolve(name).is_err()) {
                store.tag(id, name)?;
            }
            Ok(())
        };
        if let Err(error) = loaded.await {
            eprintln!("WARNING: cannot restore image {shown}: {error:#}. Build or load it again.");
        }
    }
    Ok(store.sync()?)
}

/// The file has no name, so an interrupted restore leaves nothing behind.
async fn download(restic: &Restic, snapshot: &Snapshot, directory: &Path) -> Result<File> {
    let path = directory.join("restored-image.tar");
    let mut file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&path)?;
    fs::remove_file(&path)?;
    let mut writer = tokio::fs::File::from_std(file.try_clone()?);
    restic.dump(snapshot, &mut writer, &|_| {}).await?;
    writer.flush().await?;
    file.rewind()?;
    Ok(file)
}
