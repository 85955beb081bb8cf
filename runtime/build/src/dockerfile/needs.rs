//! What a Dockerfile needs from its client, as far as its text tells. Pure.

use super::{Dockerfile, Source, Stage, instruction::Instruction, run::fields, words::list};
use shoal_common::clean_path;
use std::collections::BTreeSet;

/// A path with one of these may mean something else than its text, to Buildah or to the client.
const SPECIAL: [char; 8] = ['$', '"', '\'', '\\', '`', '[', '!', '<'];
/// With more paths, matching them would cost the client more than sending all files.
const MAX_PATHS: usize = 200;

/// The part of a context that a build reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UsedPaths {
    /// Possibly any file.
    All,
    /// Only these paths and what is below them. They may have wildcards, and there may be none.
    Only(BTreeSet<String>),
}

impl Dockerfile {
    pub(crate) fn used_paths(&self, source: Source) -> UsedPaths {
        let mut paths = BTreeSet::new();
        for stage in self.stages.values() {
            if stage.base == source || stage.instructions.iter().any(|it| it.keyword == "ONBUILD") {
                return UsedPaths::All;
            }
            let words = stage.instructions.iter().flat_map(|it| self.words(it, stage, source));
            for word in words.filter(|word| !word.contains("://")) {
                let path = clean_path(&format!("/{word}")).split_off(1);
                if path.is_empty()
                    || word.contains(SPECIAL)
                    || word.contains("**")
                    || path.trim() != path
                {
                    return UsedPaths::All;
                }
                paths.insert(path);
            }
        }
        if paths.len() > MAX_PATHS { UsedPaths::All } else { UsedPaths::Only(paths) }
    }

    /// The words with which an instruction names files of a source.
    fn words(&self, instruction: &Instruction, stage: &Stage, source: Source) -> Vec<String> {
        let is_source =
            |from: Option<&str>| from.map_or(Source::Context, |word| stage.sources[word]) == source;
        if matches!(instruction.keyword.as_str(), "COPY" | "ADD")
            && is_source(instruction.value("from"))
        {
            let mut words = list(&instruction.arguments, self.escape);
            words
                .retain(|word| instruction.documents.iter().all(|document| document.word != *word));
            words.pop();
            return words;
        }
        let mut words = Vec::new();
        for mut mount in instruction.values("mount").map(fields) {
            let from = mount.get("from").map(String::as_str);
            let kind = mount.get("type").map(|kind| kind.to_ascii_lowercase());
            let has_no_files =
                matches!(kind.as_deref(), Some("cache" | "tmpfs" | "secret" | "ssh"));
            if is_source(from) && (from.is_some() || !has_no_files) {
                words.push(mount.remove("source").unwrap_or_default());
            }
        }
        words
    }

    pub(crate) fn ssh_agents(&self) -> BTreeSet<String> {
        let instructions = self.stages.values().flat_map(|stage| &stage.instructions);
        let mounts = instructions.flat_map(|instruction| instruction.values("mount")).map(fields);
        let agents = mounts.filter(|mount| mount.get("type").is_some_and(|kind| kind == "ssh"));
        agents.map(|mut mount| mount.remove("id").unwrap_or("default".to_owned())).collect()
    }

    pub(crate) fn openings(&self) -> BTreeSet<String> {
        let opening = |stage: &Stage| {
            let base = match stage.base {
                Source::Stage(_) => return None,
                Source::Base(index) => &self.bases[index].name,
                Source::Scratch | Source::Context | Source::Directory(_) => "scratch",
            };
            Some(format!("{base} {}", stage.instructions.first()?.line))
        };
        self.stages.values().filter_map(opening).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{NamedContext, Options};

    fn used(steps: &str, source: Source) -> String {
        let contexts = [("lib".to_owned(), NamedContext::Directory(0))].into();
        let options = Options { contexts, ..Options::default() };
        let file = Dockerfile::read(&format!("FROM a\n{steps}"), &options, "linux/amd64").unwrap();
        match file.used_paths(source) {
            UsedPaths::All => "all".to_owned(),
            UsedPaths::Only(paths) => Vec::from_iter(paths).join(","),
        }
    }

    #[test]
    fn only_the_named_paths_of_a_context_are_needed() {
        for (steps, paths) in [
            ("RUN --mount=type=cache,target=/c --mount=type=secret,id=s make", ""),
            ("COPY ./src/ package*.json /app/\nADD https://host/file /", "package*.json,src"),
            ("COPY [\"a b\", \"/\"]\nCOPY --from=other . /\nCOPY --from=lib . /", "a b"),
            ("RUN --mount=src=go.mod,target=/m true\nCOPY <<END /x\ntext\nEND", "go.mod"),
            ("COPY . /unused\nFROM b\nCOPY used /", "used"),
        ] {
            assert_eq!(used(steps, Source::Context), paths, "{steps}");
        }
        assert_eq!(used("COPY a /\nCOPY --from=lib b /", Source::Directory(0)), "b");
    }

    #[test]
    fn in_doubt_the_whole_context_is_needed() {
        for steps in [
            "COPY . /",
            "COPY a/.. /",
            "COPY $NAME /",
            "COPY --parents **/go.mod /",
            "RUN --mount=target=/src make",
            "RUN --mount=type=$KIND,target=/src make",
            "ONBUILD COPY a /",
        ] {
            assert_eq!(used(steps, Source::Context), "all", "{steps}");
        }
        assert_eq!(used("FROM lib", Source::Directory(0)), "all");
    }
}
