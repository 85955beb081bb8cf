//! Checks the links in all Markdown files, the site's table of contents, and pages named in sources.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// The directories with sources. A clone may have others, such as `target`.
const SOURCES: [&str; 9] =
    [".ci", ".github", "control", "dataplane", "docs", "ebpf", "runtime", "tests", "xtask"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is below the root")
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

fn files() -> Vec<PathBuf> {
    let mut files = entries(root());
    files.retain(|path| path.extension().is_some_and(|end| end == "md" || end == "toml"));
    let mut pending = Vec::from(SOURCES.map(|name| root().join(name)));
    while let Some(path) = pending.pop() {
        if path.is_file() {
            files.push(path);
        } else if !path.is_symlink() && !path.ends_with("target") {
            pending.extend(entries(&path));
        }
    }
    files
}

/// Returns an empty text for a file that is not text.
fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Returns the lines outside code blocks.
fn prose(page: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut in_code = false;
    for line in page.lines() {
        if line.trim_start().starts_with("```") {
            in_code = !in_code;
        } else if !in_code {
            lines.push(line);
        }
    }
    lines
}

fn relative_links(page: &str) -> Vec<&str> {
    let starts = prose(page).into_iter().flat_map(|line| line.split("](").skip(1));
    let targets = starts.filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains(':')).collect()
}

/// Returns the anchors that GitHub and mdBook give to the headings.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(page).into_iter().filter(|line| line.starts_with('#')) {
        let mut name = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        name.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let mut anchor = name.clone();
        let mut repeats = 0;
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
    }
    anchors
}

#[test]
fn links_and_headings_are_found_outside_code_blocks() {
    let page = "# A `b.c`?\n[x](x.md#y) [z](https://z.example)\n```\n# no [n](n)\n```\n## A b.c";
    assert_eq!(relative_links(page), ["x.md#y"]);
    assert_eq!(Vec::from_iter(anchors(page)), ["a-bc", "a-bc-1"]);
}

#[test]
fn every_relative_link_leads_to_a_file_and_a_heading() {
    let mut known = BTreeMap::new();
    let mut broken = Vec::new();
    for page in files().into_iter().filter(|path| is_markdown(path)) {
        let text = read(&page);
        for link in relative_links(&text) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let exists = if anchor.is_empty() || !is_markdown(&target) {
                target.exists()
            } else {
                let entry = known.entry(target.clone());
                entry.or_insert_with(|| anchors(&read(&target))).contains(anchor)
            };
            if !exists {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(!known.is_empty(), "no links were found");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

/// Returns the manual's pages to which the page `index` has no link.
fn pages_missing_from(index: &str) -> Vec<PathBuf> {
    let docs = root().join("docs");
    let text = read(&docs.join(index));
    let listed = Vec::from_iter(relative_links(&text).into_iter().map(|link| docs.join(link)));
    let mut missing = files();
    missing.retain(|path| path.starts_with(&docs) && is_markdown(path));
    missing.retain(|path| *path != docs.join(index) && !listed.contains(path));
    missing
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let missing = pages_missing_from("SUMMARY.md");
    assert!(missing.is_empty(), "add these pages to docs/SUMMARY.md: {missing:?}");
}

#[test]
fn every_page_for_users_is_in_the_index() {
    let exempt =
        ["SUMMARY.md", "contributing", "design"].map(|name| root().join("docs").join(name));
    let mut missing = pages_missing_from("README.md");
    missing.retain(|page| !exempt.iter().any(|path| page.starts_with(path)));
    assert!(missing.is_empty(), "add these pages to docs/README.md: {missing:?}");
}

#[test]
fn every_page_that_a_source_file_mentions_exists() {
    let is_delimiter = |c: char| !c.is_ascii_alphanumeric() && !"/._-".contains(c);
    let mut missing = Vec::new();
    for file in files() {
        let text = read(&file);
        let lines = text.lines().filter(|line| line.contains("docs/"));
        for word in lines.flat_map(|line| line.split(is_delimiter)) {
            let page = word.trim_start_matches("../").trim_end_matches('.');
            if page.starts_with("docs/") && page.ends_with(".md") && !root().join(page).is_file() {
                missing.push(format!("{}: {page}", file.display()));
            }
        }
    }
    assert!(missing.is_empty(), "these pages do not exist:\n{}", missing.join("\n"));
}
