//! Tokens for the API, and the lines of the audit log. `shoal-roles` has the rules.
use crate::{RecordKind, Timestamp};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The end of a token or of the API's certificate is reported this long before.
pub const EXPIRY_NOTICE: Duration = Duration::from_secs(14 * 86_400);

/// The tokens, by their names.
pub const TOKENS: RecordKind<Token> = RecordKind::new("access-tokens");

/// How each token begins, so that people and scanners for leaked secrets recognise it.
pub const TOKEN_PREFIX: &str = "SHOALTKN-1-";

/// What the bearer of a token may do. Each role includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TokenRole {
    /// Reads its stacks and their logs.
    #[default]
    Viewer,
    /// Also changes them, and runs commands in their tasks.
    Deployer,
    /// Has no limits.
    Admin,
}

impl TokenRole {
    /// The word that users give.
    pub fn as_str(self) -> &'static str {
        match self {
            TokenRole::Viewer => "viewer",
            TokenRole::Deployer => "deployer",
            TokenRole::Admin => "admin",
        }
    }
}

/// What a token allows. A version that does not know one of its fields refuses the token, since that
/// field may be a limit.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct Permit {
    /// Name of the token.
    pub name: String,
    /// Its role.
    pub role: TokenRole,
    /// The stacks of a viewer or deployer. A viewer may have `*`.
    pub stacks: Vec<String>,
    /// The hosts that a deployer's routes may have: `shop.example`, `*.shop.example`.
    pub domains: Vec<String>,
    /// The ports that it may publish: the first and the last of each range.
    pub ports: Vec<(u16, u16)>,
    /// Names of the networks of others that its services may join.
    pub networks: Vec<String>,
    /// When it was made.
    #[serde(rename = "CreatedNano")]
    pub created: Timestamp,
    /// When it stops working.
    #[serde(rename = "ExpiresNano")]
    pub expires: Timestamp,
}

/// A token as the cluster stores it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Token {
    /// What it allows.
    pub permit: Permit,
    /// SHA-256 of its text, in hex.
    pub digest: String,
    /// A removed token stays for a while, so that its bearer is told why it is refused.
    pub is_removed: bool,
}

/// A user's change of the tokens.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TokenCall {
    /// Adds one.
    Create(Box<Token>),
    /// Removes the one of this name.
    Remove(String),
}

/// One request in the audit log.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AuditEntry {
    /// The same in the lines before and after a change.
    #[serde(rename = "ID")]
    pub id: String,
    /// When the request arrived.
    pub time_nano: Timestamp,
    /// Host name of the node that received it.
    pub node: String,
    /// `token:NAME`, `cert:NAME`, `uid:NUMBER` or `anonymous`.
    pub user: String,
    /// The client's address, or its process on a unix socket.
    pub from: String,
    /// Its method.
    pub method: String,
    /// Its path, without the version and the query.
    pub path: String,
    /// Name of the object that it is about, if that is known.
    pub object: String,
    /// A few parameters that hold no secrets, such as a service's image.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub details: BTreeMap<String, String>,
    /// Status of the response. `None`: there is none yet, or the client or the daemon has gone before.
    pub status: Option<u16>,
    /// Why it was refused.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

impl AuditEntry {
    /// `ok`, `refused`, `failed` or `unknown`.
    pub fn result(&self) -> &'static str {
        match self.status {
            None => "unknown",
            Some(401 | 403 | 429) => "refused",
            Some(400..) => "failed",
            Some(_) => "ok",
        }
    }
}
