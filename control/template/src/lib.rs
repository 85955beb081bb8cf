//! Interprets Go's `text/template`, as Docker uses it for services, secrets, configs, log tags and
//! `--format`. Managers, nodes and the command line all call it. It must not do I/O, do unlimited
//! work, or quote a secret in an error.
//!
//! A service's environment variables, host name and mounts are templates with the [`Context`] of a
//! task ([`expand`]). Secrets and configs with a templating driver also have [`Sources`]
//! ([`expand_payload`]). The tag of a log is a template with its container's data ([`expand_tag`]).
//! A [`Format`] is a template of the command line, over JSON.
//!
//! The crate is pure and runs no tokio task. It is apart from `shoal-container-spec` and uses no other crate
//! of the workspace, because the cores and the command line need it without the container runtime.
//!
//! **Why not a crate.** The crate for Go's templates, `gtmpl` (0.7.1), supports only UTF-8, but a
//! secret is any bytes. It copies values that must be overwritten. It executes the `else` of every
//! `range`, and accepts missing labels. It limits neither work nor output, and recursion only at a
//! depth of 100,000. Templates come from users and are expanded in the manager.
//!
//! **Supported:** text, actions, pipelines, `{{-` and `-}}`, comments, `if`/`else if`/`else`/`end`,
//! `range` (over lists, labels and numbers), `with`, `break`, `continue`, variables, fields,
//! parentheses, all literals but complex numbers; Go's functions but `call` and `js`; SwarmKit's
//! `join` (separator first); the functions of Docker's commands: `json`, `split`, `join` (of a
//! list), `lower`, `upper`, `title`, `pad`, `truncate`. **Not supported:** `define`, `template` and
//! `block` (they can recurse), and methods. A format that does not match its argument is an error;
//! Go prints `%!d(…)`.
//!
//! **Limits:** [`MAX_TEMPLATE`], [`MAX_TOKENS`], [`MAX_DEPTH`], [`MAX_VARIABLES`], [`MAX_STEPS`],
//! [`MAX_WORK`], [`MAX_OUTPUT`] and [`MAX_FIELD`]. A template that exceeds one is refused.
//!
//! **Secrets:** bytes of a payload are overwritten on drop. Errors quote nothing once a secret has
//! been read, and in templates of secrets.

mod buffer;
mod context;
mod format;
mod functions;
mod lexer;
mod machine;
mod parser;
mod printf;
#[cfg(test)]
mod tests;
mod texts;
mod value;

pub use context::{Context, LogContext, Sources};
pub use format::{Format, FormatError, Labels};
pub use value::go_float;

use machine::{Data, Machine};
use zeroize::Zeroizing;

/// Maximum size of a template, bytes: the largest config.
pub const MAX_TEMPLATE: usize = 1000 * 1024;
/// Maximum number of tokens in actions. They need some MiB while the template is processed.
pub const MAX_TOKENS: usize = 50_000;
/// Maximum nesting of control structures and parentheses. Each `else if` counts.
pub const MAX_DEPTH: usize = 50;
/// Maximum number of variables in scope.
pub const MAX_VARIABLES: usize = 100;
/// Maximum number of commands and loop iterations in one expansion. They take some hundredths of a
/// second.
pub const MAX_STEPS: usize = 100_000;
/// The same for a format, which runs only in its user's own process.
const MAX_FORMAT_STEPS: usize = 1_000_000;
/// Maximum number of bytes that functions read and write in one expansion.
pub const MAX_WORK: usize = 64 << 20;
/// Maximum size of an expanded secret or config, bytes: the largest config.
pub const MAX_OUTPUT: usize = 1000 * 1024;
/// Maximum size of an expanded field of a service, bytes: the kernel's limit for one environment
/// variable (`MAX_ARG_STRLEN`).
pub const MAX_FIELD: usize = 128 << 10;

/// Why a template cannot be expanded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("template of {name}, line {line}, column {column}: {reason}")]
pub struct TemplateError {
    /// Name of the template's owner.
    pub name: String,
    /// Line, from 1.
    pub line: usize,
    /// Byte in the line, from 1.
    pub column: usize,
    /// What is wrong.
    pub reason: String,
}

/// Position and reason of an error.
#[derive(Debug)]
struct Fault {
    /// Byte of the template.
    at: usize,
    reason: String,
    /// Go's words for the reason, which the command line shows as Docker's client does.
    in_go: Option<String>,
}

impl Fault {
    fn new(at: usize, reason: impl Into<String>) -> Fault {
        Fault { at, reason: reason.into(), in_go: None }
    }

    fn in_go(self, words: impl Into<String>) -> Fault {
        Fault { in_go: Some(words.into()), ..self }
    }
}

/// Expands a field of a service. Errors contain `name`.
///
/// # Errors
///
/// If the template is invalid or refers to missing data.
pub fn expand(name: &str, template: &str, context: &Context) -> Result<String, TemplateError> {
    if !template.contains(lexer::OPEN) {
        return Ok(template.to_owned());
    }
    let bytes = run(name, template.as_bytes(), context, None, MAX_FIELD)?;
    String::from_utf8(bytes.to_vec()).map_err(|_| TemplateError {
        name: name.to_owned(),
        line: 1,
        column: 1,
        reason: "what it expands to is not UTF-8".to_owned(),
    })
}

/// Expands the tag of a container's log.
///
/// # Errors
///
/// If the template is invalid or refers to missing data.
pub fn expand_tag(template: &str, log: LogContext) -> Result<String, TemplateError> {
    expand("the log option tag", template, &Context { log: Some(log), ..Context::default() })
}

/// Expands the content of a secret or config. Errors contain `name`.
///
/// # Errors
///
/// If the template is invalid or refers to missing data.
pub fn expand_payload(
    name: &str,
    template: &[u8],
    context: &Context,
    sources: &Sources<'_>,
) -> Result<Zeroizing<Vec<u8>>, TemplateError> {
    run(name, template, context, Some(sources), MAX_OUTPUT)
}

fn run(
    name: &str,
    template: &[u8],
    context: &Context,
    sources: Option<&Sources<'_>>,
    most: usize,
) -> Result<Zeroizing<Vec<u8>>, TemplateError> {
    let quiet = sources.is_some_and(|s| s.secret);
    let expanded = (|| {
        if template.len() > MAX_TEMPLATE {
            let reason = format!("it has {} bytes, more than {MAX_TEMPLATE}", template.len());
            return Err(Fault::new(0, reason));
        }
        let pieces = lexer::pieces(template, quiet)?;
        let nodes = parser::parse(&pieces, sources.is_some(), quiet)?;
        Machine::new(Data::Task(context, sources), most).run(&nodes)
    })();
    expanded.map_err(|fault| {
        let (line, column) = position(template, fault.at);
        TemplateError { name: name.to_owned(), line, column, reason: fault.reason }
    })
}

/// Line and column of a byte of the template, both from 1.
fn position(template: &[u8], at: usize) -> (usize, usize) {
    let before = &template[..at.min(template.len())];
    let line_start = before.iter().rposition(|b| *b == b'\n').map_or(0, |n| n + 1);
    (1 + before.iter().filter(|b| **b == b'\n').count(), 1 + before.len() - line_start)
}

/// Replaces text in errors that may be secret.
const REDACTED: &str = "(not shown)";

/// A part of the template or its data, for errors.
fn quoted(bytes: &[u8], quiet: bool) -> String {
    /// Maximum number of quoted bytes.
    const MAX_SHOWN: usize = 64;
    match quiet {
        true => REDACTED.to_owned(),
        false if bytes.len() > MAX_SHOWN => {
            format!("{:?}…", String::from_utf8_lossy(&bytes[..MAX_SHOWN]))
        }
        false => format!("{:?}", String::from_utf8_lossy(bytes)),
    }
}
