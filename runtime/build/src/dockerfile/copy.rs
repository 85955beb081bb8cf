//! `COPY` and `ADD`. Pure.

use super::{
    Source, Stage,
    instruction::{Document, Instruction},
    mode::ModeChange,
    scope::Scope,
    steps::Action,
    words::{boolean, expand_document, list, resolve_modifiers},
};

/// Flags that Buildah never gets. `--link` only lets BuildKit reuse a layer on another base.
const TRANSLATED: [&str; 5] = ["link", "from", "parents", "exclude", "checksum"];
pub(crate) const WILDCARDS: [char; 3] = ['*', '?', '['];
/// Endings of the files that `ADD` usually unpacks.
const ARCHIVES: [&str; 8] = [".tar", ".gz", ".tgz", ".bz2", ".tbz2", ".xz", ".txz", ".zst"];

/// A `COPY` from somewhere else than the context as it is.
#[derive(Debug)]
pub(crate) struct CopyStep {
    /// Flags for Buildah, each followed by a blank.
    pub(crate) flags: String,
    pub(crate) files: Files,
    /// With its variables, which Buildah replaces.
    pub(crate) destination: String,
}

#[derive(Debug)]
pub(crate) enum Files {
    /// Paths that Buildah finds by itself.
    Listed {
        from: Source,
        paths: Vec<String>,
    },
    Selected(Selection),
    Document {
        name: String,
        text: String,
        mode: u32,
    },
    /// `sha256` is the digest that the file must have, in hex.
    Download {
        url: String,
        sha256: String,
    },
}

/// Files that have to be gathered for Buildah.
#[derive(Clone, Debug)]
pub(crate) struct Selection {
    pub(crate) from: Source,
    pub(crate) patterns: Vec<String>,
    pub(crate) excluded: Vec<String>,
    pub(crate) keeps_parents: bool,
    pub(crate) mode: ModeChange,
}

impl CopyStep {
    pub(super) fn everything(from: Source) -> CopyStep {
        let files = Files::Listed { from, paths: vec!["/".to_owned()] };
        CopyStep { flags: String::new(), files, destination: "/".to_owned() }
    }
}

pub(super) fn translate(
    instruction: &Instruction,
    stage: &Stage,
    scope: &Scope<'_>,
) -> Result<Vec<Action>, String> {
    let keyword = &instruction.keyword;
    let flag = |name| instruction.value(name).map(|word| scope.expand(word)).transpose();
    let mut paths = paths(instruction, scope)?;
    let has_sources = paths.len() > 1 || !instruction.documents.is_empty();
    let Some(destination) = paths.pop().filter(|_| has_sources) else {
        return Err(format!("{keyword} requires at least two arguments"));
    };
    let symbolic = flag("chmod")?.filter(|mode| !mode.bytes().all(|it| it.is_ascii_digit()));
    let mut translated = TRANSLATED.to_vec();
    translated.extend(symbolic.is_some().then_some("chmod"));
    let mut flags = instruction.flags_without(&translated);
    let excluded = instruction.values("exclude").map(|word| scope.expand(word));
    let selection = Selection {
        from: instruction.value("from").map_or(Source::Context, |word| stage.sources[word]),
        patterns: paths.iter().map(|word| scope.expand(word)).collect::<Result<_, _>>()?,
        excluded: excluded.collect::<Result<_, _>>()?,
        keeps_parents: flag("parents")?.map_or(Ok(false), |text| boolean(&text))?,
        mode: symbolic.as_deref().map(str::parse).transpose()?.unwrap_or_default(),
    };
    let is_selective = selection.keeps_parents || !selection.excluded.is_empty();
    let adds = |kind: fn(&str) -> bool| {
        keyword == "ADD" && selection.patterns.iter().any(|pattern| kind(pattern))
    };
    if adds(is_repository) || is_selective && (adds(is_url) || adds(is_archive)) {
        // Only a newer Buildah can do these. An older one would store a repository's web page,
        // so it gets a flag that it rejects.
        let guard = if adds(is_repository) { "--keep-git-dir=false " } else { "" };
        let flags = instruction.flags_without(&["link"]);
        return Ok(vec![Action::Text(format!("ADD {guard}{flags}{}", instruction.arguments))]);
    }
    if symbolic.is_some() && adds(is_url) {
        flags = format!("{flags}--chmod={:o} ", selection.mode.apply(0o600, false));
    } else if symbolic.is_some() && adds(is_archive) {
        return Err("--chmod must be octal for an archive".to_owned());
    }
    let step = |files| {
        Action::Copy(CopyStep { flags: flags.clone(), files, destination: destination.clone() })
    };
    let mut actions = Vec::new();
    if let Some(checksum) = flag("checksum")? {
        actions.push(step(download(&selection.patterns, &checksum)?));
    } else if paths.is_empty() {
        // It has only here-documents.
    } else if is_selective || symbolic.is_some() && !adds(is_url) {
        actions.push(step(Files::Selected(selection.clone())));
    } else if selection.from == Source::Context {
        paths.push(destination.clone());
        let line = format!("{keyword} {flags}{}", serde_json::json!(paths));
        let patterns = selection.patterns.clone();
        let is_optional = patterns.iter().all(|it| it.contains(WILDCARDS) && !is_url(it));
        actions.push(if is_optional {
            Action::IfAny { patterns, line }
        } else {
            Action::Text(line)
        });
    } else {
        actions.push(step(Files::Listed { from: selection.from, paths }));
    }
    for document in &instruction.documents {
        actions.push(step(file_of(document, &selection.mode, scope)?));
    }
    Ok(actions)
}

/// The sources without here-documents, and then the destination.
fn paths(instruction: &Instruction, scope: &Scope<'_>) -> Result<Vec<String>, String> {
    let escape = scope.file.escape;
    let mut text = instruction.arguments.clone();
    for document in &instruction.documents {
        text = text.replacen(&document.word, "", 1);
    }
    list(&text, escape)
        .iter()
        .map(|word| resolve_modifiers(word, &scope.variables, escape))
        .collect()
}

fn file_of(document: &Document, mode: &ModeChange, scope: &Scope<'_>) -> Result<Files, String> {
    let name = document.name.clone();
    if name.contains('/') || ["", ".", ".."].contains(&name.as_str()) {
        return Err(format!("the here-document's name {name:?} is not a file name"));
    }
    let text = if document.word.contains(['"', '\'']) {
        document.text.clone()
    } else {
        expand_document(&document.text, &scope.variables)?
    };
    Ok(Files::Document { name, text, mode: mode.apply(0o644, false) })
}

fn download(sources: &[String], checksum: &str) -> Result<Files, String> {
    match (sources, checksum.strip_prefix("sha256:")) {
        ([url], Some(hex)) if is_url(url) => {
            Ok(Files::Download { url: url.clone(), sha256: hex.to_ascii_lowercase() })
        }
        _ => Err("--checksum takes sha256:DIGEST, and needs one URL as the source".to_owned()),
    }
}

fn is_url(source: &str) -> bool {
    source.starts_with("http://") || source.starts_with("https://")
}

fn is_repository(source: &str) -> bool {
    let address = source.split(['#', '?']).next().unwrap_or(source);
    ["git@", "git://", "ssh://"].iter().any(|start| source.starts_with(start))
        || is_url(source) && address.rsplit('.').next() == Some("git")
}

fn is_archive(source: &str) -> bool {
    ARCHIVES.iter().any(|ending| source.ends_with(ending))
}
