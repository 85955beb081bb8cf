//! `cargo xtask docs`: builds the searchable site from the pages in `docs/`.
//!
//! The pages are written for GitHub, so mdBook gets a copy in which two kinds of links are adapted.

use crate::{process, setup, workspace};
use std::{fs, process::Command};

/// Builds the site in `target/site`. Links that leave `docs/` lead to `source_url`, or to this clone.
pub(crate) fn build(source_url: Option<String>) -> anyhow::Result<()> {
    setup::mdbook()?;
    let root = workspace::root();
    let source_url = source_url.unwrap_or_else(|| format!("file://{}", root.display()));
    let docs = root.join("docs");
    let book = workspace::target().join("site-source");
    if book.exists() {
        fs::remove_dir_all(&book)?;
    }
    let mut files = Vec::new();
    workspace::collect(&docs, &mut files)?;
    for file in files {
        let relative = file.strip_prefix(&docs)?;
        let copy = book.join("src").join(relative);
        fs::create_dir_all(copy.parent().expect("the copy is inside a directory"))?;
        let is_markdown = file.extension().is_some_and(|extension| extension == "md");
        if is_markdown && !file.ends_with("SUMMARY.md") {
            let depth = relative.components().count();
            fs::write(copy, adapt_links(&fs::read_to_string(&file)?, depth, &source_url))?;
        } else {
            fs::copy(&file, copy)?;
        }
    }
    for name in ["book.toml", "site.css"] {
        fs::rename(book.join("src").join(name), book.join(name))?;
    }
    let site = workspace::target().join("site");
    let mut mdbook = Command::new(workspace::tools()?.join("bin/mdbook"));
    process::run(mdbook.arg("build").arg(&book).arg("--dest-dir").arg(&site))?;
    println!("Open {} in a browser.", site.join("index.html").display());
    Ok(())
}

/// Adapts the links of a page that is `depth` directories below the root of the repository.
fn adapt_links(page: &str, depth: usize, source_url: &str) -> String {
    let to_root = "../".repeat(depth);
    let mut parts = page.split("](");
    let mut adapted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (target, rest) = part.split_at(part.find(')').unwrap_or(0));
        let target = if let Some(path) = target.strip_prefix(to_root.as_str()) {
            format!("{}/{path}", source_url.trim_end_matches('/'))
        } else if target.contains("://") {
            target.to_owned()
        } else {
            // mdBook renames these pages, but not the links to them.
            target.replace("README.md", "index.md")
        };
        adapted.extend(["](", target.as_str(), rest]);
    }
    adapted
}

#[cfg(test)]
mod tests {
    use super::adapt_links;

    #[test]
    fn links_that_leave_the_site_lead_to_the_repository() {
        let page = "[a](../../README.md#x), [b](../data/volumes.md)";
        assert_eq!(
            adapt_links(page, 2, "https://git.example/"),
            "[a](https://git.example/README.md#x), [b](../data/volumes.md)"
        );
    }

    #[test]
    fn links_to_a_readme_of_the_site_lead_to_its_index() {
        let page = "[a](design/README.md) README.md [b](https://b.example/README.md)";
        assert_eq!(
            adapt_links(page, 1, "https://git.example"),
            "[a](design/index.md) README.md [b](https://b.example/README.md)"
        );
    }
}
