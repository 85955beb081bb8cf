//! The two kinds of protection, and their labels.
use crate::schedules::label;
use shoal_labels::{
    BACKUP, BACKUP_EXCLUDE, BACKUP_KEEP, LabelMap as _, STANDBY, STANDBY_PAUSE, STANDBY_TAKEOVER,
};
use shoal_model::{data::DataId, docker::ServiceSpec};
use std::{collections::BTreeMap, fmt};

pub(super) type Labels = BTreeMap<String, String>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Standby,
    Backups,
}

impl Kind {
    pub(super) const ALL: [Kind; 2] = [Kind::Standby, Kind::Backups];

    /// The label that turns it on or off.
    pub(super) fn switch(self) -> &'static str {
        match self {
            Kind::Standby => STANDBY,
            Kind::Backups => BACKUP,
        }
    }

    /// A standby follows claims, which anonymous volumes do not get.
    pub(super) fn covers(self, data: &DataId) -> bool {
        match self {
            Kind::Standby => {
                data.abilities().can_be_copied && !matches!(data, DataId::Anonymous(_))
            }
            Kind::Backups => true,
        }
    }

    pub(super) fn has(self, name: &str) -> bool {
        match self {
            Kind::Standby => [STANDBY, STANDBY_TAKEOVER, STANDBY_PAUSE].contains(&name),
            Kind::Backups => [BACKUP, BACKUP_EXCLUDE, BACKUP_KEEP].contains(&name),
        }
    }

    /// An empty value, as from an unset variable, counts as no label.
    pub(crate) fn is_mentioned(self, spec: &ServiceSpec) -> bool {
        label(spec, self.switch()).is_some()
    }

    pub(crate) fn is_declined(self, spec: &ServiceSpec) -> bool {
        self.is_mentioned(spec) && !self.is_on(spec)
    }

    pub(crate) fn is_on(self, spec: &ServiceSpec) -> bool {
        spec.labels.text_unless_none(self.switch()).is_some()
    }

    pub(super) fn labels_of(self, spec: &ServiceSpec) -> Labels {
        let own = spec.labels.iter().flatten().filter(|(name, _)| self.has(name));
        own.map(|(name, value)| (name.clone(), value.clone())).collect()
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Standby => "standby copy",
            Kind::Backups => "backups",
        })
    }
}

/// `a="1", b="2"`.
pub(super) fn shown(labels: &Labels) -> String {
    Vec::from_iter(labels.iter().map(|(name, value)| format!("{name}={value:?}"))).join(", ")
}
