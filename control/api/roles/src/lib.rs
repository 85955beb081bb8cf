//! Defines API tokens and decides what each role may do. The API server calls it to check requests,
//! and the leader calls it to manage tokens. It must not do I/O, or allow anything that its lists
//! do not name.
//!
//! The checks are lists of what is allowed: [`FIELDS`] for the fields of specifications, and
//! [`shoal_labels::ALL`] for labels. Whatever they do not name is refused. The API has such a list of routes.
#![forbid(unsafe_code)]

mod calls;
mod fields;
mod frontends;
mod grants;
mod labels;
mod neighbours;
mod revisions;
mod scope;
mod service;
mod tokens;

pub use fields::FIELDS;
pub use grants::{application_path, grants, may_lead_to};
pub use scope::{STACK_LABEL, Scope};
pub use tokens::{TokenError, are_tokens_used, authenticate, change_tokens, check_token, mint};

/// Why a deployer may not do something. It names fields and objects, and quotes no other values.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(String);

type Verdict = Result<(), Refusal>;

fn ensure(is_allowed: bool, why: impl FnOnce() -> String) -> Verdict {
    if is_allowed { Ok(()) } else { Err(Refusal(why())) }
}

fn admin_only(what: impl std::fmt::Display) -> String {
    format!("only an admin may use {what}")
}
