//! The table of releases in `docs/reference/releases.md`, and what must agree with it.

#[cfg(test)]
mod tests;

use crate::workspace;
use anyhow::{Context as _, bail, ensure};
use semver::Version;
use std::fs;

const PAGE: &str = "docs/reference/releases.md";
/// The page that describes the formats of the data directory.
const STORE: &str = "docs/design/store.md";
/// The manifest with the product's version.
const MANIFEST: &str = "control/shoal/Cargo.toml";
/// The source with the protocol level.
const PROTOCOL: &str = "control/model/src/protocol.rs";

/// A row of the table.
#[derive(Debug)]
pub(crate) struct Release {
    pub(crate) version: Version,
    /// Empty in the row of these sources.
    pub(crate) commit: String,
    /// Format of the data directory.
    pub(crate) format: u32,
    /// The oldest release whose nodes work together with this one's.
    upgrade_from: Option<Version>,
}

/// The whole table.
#[derive(Debug)]
pub(crate) struct Releases {
    /// Those that were made, the oldest first. There is at least one.
    pub(crate) made: Vec<Release>,
    /// The one that these sources are, or will be.
    pub(crate) next: Release,
}

impl Releases {
    pub(crate) fn read() -> anyhow::Result<Self> {
        Self::parse(&read(PAGE)?).with_context(|| format!("the table in {PAGE} is wrong"))
    }

    /// Reads the first table of a page.
    fn parse(page: &str) -> anyhow::Result<Self> {
        let is_row = |line: &&str| line.starts_with('|');
        let lines = page.lines().map(str::trim).skip_while(|line| !is_row(line));
        let row = |line| Release::parse(line).with_context(|| format!("in `{line}`"));
        let mut rows: Vec<Release> =
            lines.take_while(is_row).skip(2).map(row).collect::<Result<_, _>>()?;
        for (index, Release { version, commit, format, upgrade_from }) in rows.iter().enumerate() {
            let before = &rows[..index];
            ensure!(
                commit.is_empty() == (index + 1 == rows.len()),
                "{version}: each row has a commit, except the last, which describes these sources"
            );
            let Some(last) = before.last() else { continue };
            ensure!(*version > last.version, "{version} is not above {}", last.version);
            ensure!(*format >= last.format, "{version} has an older format than {}", last.version);
            ensure!(
                before.iter().any(|release| Some(&release.version) == upgrade_from.as_ref()),
                "{version} names no earlier release to upgrade from"
            );
        }
        match rows.pop() {
            Some(next) if !rows.is_empty() => Ok(Self { made: rows, next }),
            _ => bail!("it has no release"),
        }
    }

    pub(crate) fn last(&self) -> &Release {
        self.made.last().expect("a table without a release is refused")
    }

    /// Compares the table with the files of the sources. Needs no history.
    pub(crate) fn check_sources(&self) -> anyhow::Result<()> {
        self.check_next(&product_version()?, newest_format(&read(STORE)?))?;
        self.check_level(&read(PROTOCOL)?)?;
        for Release { version, format, .. } in &self.made {
            let archive = format!("tests/released/version-{format}.tar.gz");
            ensure!(
                workspace::root().join(&archive).is_file(),
                "{archive} is missing, with which tests open the data of {version}"
            );
        }
        Ok(())
    }

    fn check_next(&self, product: &Version, format: u32) -> anyhow::Result<()> {
        let next = &self.next;
        ensure!(
            Version::new(product.major, product.minor, product.patch) == next.version,
            "{MANIFEST} has the version {product}, but the last row in {PAGE} has {}",
            next.version
        );
        ensure!(
            format == next.format,
            "{STORE} describes the data format {format}, but the last row in {PAGE} has {}",
            next.format
        );
        Ok(())
    }

    /// `source` is the text of [`PROTOCOL`].
    fn check_level(&self, source: &str) -> anyhow::Result<()> {
        let number = source.lines().find_map(|line| {
            line.trim().strip_prefix("pub const CURRENT: Self = Self(")?.strip_suffix(");")
        });
        let number = number.with_context(|| format!("{PROTOCOL} has no current level"))?;
        let level: u64 = number.parse().with_context(|| format!("{number:?} is no level"))?;
        ensure!(
            level == self.next.version.minor,
            "{PROTOCOL} has the protocol level {level}, but the last row in {PAGE} has the version {}",
            self.next.version
        );
        Ok(())
    }
}

impl Release {
    fn parse(line: &str) -> anyhow::Result<Self> {
        let cells: Vec<&str> =
            line.split('|').skip(1).map(|c| c.trim().trim_matches('`')).collect();
        let [version, commit, format, upgrade_from, ..] = cells[..] else {
            bail!("a row has a version, a commit, a data format and a release to upgrade from");
        };
        ensure!(commit.bytes().all(|byte| byte.is_ascii_hexdigit()), "{commit} is no commit");
        let number = |text: &str| text.parse().with_context(|| format!("{text:?} is no version"));
        Ok(Self {
            version: number(version)?,
            commit: commit.to_owned(),
            format: format.parse().with_context(|| format!("{format:?} is no data format"))?,
            upgrade_from: (!upgrade_from.is_empty()).then(|| number(upgrade_from)).transpose()?,
        })
    }
}

/// Returns the version of the program in these sources, without a commit.
pub(crate) fn product_version() -> anyhow::Result<Version> {
    let manifest = read(MANIFEST)?;
    let quoted =
        manifest.lines().find_map(|line| line.strip_prefix("version = \"")?.split('"').next());
    quoted.and_then(|text| text.parse().ok()).with_context(|| format!("{MANIFEST} has no version"))
}

/// Returns the newest data format on the store's page, which says `Version 2 adds` of each but the
/// first.
pub(crate) fn newest_format(page: &str) -> u32 {
    let words: Vec<&str> = page.split_whitespace().collect();
    let added =
        words.windows(3).filter(|words| words[0] == "Version" && words[2].starts_with("adds"));
    added.filter_map(|words| words[1].parse().ok()).max().unwrap_or(1)
}

fn read(file: &str) -> anyhow::Result<String> {
    fs::read_to_string(workspace::root().join(file)).with_context(|| format!("cannot read {file}"))
}
