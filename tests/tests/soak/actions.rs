//! What an operator does. An action insists until it is done, whatever fault there is meanwhile.

mod back_up;
mod deploy;
mod drain;
mod move_volume;
mod promote;
mod rejoin;
mod restore_snapshot;
mod restore_state;
mod restore_volume;
mod roll_back;
mod rotate_ca;
mod rotate_secret;
mod scale;
mod switch_lane;
mod take_over;
pub(crate) mod trust;
mod update;
mod update_database;
pub(crate) mod upgrade;

use crate::plan::Step;

pub(crate) const ALL: &[Step] = &[
    ("back-up", back_up::run),
    ("deploy", deploy::run),
    ("drain", drain::run),
    ("move-volume", move_volume::run),
    ("promote", promote::run),
    ("rejoin", rejoin::run),
    ("restore-snapshot", restore_snapshot::run),
    ("restore-state", restore_state::run),
    ("restore-volume", restore_volume::run),
    ("roll-back", roll_back::run),
    ("rotate-ca", rotate_ca::run),
    ("rotate-secret", rotate_secret::run),
    ("scale", scale::run),
    ("switch-lane", switch_lane::run),
    ("take-over", take_over::run),
    ("trust", trust::run),
    ("update", update::run),
    ("update-database", update_database::run),
    ("upgrade", upgrade::run),
];
