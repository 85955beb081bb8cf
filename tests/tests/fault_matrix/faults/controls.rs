//! Trials without a fault. They show what the probes, an update and a stopped daemon cost on their own.

use super::{Fault, helpers};
use crate::trial::Trial;

pub(super) const ALL: &[Fault] = &[
    Fault { name: "control", what: "Nothing", inject: nothing, ..Fault::USUAL },
    Fault { name: "control-update", what: "A rolling update", inject: update, ..Fault::USUAL },
    Fault {
        name: "control-daemon-down",
        what: "The daemon is down, and another node's task is replaced",
        inject: daemon_down,
        ..Fault::USUAL
    },
];

fn nothing(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    trial.begin();
    trial.hold();
    Ok(())
}

fn update(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    trial.begin();
    trial.lab.update("")?;
    trial.expect_updated(1);
    Ok(())
}

fn daemon_down(trial: &mut Trial<'_>) -> anyhow::Result<()> {
    helpers::stop_daemon(trial)?;
    trial.begin();
    helpers::replace_task(trial)?;
    trial.hold();
    helpers::start_daemon(trial);
    Ok(())
}
