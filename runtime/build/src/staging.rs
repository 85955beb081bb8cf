//! Collects the contexts of a build one by one, for clients that do not send a single archive.

use crate::{
    builder::Builder,
    context::{self, Context, JobDirectory, directory_of},
    dockerfile::{Base, Dockerfile, Source, UsedPaths},
    error::{BuildError, IoContext},
    git::Repository,
    kept::{ContextKey, Kept, KeptList},
    options::{NamedContext, Options},
    places::remove,
    secrets::SecretSource,
};
use shoal_common::boxed;
use shoal_images::{Cancel, Rootfs, in_own_thread};
use std::{collections::BTreeSet, fs, io::Read, path::PathBuf, sync::Arc};

/// One of a build's contexts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slot {
    /// The main context.
    Main,
    /// The one that [`NamedContext::Directory`] names by this number.
    Named(usize),
}

/// A Dockerfile that was read before its contexts.
pub struct Outline(Dockerfile);

/// The directory of a build whose contexts are arriving. Dropping it deletes them.
#[derive(Clone)]
pub struct Staging {
    builder: Arc<Builder>,
    /// A thread that still writes keeps it, so that nothing appears after the deletion.
    directory: Arc<JobDirectory>,
}

impl From<Slot> for Source {
    fn from(slot: Slot) -> Source {
        match slot {
            Slot::Main => Source::Context,
            Slot::Named(number) => Source::Directory(number),
        }
    }
}

impl Outline {
    /// Reads the content of a Dockerfile.
    ///
    /// # Errors
    /// If it is not valid.
    pub fn read(content: &[u8], options: &Options) -> Result<Outline, BuildError> {
        context::parse(&context::text_of("the Dockerfile", content)?, options).map(Outline)
    }

    /// The images that the build needs.
    pub fn bases(&self) -> &[Base] {
        &self.0.bases
    }

    /// What the build reads of a context, unless a base has `ONBUILD` instructions.
    pub fn used_paths(&self, slot: Slot) -> UsedPaths {
        self.0.used_paths(slot.into())
    }

    /// The ids of the SSH agents that steps want to mount.
    pub fn ssh_agents(&self) -> BTreeSet<String> {
        self.0.ssh_agents()
    }

    /// The base and first step of each stage. Builds can share a step only if they share one of these.
    pub fn openings(&self) -> BTreeSet<String> {
        self.0.openings()
    }
}

#[boxed]
impl Staging {
    /// Takes a place among the node's builds.
    ///
    /// # Errors
    /// If Buildah is missing or too old, or the node has too many builds.
    pub async fn new(builder: Arc<Builder>) -> Result<Staging, BuildError> {
        in_own_thread(move || Ok(Staging { directory: Arc::new(builder.admit()?), builder })).await
    }

    /// Starts the list for a context that is unpacked with this key.
    ///
    /// # Errors
    /// If no thread can be started.
    pub async fn kept_list(&self, key: ContextKey) -> Result<KeptList, BuildError> {
        self.builder.blocking(move |builder| Ok(Kept::new(&builder.places, &key).list())).await
    }

    /// Replaces a context with the files of an archive. With a key, the archive must have a [`KeptList`].
    ///
    /// # Errors
    /// If the archive is not valid, the disk is nearly full, or a file that it leaves out is not in the cache.
    pub async fn unpack(
        &self,
        slot: Slot,
        tar: Box<dyn Read + Send>,
        key: Option<ContextKey>,
    ) -> Result<(), BuildError> {
        let cancel = Cancel::default();
        let _cancel_on_drop = cancel.on_drop();
        let staging = self.clone();
        let unpacked = in_own_thread(move || {
            let path = staging.path(slot);
            remove(&path)?;
            context::extract(&path, tar, &cancel)?;
            staging.builder.complete(key.as_ref(), &path, &cancel)
        });
        self.while_there_is_space(unpacked).await
    }

    /// Fetches a context from a Git repository. The client's secrets may have a token for it.
    ///
    /// # Errors
    /// If Git is missing or fails, or the disk is nearly full.
    pub async fn check_out(
        &self,
        slot: Slot,
        repository: &Repository,
        secrets: &dyn SecretSource,
    ) -> Result<(), BuildError> {
        let clone = self.directory.path.join("repository");
        self.while_there_is_space(repository.fetch(&clone, secrets)).await?;
        let staging = self.clone();
        let repository = repository.clone();
        in_own_thread(move || repository.move_files(&clone, &staging.path(slot))).await
    }

    /// Whether the main context has this text file.
    ///
    /// # Errors
    /// If it has something of this name that cannot be read.
    pub async fn has_file(&self, name: String) -> Result<bool, BuildError> {
        let path = self.path(Slot::Main);
        let read = move || {
            let root = Rootfs::open(&path).at("open", &path)?;
            Ok(context::read(&root, &name)?.is_some())
        };
        in_own_thread(read).await
    }

    /// The content of a Dockerfile in the main context.
    ///
    /// # Errors
    /// If there is no such file.
    pub async fn dockerfile(&self, name: String) -> Result<Vec<u8>, BuildError> {
        let path = self.path(Slot::Main);
        let read = move || {
            let root = Rootfs::open(&path).at("open", &path)?;
            let (_, text) = context::find_dockerfile(&root, Some(&name))?;
            Ok(text.into_bytes())
        };
        in_own_thread(read).await
    }
}

impl Staging {
    /// Ends the collection. Contexts that have got no files are empty.
    ///
    /// # Errors
    /// If their directories cannot be created.
    pub fn finish(self, outline: Outline, options: Options) -> Result<Context, BuildError> {
        let named = options.contexts.values().filter_map(|context| match context {
            NamedContext::Directory(number) => Some(Slot::Named(*number)),
            NamedContext::Image(_) => None,
        });
        for path in named.chain([Slot::Main]).map(|slot| self.path(slot)) {
            fs::create_dir_all(&path).at("create", &path)?;
        }
        Ok(Context { directory: self.directory, dockerfile: outline.0, options })
    }

    /// Refuses a context of this many bytes before it fills the disk that containers use, too.
    ///
    /// # Errors
    /// If it would not leave the disk's reserve free.
    pub fn check_space(&self, bytes: u64) -> Result<(), BuildError> {
        let (free, reserve) = self.builder.places.space();
        if bytes > free.saturating_sub(reserve) {
            tracing::debug!(bytes, free, reserve, "a context does not fit on the disk");
            return Err(BuildError::DiskFull);
        }
        Ok(())
    }

    fn path(&self, slot: Slot) -> PathBuf {
        directory_of(&self.directory.path, slot.into()).expect("a slot is never an image")
    }

    async fn while_there_is_space(
        &self,
        work: impl Future<Output = Result<(), BuildError>>,
    ) -> Result<(), BuildError> {
        tokio::select! {
            done = work => done,
            () = self.builder.disk_is_full() => Err(BuildError::DiskFull),
        }
    }
}
