//! Checks an operator's filter, and translates it to `tracing` directives. Pure.
use std::collections::BTreeMap;

/// The path of each of Shoal's crates and modules, one a line. The build script lists them.
const MODULES: &str = include_str!(concat!(env!("OUT_DIR"), "/modules.txt"));
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// A filter is passed to new processes in their environment, which has limited space.
const MAX_BYTES: usize = 4096;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Filter {
    /// As the operator wrote it.
    pub(super) text: String,
    pub(super) directives: String,
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum FilterError {
    #[error("the log filter is longer than {} bytes", MAX_BYTES)]
    TooLong,
    #[error(
        "invalid log level {0:?}: use off, error, warn, info, debug or trace, in a filter such as \
         info,shoal_agent=debug"
    )]
    Level(String),
    #[error(
        "Shoal has no module {0:?}: use a name that its log lines show, such as shoal_agent or \
         shoal_decisions::scheduler"
    )]
    Module(String),
}

impl Filter {
    pub(super) fn of_level(level: &str) -> Filter {
        Filter { text: level.to_owned(), directives: directives(level, &BTreeMap::new()) }
    }

    /// Parses a comma-separated list of `LEVEL` and `MODULE=LEVEL`. The default level is `info`.
    pub(super) fn parse(text: &str) -> Result<Filter, FilterError> {
        if text.len() > MAX_BYTES {
            return Err(FilterError::TooLong);
        }
        let mut default = "info";
        let mut modules = BTreeMap::new();
        let parts: Vec<&str> = text.split(',').map(str::trim).collect();
        for part in &parts {
            let Some((module, level)) = part.split_once('=') else {
                default = parse_level(part)?;
                continue;
            };
            if !MODULES.lines().any(|known| known == module) {
                return Err(FilterError::Module(module.to_owned()));
            }
            modules.insert(module, parse_level(level)?);
        }
        Ok(Filter { text: parts.join(","), directives: directives(default, &modules) })
    }
}

fn parse_level(text: &str) -> Result<&'static str, FilterError> {
    let level = LEVELS.into_iter().find(|level| level.eq_ignore_ascii_case(text));
    level.ok_or_else(|| FilterError::Level(text.to_owned()))
}

/// Libraries never log below `info`, because their debug lines can contain secrets. OpenRaft is off
/// because it logs every step, and several errors for each failed call. hickory is off because it
/// logs each malformed query, which lets any container fill the log.
fn directives(default: &str, modules: &BTreeMap<&str, &str>) -> String {
    let mut levels = modules.clone();
    levels.entry("shoal").or_insert(default);
    // tracing matches by prefix, so `shoal_net` would include `shoal_network`. Each such neighbor
    // gets a directive of its own.
    for module in modules.keys() {
        for known in MODULES.lines() {
            if known.strip_prefix(*module).is_some_and(|rest| !rest.contains("::")) {
                levels.insert(known, level_of(known, modules).unwrap_or(default));
            }
        }
    }
    let libraries = if matches!(default, "trace" | "debug") { "info" } else { default };
    let own: Vec<String> =
        levels.iter().map(|(module, level)| format!("{module}={level}")).collect();
    format!("{libraries},openraft=off,hickory=off,{}", own.join(","))
}

/// The level of a module, or of its closest parent that has one.
fn level_of<'a>(mut module: &'a str, modules: &BTreeMap<&'a str, &'a str>) -> Option<&'a str> {
    loop {
        if let Some(&level) = modules.get(module) {
            return Some(level);
        }
        module = module.rsplit_once("::")?.0;
    }
}
