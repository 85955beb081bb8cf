//! `RUN` with mounts, here-documents or a network of its own. Pure.

use super::{
    Source, Stage,
    instruction::{Document, Instruction},
    scope::Scope,
    steps::Action,
    words::boolean,
};
use std::collections::{BTreeMap, BTreeSet};

/// A `RUN` whose container has to be adjusted.
#[derive(Debug)]
pub(crate) struct RunStep {
    /// What Buildah gets after the mounts: other flags, and the command.
    pub(crate) rest: String,
    /// Replaces that command.
    pub(crate) script: Option<Script>,
    pub(crate) mounts: Vec<Mount>,
    /// Paths of `VOLUME`. Buildah 1.28 mounts something there, and so loses what the step writes.
    pub(crate) volumes: BTreeSet<String>,
    pub(crate) is_offline: bool,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Script {
    /// Text for the stage's shell.
    Shell(String),
    /// A file that begins with `#!`.
    Program(String),
}

#[derive(Debug, PartialEq)]
pub(crate) struct Mount {
    /// An absolute path. `None` for a secret that is only a variable.
    pub(crate) target: Option<String>,
    pub(crate) kind: MountKind,
}

/// `options` are further fields for Buildah, each after a comma.
#[derive(Debug, PartialEq)]
pub(crate) enum MountKind {
    Bind { from: Source, path: String, is_writable: bool },
    Cache { id: String, is_locked: bool, options: String },
    Secret { id: String, variable: Option<String>, options: String },
    Tmpfs { size: Option<String> },
}

pub(super) fn translate(
    instruction: &Instruction,
    stage: &Stage,
    scope: &Scope<'_>,
) -> Result<Action, String> {
    if instruction.flags.is_empty() && instruction.documents.is_empty() && scope.volumes.is_empty()
    {
        return Ok(Action::Text(instruction.written.clone()));
    }
    let mut mounts = Vec::new();
    for text in instruction.values("mount") {
        mounts.extend(mount(text, stage, scope).map_err(|why| format!("--mount={text}: {why}"))?);
    }
    let network = instruction.value("network").map(|word| scope.expand(word)).transpose()?;
    let is_offline = match network.as_deref() {
        // As for Buildah, the host is the network that the client has chosen for the build.
        None | Some("default" | "host") => false,
        Some("none") => true,
        Some(other) => return Err(format!("--network={other}: use default, none or host")),
    };
    if let Some(mode) = instruction.value("security").filter(|mode| *mode != "sandbox") {
        return Err(format!("--security={mode} needs BuildKit: use a docker-container builder"));
    }
    let script = match &instruction.documents[..] {
        [] => None,
        [only] if only.word == instruction.arguments && only.text.starts_with("#!") => {
            Some(Script::Program(only.text.clone()))
        }
        [only] if only.word == instruction.arguments => Some(Script::Shell(only.text.clone())),
        all => Some(Script::Shell(with_documents(&instruction.arguments, all))),
    };
    let command = if script.is_some() { "here-document" } else { &instruction.arguments };
    let rest = instruction.flags_without(&["mount", "network", "security"]) + command;
    Ok(Action::Run(RunStep { rest, script, mounts, volumes: scope.volumes.clone(), is_offline }))
}

/// A line followed by its here-documents, as a shell reads them.
pub(super) fn with_documents(line: &str, documents: &[Document]) -> String {
    let after = documents.iter().flat_map(|document| ["\n", &document.text, &document.name]);
    [line].into_iter().chain(after).collect()
}

/// The fields of `--mount` by their usual names, with their variables not yet replaced.
pub(super) fn fields(text: &str) -> BTreeMap<String, String> {
    let text = text.replace(['"', '\''], "");
    let fields = text.split(',').filter(|field| !field.is_empty()).map(|field| {
        let (key, value) = field.split_once('=').unwrap_or((field, "true"));
        let key = key.to_ascii_lowercase();
        let usual = match key.as_str() {
            "src" => "source",
            "dst" | "destination" => "target",
            "readonly" => "ro",
            "readwrite" => "rw",
            other => other,
        };
        (usual.to_owned(), value.to_owned())
    });
    fields.collect()
}

/// `None` for an optional SSH agent, which no client can send.
fn mount(text: &str, stage: &Stage, scope: &Scope<'_>) -> Result<Option<Mount>, String> {
    let mut fields = fields(text);
    let from = fields.remove("from").map(|word| stage.sources[&word]);
    let mut take = |key: &str| fields.remove(key).map(|word| scope.expand(&word)).transpose();
    let mut switch = |key: &str| take(key)?.map(|text| boolean(&text)).transpose();
    let is_writable = switch("rw")?.or(switch("ro")?.map(|is_read_only| !is_read_only));
    let is_required = switch("required")?.unwrap_or(false);
    let mut options = String::new();
    for key in ["mode", "uid", "gid"] {
        let Some(number) = take(key)? else { continue };
        number.parse::<u32>().map_err(|_| format!("{key} must be a number, not {number:?}"))?;
        options.extend([",", key, "=", &number]);
    }
    let is_locked = match take("sharing")?.map(|it| it.to_ascii_lowercase()).as_deref() {
        None | Some("shared") => false,
        Some("locked" | "private") => true,
        Some(_) => return Err("sharing must be shared, locked or private".to_owned()),
    };
    let id = take("id")?.filter(|id| !id.is_empty());
    let source = take("source")?;
    let given_target = take("target")?;
    let absolute = scope.absolute(given_target.as_deref().unwrap_or_default());
    let mut target = Some(absolute.clone());
    let kind = match (take("type")?.map(|it| it.to_ascii_lowercase()).as_deref(), from) {
        (None | Some("bind"), _) => MountKind::Bind {
            from: from.unwrap_or(Source::Context),
            path: source.unwrap_or_default(),
            is_writable: is_writable.unwrap_or(false),
        },
        // A cache may return to its initial content at any time.
        (Some("cache"), Some(from)) => MountKind::Bind {
            from,
            path: source.unwrap_or_default(),
            is_writable: is_writable.unwrap_or(true),
        },
        (Some("cache"), None) => {
            options.extend((is_writable == Some(false)).then_some(",ro"));
            MountKind::Cache { id: id.unwrap_or(absolute), is_locked, options }
        }
        (Some("tmpfs"), _) => MountKind::Tmpfs { size: take("size")? },
        (Some("secret"), _) => {
            let name = given_target.as_deref().and_then(|path| path.rsplit('/').next());
            let id = source.or(id).or(name.map(str::to_owned));
            let id = id.ok_or("a secret needs an id or a target")?;
            let variable = take("env")?;
            if given_target.is_none() {
                target = variable.is_none().then(|| format!("/run/secrets/{id}"));
            }
            options.extend(is_required.then_some(",required=true"));
            MountKind::Secret { id, variable, options }
        }
        (Some("ssh"), _) if is_required => {
            return Err("an SSH agent needs BuildKit: pass the key with --secret, or use a \
                docker-container builder"
                .to_owned());
        }
        (Some("ssh"), _) => return Ok(None),
        (Some(_), _) => return Err("type must be bind, cache, tmpfs, secret or ssh".to_owned()),
    };
    // Files that were written for Podman ask for SELinux labels.
    if let Some(unknown) = fields.keys().find(|key| !["z", "relabel"].contains(&key.as_str())) {
        return Err(format!("unknown option {unknown}"));
    }
    if target.as_deref() == Some("/") {
        return Err("cannot mount at /: set a target or a WORKDIR".to_owned());
    }
    Ok(Some(Mount { target, kind }))
}
