//! Values of flags that containers and services have in common. Pure but for the files and the
//! environment that some of them name.

mod attachment;
pub(crate) mod environment;
mod extra_host;
mod health;
mod mount;
mod ulimit;

pub(crate) use attachment::Attachment;
pub(crate) use extra_host::extra_host;
pub(crate) use health::health;
pub(crate) use mount::mount;
pub(crate) use shoal_stackfile::forms::capabilities;
pub(crate) use ulimit::ulimit;

use super::Parsed;
