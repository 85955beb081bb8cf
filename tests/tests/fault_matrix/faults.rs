//! The table of faults. Node 2 suffers, unless a fault says otherwise.
//!
//! A stream is named by the node where its probes start or enter. The lasting connections go from
//! node 1 to node 2, from node 2 to node 3, and from node 3 to node 1.

mod backends;
mod controls;
mod files;
mod helpers;
mod host;
mod links;
mod machines;
mod network;

use crate::{judge::NoWay, lab::Shape, trial::Trial};
use anyhow::ensure;
use shoal_tests::probes::Kind;

const GROUPS: [&[Fault]; 8] = [
    controls::ALL,
    host::ALL,
    links::ALL,
    files::ALL,
    helpers::ALL,
    network::ALL,
    backends::ALL,
    machines::ALL,
];

/// What fails if node 2 loses all or some of its packets, or stands still.
const ALL_OF_NODE_2: &[NoWay] =
    &[NoWay::AllAt(2), NoWay::Everywhere(Kind::Db), NoWay::At(Kind::Long, 1)];
/// What fails if node 2 accepts no connection from outside.
const ENTRANCES_OF_NODE_2: &[NoWay] = &[NoWay::At(Kind::Port, 2), NoWay::At(Kind::Route, 2)];

pub(crate) struct Fault {
    pub(crate) name: &'static str,
    /// Its description in the printed table.
    pub(crate) what: &'static str,
    pub(crate) shape: Shape,
    pub(crate) cause: Cause,
    pub(crate) no_way: &'static [NoWay],
    /// Whether some probe must fail. That proves an injection which has no other visible effect.
    pub(crate) must_be_felt: bool,
    /// The node that is asked for the status.
    pub(crate) manager: u8,
    /// Makes the fault, and fails if it cannot.
    pub(crate) inject: fn(&mut Trial<'_>) -> anyhow::Result<()>,
}

/// A regular expression for the finding that names a fault's true cause.
#[derive(Clone, Copy)]
pub(crate) enum Cause {
    /// There is nothing to name.
    None,
    /// The row shows whether the status names it. The fault should cost few requests or none, or it
    /// happens while the node has no daemon that could report it.
    Optional(&'static str),
    /// The row fails unless the status names it.
    Required(&'static str),
}

impl Cause {
    pub(crate) fn pattern(self) -> Option<&'static str> {
        match self {
            Self::None => None,
            Self::Optional(pattern) | Self::Required(pattern) => Some(pattern),
        }
    }
}

impl Fault {
    /// What a fault has unless it says otherwise.
    const USUAL: Self = Self {
        name: "",
        what: "",
        shape: Shape::Plain,
        cause: Cause::None,
        no_way: &[],
        must_be_felt: false,
        manager: 1,
        inject: |_| anyhow::bail!("the fault has no function"),
    };

    pub(crate) fn is_control(&self) -> bool {
        controls::ALL.iter().any(|control| control.name == self.name)
    }
}

/// Returns the faults with these names, which commas separate, or all faults if there is no name. A name
/// that ends in `*` stands for all that begin like it.
pub(crate) fn select(names: &str) -> anyhow::Result<Vec<&'static Fault>> {
    let all = Vec::from_iter(GROUPS.into_iter().flatten());
    if names.is_empty() {
        return Ok(all);
    }
    let mut selected = Vec::new();
    for name in names.split(',') {
        let before = selected.len();
        selected.extend(all.iter().filter(|fault| match name.strip_suffix('*') {
            Some(beginning) => fault.name.starts_with(beginning),
            None => fault.name == name,
        }));
        let known = Vec::from_iter(all.iter().map(|fault| fault.name)).join(", ");
        ensure!(selected.len() > before, "there is no fault `{name}`, only {known}");
    }
    Ok(selected)
}
