//! Tells which files Git ignores. It needs no Git, because CI often deploys from an exported tree.
use fast_glob::glob_match;
use std::{
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
};

/// The patterns of each directory that was looked at.
#[derive(Default)]
pub(super) struct Rules(HashMap<PathBuf, Directory>);

struct Directory {
    patterns: Vec<Pattern>,
    is_repository: bool,
}

struct Pattern {
    glob: String,
    is_exception: bool,
    is_for_directories: bool,
}

impl Rules {
    /// Whether a file is ignored, itself or with a directory above it. It need not exist.
    pub(super) fn ignores(&mut self, file: &Path) -> bool {
        for path in file.ancestors() {
            if path != file && self.of(path).is_repository {
                break;
            }
            if self.matches(path, path != file) {
                return true;
            }
        }
        false
    }

    /// The last matching pattern of the nearest file decides.
    fn matches(&mut self, path: &Path, is_directory: bool) -> bool {
        for above in path.ancestors().skip(1) {
            let Ok(relative) = path.strip_prefix(above) else { break };
            let directory = self.of(above);
            let found = directory.patterns.iter().rfind(|pattern| {
                (is_directory || !pattern.is_for_directories)
                    && glob_match(&pattern.glob, &*relative.to_string_lossy())
            });
            if found.is_some() || directory.is_repository {
                return found.is_some_and(|pattern| !pattern.is_exception);
            }
        }
        false
    }

    fn of(&mut self, directory: &Path) -> &Directory {
        self.0.entry(directory.to_owned()).or_insert_with(|| {
            let mut patterns = Vec::new();
            let files = [".git/info/exclude", ".gitignore"].map(|name| directory.join(name));
            for file in files.iter().filter(|file| file.is_file()) {
                // A file that cannot be read may ignore anything.
                let text = fs::read(file).unwrap_or_else(|_| b"*".to_vec());
                patterns.extend(String::from_utf8_lossy(&text).lines().filter_map(Pattern::parse));
            }
            Directory { patterns, is_repository: directory.join(".git").exists() }
        })
    }
}

impl Pattern {
    fn parse(line: &str) -> Option<Pattern> {
        let line = line.trim_start_matches('\u{feff}').trim_end();
        if line.is_empty() || line.starts_with('#') {
            return None;
        }
        let path = line.strip_prefix('!').unwrap_or(line).trim_end_matches('/');
        let prefix = if path.contains('/') { "" } else { "**/" };
        // Git's patterns have no alternatives in braces.
        let path = path.trim_start_matches('/').replace('{', "\\{").replace('}', "\\}");
        Some(Pattern {
            glob: format!("{prefix}{path}"),
            is_exception: line.starts_with('!'),
            is_for_directories: line.ends_with('/'),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_to_git() {
        let home = tempfile::tempdir().unwrap();
        let project = home.path().join("shop");
        fs::create_dir_all(project.join(".git")).unwrap();
        fs::create_dir_all(project.join("certs")).unwrap();
        fs::write(home.path().join(".gitignore"), "*").unwrap();
        fs::write(project.join(".gitignore"), "# a\n*.key\n/top\nlogs/\n!logs/a\n").unwrap();
        fs::write(project.join("certs/.gitignore"), "*\n!README\n!test.key").unwrap();
        let mut rules = Rules::default();
        for file in ["a.key", "a/b.key", "top/a", "a/logs/b", "logs/a", "certs/a/b"] {
            assert!(rules.ignores(&project.join(file)), "{file}");
        }
        for file in ["a", "a/top", "logs", "certs/README", "certs/test.key"] {
            assert!(!rules.ignores(&project.join(file)), "{file}");
        }
    }
}
