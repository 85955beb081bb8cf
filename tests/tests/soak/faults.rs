//! What goes wrong. A fault claims its hosts, declares its harm, lasts, and heals.

mod blackout;
mod clock_jump;
mod cut_link;
mod full_disk;
mod kill_daemon;
mod kill_process;
mod partition;
pub(crate) mod power_loss;
mod stop_daemon;
mod stop_process;

use crate::plan::Step;

pub(crate) const ALL: &[Step] = &[
    ("blackout", blackout::run),
    ("clock-jump", clock_jump::run),
    ("cut-link", cut_link::run),
    ("cut-one-way", partition::one_way),
    ("full-disk", full_disk::run),
    ("kill-container", kill_process::container),
    ("kill-daemon", kill_daemon::run),
    ("kill-process", kill_process::run),
    ("partition", partition::both_ways),
    ("power-loss", power_loss::run),
    ("stop-daemon", stop_daemon::run),
    ("stop-process", stop_process::run),
];
