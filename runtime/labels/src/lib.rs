//! The table of all labels that Shoal reads or sets, and the check of an object's labels against it.
//! Pure.
//!
//! A new label is a row in `table.rs`. The row gives it a constant, a type, a rule for deployers, and
//! its entries in the manual and in the schema for editors. `values.rs` reads numbers, times and words
//! by that type; other forms have one reader where they are used. A label that affects traffic also has
//! a row in `effects.rs`.
#![forbid(unsafe_code)]

mod check;
mod choices;
mod effects;
mod problem;
mod spelling;
mod table;
mod traefik;
mod values;

pub use check::{Labels, admit, check, check_service};
pub use choices::{
    Anonymous, Binds, ContainerFiles, Failover, Overlap, Rebalance, VolumeCopies, Watch,
};
pub use effects::{Effect, FrontendKind, TRAFFIC_LABELS, TrafficLabel};
pub use problem::{Problem, Weight};
pub use spelling::resembles_guard;
pub use table::*;
pub use values::{
    InvalidValue, LabelMap, Type, is_cronjob_flag_on, is_on, parse_flag, parse_integer, parse_time,
    parse_traefik_flag, read,
};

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
    /// What a deployer may do with it.
    pub class: LabelClass,
    /// Its line in the manual.
    pub effect: &'static str,
    replaces_when: &'static str,
}

impl Label {
    /// Whether a change of the label replaces a service's tasks.
    pub fn replaces_tasks(&self) -> Replaces {
        if self.places.contains(&Place::Tasks) {
            Replaces::Always
        } else if self.replaces_when.is_empty() {
            Replaces::Never
        } else {
            Replaces::When(self.replaces_when)
        }
    }
}

/// Whether a change replaces tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Replaces {
    /// The change applies to the running tasks.
    Never,
    /// Only under this condition, in the manual's words.
    When(&'static str),
    /// The label is a part of the task.
    Always,
}

/// What a deployer may do with a label that Shoal reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LabelClass {
    /// It may set it. The values of routes are checked with the service.
    Free,
    /// Its value has to be the name of an object of the deployer.
    OwnName,
    /// It may keep the value that an admin has given. A stolen token then deletes no backups.
    Kept,
    /// It may use the values that an admin has given to a service of the same stack.
    Granted,
    /// An object with it is closed to deployers.
    Admin,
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
