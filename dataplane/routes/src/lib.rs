//! What the HTTP proxy routes by: the cluster's settings, the routes that services' labels ask for, and
//! the rules that select one. Pure.
mod entries;
mod overview;
mod settings;
mod table;

pub use entries::*;
pub use overview::*;
pub use settings::*;
pub use table::*;
