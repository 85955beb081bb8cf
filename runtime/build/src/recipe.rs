//! Writes the Dockerfile that Buildah gets for one stage, and prepares the files that it names.

use crate::{
    container::{self, Steps},
    context::directory_of,
    dockerfile::{Action, CopyStep, Files, MountKind, RunStep, Source, Step, quote},
    error::{BuildError, IoContext},
    files,
    output::{Alias, CACHED},
    places::entries,
    stages::Stages,
};
use serde_json::json;
use sha2::{Digest, Sha256};
use shoal_images::in_own_thread;
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The directory of a build that has files for the steps of its present stage.
pub(crate) const PREPARED: &str = "prepared";

/// One run of Buildah.
#[derive(Default)]
pub(crate) struct Recipe {
    pub(crate) lines: Vec<String>,
    /// The instructions as the user has written them, one for each step.
    pub(crate) steps: Vec<String>,
    pub(crate) flags: Vec<String>,
    /// The user's instructions for the lines that differ from them.
    pub(crate) aliases: Vec<Alias>,
    pub(crate) adjusted: Steps,
    /// Such as `[1/2] `, before each step in the output.
    pub(crate) prefix: String,
    /// The base's shell, if it has its own.
    pub(crate) shell: Option<Vec<String>>,
}

impl Recipe {
    pub(crate) async fn add(
        &mut self,
        step: Step<'_>,
        stages: &mut Stages<'_>,
    ) -> Result<(), BuildError> {
        let Step { instruction, action } = step;
        let line = match action {
            Action::Text(text) => Ok(text),
            Action::IfAny { patterns, line } => {
                if !has_match(stages, patterns).await? {
                    tracing::debug!(
                        line = instruction.number,
                        "leaving out a step: no file matches"
                    );
                    return Ok(());
                }
                Ok(line)
            }
            Action::Run(run) => self.run(run, stages).await,
            Action::Copy(copy) => self.copy(copy, stages).await,
        };
        let line = line.map_err(|error| match error {
            BuildError::Invalid(why) => {
                BuildError::Invalid(format!("line {} of the Dockerfile: {why}", instruction.number))
            }
            other => other,
        })?;
        self.push(line, &instruction.line);
        Ok(())
    }

    pub(crate) fn push(&mut self, line: String, shown: &str) {
        if line != shown {
            self.aliases.push(Alias { internal: line.clone(), shown: shown.to_owned() });
        }
        self.lines.push(line);
        self.steps.push(shown.to_owned());
    }

    /// Whether an `ADD` has a source that is, or may become, an address.
    pub(crate) fn may_download(&self) -> bool {
        let is_remote = |line: &String| ["://", "git@", "$"].iter().any(|sign| line.contains(sign));
        self.lines.iter().filter(|line| line.starts_with("ADD ")).any(is_remote)
    }

    /// What the client sees if the cache has all steps.
    pub(crate) fn cached_output(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (number, step) in (1..).zip(&self.steps) {
            lines.push(format!("{}Step {number}/{} : {step}\n", self.prefix, self.steps.len()));
            if number > 1 {
                lines.push(CACHED.to_owned());
            }
        }
        lines
    }

    /// Buildah finds a step in its cache by its text. So the text gets a digest of all its input.
    async fn run(&mut self, run: RunStep, stages: &Stages<'_>) -> Result<String, BuildError> {
        let mut hash = Sha256::new_with_prefix(format!("{run:?}"));
        let mut flags = String::new();
        for (index, mount) in run.mounts.iter().enumerate() {
            let fields = match &mount.kind {
                MountKind::Bind { from, path, .. } => {
                    if let Some(root) = directory_of(stages.directory(), *from) {
                        let path = PathBuf::from(path);
                        let cancel = stages.cancel.clone();
                        let digest = move || {
                            files::tree_digest(&root.join(files::source(&root, &path)?), &cancel)
                        };
                        hash.update(in_own_thread(digest).await?);
                        continue;
                    }
                    format!("bind,from={}", stages.image(*from))
                }
                MountKind::Cache { id, options, .. } => {
                    format!("cache,id={}{options}", container::cache_name(id))
                }
                MountKind::Secret { id, options, .. } => {
                    format!("secret,id={}{options}", quote(id).map_err(BuildError::Invalid)?)
                }
                MountKind::Tmpfs { .. } => continue,
            };
            flags.extend(["--mount=type=", &fields, ",target=", &container::parked(index), " "]);
        }
        let marker = container::parked(hex::encode(hash.finalize()));
        tracing::debug!(marker, mounts = run.mounts.len(), "a step's container will be adjusted");
        let line = format!("RUN --mount=type=tmpfs,target={marker} {flags}{}", run.rest);
        self.adjusted.insert(marker, Arc::new(run));
        Ok(line)
    }

    async fn copy(
        &mut self,
        copy: CopyStep,
        stages: &mut Stages<'_>,
    ) -> Result<String, BuildError> {
        let mut sources = vec!["*".to_owned()];
        let from = match copy.files {
            Files::Listed { from, paths } => {
                sources = paths;
                match directory_of(stages.directory(), from) {
                    Some(directory) => self.name(&directory),
                    None => stages.image(from).to_owned(),
                }
            }
            Files::Document { name, text, mode } => {
                let out = self.new_directory(stages)?;
                let file = out.join(name);
                fs::write(&file, text).at("write", &file)?;
                fs::set_permissions(&file, Permissions::from_mode(mode)).at("write", &file)?;
                self.name(&out)
            }
            Files::Selected(selection) => {
                let out = self.new_directory(stages)?;
                let name = self.name(&out);
                let from = selection.from;
                let cancel = stages.cancel.clone();
                let gather = move |root: &Path| files::gather(root, &selection, &out, &cancel);
                if !read(stages, from, gather).await? {
                    sources = vec![".".to_owned()];
                }
                name
            }
            Files::Download { url, sha256 } => download(stages, &url, &sha256).await?,
        };
        sources.push(copy.destination);
        Ok(format!("COPY --from={from} {}{}", copy.flags, json!(sources)))
    }

    fn new_directory(&self, stages: &Stages<'_>) -> Result<PathBuf, BuildError> {
        let path = stages.directory().join(PREPARED).join(self.lines.len().to_string());
        fs::create_dir_all(&path).at("create", &path)?;
        Ok(path)
    }

    /// Gives a directory a name for `--from` in the next line.
    fn name(&mut self, directory: &Path) -> String {
        let name = format!("shoal-files-{}", self.lines.len());
        self.flags.push(format!("--build-context={name}={}", directory.display()));
        name
    }
}

async fn has_match(stages: &Stages<'_>, patterns: Vec<String>) -> Result<bool, BuildError> {
    let cancel = stages.cancel.clone();
    let search = move |root: &Path| {
        let mut found = patterns.iter().map(|it| files::matches(root, it, false, &cancel));
        found.try_fold(false, |any, paths| Ok(any || !paths?.is_empty()))
    };
    read(stages, Source::Context, search).await
}

/// Calls `reader` with the root directory of a context or an image.
async fn read<T: Send + 'static>(
    stages: &Stages<'_>,
    from: Source,
    reader: impl FnOnce(&Path) -> Result<T, BuildError> + Send + 'static,
) -> Result<T, BuildError> {
    match directory_of(stages.directory(), from) {
        Some(root) => in_own_thread(move || reader(&root)).await,
        None => stages.buildah.read_image(stages.image(from), reader).await,
    }
}

/// Returns the id of an image that has only the checked file. Buildah fetches it in the build's network.
async fn download(stages: &mut Stages<'_>, url: &str, sha256: &str) -> Result<String, BuildError> {
    let word = quote(url).map_err(BuildError::Invalid)?;
    let mut recipe = Recipe { prefix: "[download] ".to_owned(), ..Recipe::default() };
    recipe.lines.push("FROM scratch".to_owned());
    recipe.push(format!("ADD {}", json!([word, "/"])), "ADD");
    let image = stages.run_buildah(recipe).await?;
    let digest = |root: &Path| {
        let file = entries(root).next().unwrap_or_default();
        files::file_digest(&file).at("read the download in", root)
    };
    let found = stages.buildah.read_image(&image, digest).await?;
    if found != sha256 {
        let text = format!("the download has the digest sha256:{found}, not sha256:{sha256}");
        return Err(BuildError::Invalid(text));
    }
    Ok(image)
}
