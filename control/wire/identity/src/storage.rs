//! The node's certificate files under the data root.

use crate::{
    Identity, IdentityError, KeyLock, NodeCertificate, NodeKey, Trust,
    certificate::{MAX_CHAIN, MAX_PEM, ders_of},
    lock::{opened, sealed},
};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind, Read, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

const KEY: &str = "swarm-node.key";
const CERTIFICATE: &str = "swarm-node.crt";
const ROOT: &str = "swarm-root-ca.crt";

/// The directory `DATA_ROOT/swarm/certificates`. The files change atomically: a new directory is
/// written next to it and exchanged with it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateDir(PathBuf);

impl CertificateDir {
    /// The directory under this data root. Accesses no file.
    pub fn new(data_root: &Path) -> CertificateDir {
        CertificateDir(data_root.join("swarm/certificates"))
    }

    /// Its path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Writes key, certificate and root, and waits until they are on the disk.
    pub fn save(&self, node: &NodeCertificate) -> Result<(), IdentityError> {
        self.save_locked(node, &[])
    }

    /// Writes the files with the key encrypted for each of the locks. Without a lock it is
    /// unencrypted.
    pub fn save_locked(
        &self,
        node: &NodeCertificate,
        locks: &[KeyLock],
    ) -> Result<(), IdentityError> {
        let parent = self.0.parent().expect("new() gave it one");
        fs::create_dir_all(parent).map_err(at("create the directory", parent))?;
        let fresh = self.0.with_extension("new");
        remove(&fresh)?; // an interrupted save may have left it
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&fresh)
            .map_err(at("create the directory", &fresh))?;
        write(&fresh.join(KEY), 0o600, &sealed(node.key().pem(), locks))?;
        write(&fresh.join(CERTIFICATE), 0o644, node.pem())?;
        write(&fresh.join(ROOT), 0o644, &node.trust().pem())?;
        sync(&fresh)?;
        let old = self.0.try_exists().map_err(at("look for", &self.0))?;
        let flags = if old { RenameFlags::EXCHANGE } else { RenameFlags::NOREPLACE };
        renameat_with(CWD, &fresh, CWD, &self.0, flags)
            .map_err(|e| at("replace", &self.0)(e.into()))?;
        sync(parent)?;
        remove(&fresh)
    }

    /// Reads and checks the files. `None` if there are none, because this host is not a node.
    pub fn load(&self) -> Result<Option<NodeCertificate>, IdentityError> {
        self.load_with(None)
    }

    /// Reads and checks the files; `lock` decrypts an encrypted key.
    pub fn load_with(
        &self,
        lock: Option<&KeyLock>,
    ) -> Result<Option<NodeCertificate>, IdentityError> {
        let [key, certificate, root] = [KEY, CERTIFICATE, ROOT].map(|name| self.0.join(name));
        match (read(&key)?, read(&certificate)?, read(&root)?) {
            (None, None, None) => Ok(None),
            (None, ..) => Err(IdentityError::Incomplete(key)),
            (_, None, _) => Err(IdentityError::Incomplete(certificate)),
            (_, _, None) => Err(IdentityError::Incomplete(root)),
            (Some(key), Some(certificate), Some(root)) => NodeCertificate::new(
                NodeKey::from_pem(&opened(key, lock)?)?,
                &certificate,
                Trust::from_pem(&root)?,
            )
            .map(Some),
        }
    }

    /// The node that the certificate names, without a check of the other files. Needs no lock. `None`
    /// if there is no certificate.
    pub fn identity(&self) -> Result<Option<Identity>, IdentityError> {
        let Some(pem) = read(&self.0.join(CERTIFICATE))? else { return Ok(None) };
        Identity::of(&ders_of("node certificate", &pem, MAX_CHAIN)?[0]).map(Some)
    }

    /// Removes the directory when the node leaves its cluster. A missing directory is not an error.
    pub fn remove(&self) -> Result<(), IdentityError> {
        remove(&self.0)?;
        remove(&self.0.with_extension("new"))
    }
}

fn remove(dir: &Path) -> Result<(), IdentityError> {
    match fs::remove_dir_all(dir) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(at("remove", dir)(e)),
        _ => Ok(()),
    }
}

fn write(path: &Path, mode: u32, text: &str) -> Result<(), IdentityError> {
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)
        .and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()))
        .map_err(at("write", path))
}

fn sync(dir: &Path) -> Result<(), IdentityError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(at("write", dir))
}

fn read(path: &Path) -> Result<Option<Zeroizing<String>>, IdentityError> {
    let file = match File::open(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.map_err(at("read", path))?,
    };
    // Allocated at full size: growing would leave copies of the key in memory.
    let mut text = Zeroizing::new(String::with_capacity(MAX_PEM + 1));
    file.take(MAX_PEM as u64 + 1).read_to_string(&mut text).map_err(at("read", path))?;
    Ok(Some(text))
}

fn at(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    move |source| IdentityError::File { action, path: path.to_owned(), source }
}
