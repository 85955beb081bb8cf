//! The table of all labels that Shoal reads or sets, and the check of an object's labels against it.
//! Pure.
//!
//! A new label is a row in `table.rs`. The row gives it a constant, its check and its line in the
//! manual. The code that uses the label reads its value, and refuses a wrong one. A label that
//! affects traffic also has a row in `effects.rs`.
#![forbid(unsafe_code)]

mod check;
mod effects;
mod problem;
mod spelling;
mod table;
mod traefik;

pub use check::{Labels, admit, check, check_service};
pub use effects::{Effect, FrontendKind, TRAFFIC_LABELS, TrafficLabel};
pub use problem::{Problem, Weight};
pub use spelling::resembles_guard;
pub use table::*;

/// A row of the table.
#[derive(Debug)]
pub struct Label {
    /// Its name.
    pub name: &'static str,
    /// The table of the manual that has it.
    pub topic: &'static str,
    /// Where it has an effect. Empty for a name that only the managers may use.
    pub places: &'static [Place],
    /// The values that it takes.
    pub value: Type,
    /// What holds without it, in the manual's words.
    pub default: &'static str,
    /// Whether it protects something, so that a mistake in its name or place is refused.
    pub guards: bool,
    /// Its line in the manual.
    pub effect: &'static str,
}

/// What can have labels.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Place {
    /// A service itself.
    Service,
    /// The containers of a service.
    Tasks,
    /// A container that belongs to no service.
    Container,
    /// A network.
    Network,
    /// A volume.
    Volume,
    /// A node.
    Node,
    /// A secret.
    Secret,
    /// A config.
    Config,
    /// The cluster.
    Cluster,
}

impl Place {
    /// Its name in messages and in the manual.
    pub fn noun(self) -> &'static str {
        match self {
            Place::Service => "a service",
            Place::Tasks => "the containers of a service",
            Place::Container => "a standalone container",
            Place::Network => "a network",
            Place::Volume => "a volume",
            Place::Node => "a node",
            Place::Secret => "a secret",
            Place::Config => "a config",
            Place::Cluster => "the cluster",
        }
    }
}

/// The values of a label.
#[derive(Clone, Copy, Debug)]
pub enum Type {
    /// One of these, as [`word`] reads it.
    Words(&'static [&'static str]),
    /// A duration, with its range in the manual's words.
    Time(&'static str),
    /// A form that the label's reader checks, in the manual's words.
    Form(&'static str),
}

/// The row of this exact name.
pub fn find(name: &str) -> Option<&'static Label> {
    ALL.iter().find(|label| label.name == name)
}

/// A value that is one of several words: in lower case, without spaces and quotes around it.
pub fn word(value: &str) -> String {
    unquoted(value).to_ascii_lowercase()
}

/// Whether a value is the word `true`.
pub fn is_true(value: &str) -> bool {
    unquoted(value).eq_ignore_ascii_case("true")
}

/// Whether a label of this name asks the HTTP proxy for a route.
pub fn asks_for_route(name: &str) -> bool {
    name == HTTP_HOST
        || name.eq_ignore_ascii_case(TRAEFIK_ENABLE)
        || name.to_ascii_lowercase().starts_with("traefik.http.")
}

fn unquoted(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '\u{feff}'))
}
