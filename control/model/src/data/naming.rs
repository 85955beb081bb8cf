//! Which tasks mount the same data, if a mount's source has a template.
use super::DataId;
use crate::Service;
use shoal_template::{Context, expand};

/// What a mount's source is for the task of one slot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Naming {
    /// All slots mount this data.
    Common(DataId),
    /// This slot mounts this data, and the next slot other data.
    OfSlot(DataId),
    /// The slot alone does not tell: the name depends on the node or the task, or the template fails.
    Open,
}

impl Naming {
    /// For a service of the cluster. A task without a slot has the number 0.
    pub fn of(written: DataId, service: &Service, slot: u64) -> Naming {
        Naming::expanded(written, slot, |_| Context {
            service_id: service.id.clone(),
            service_name: service.name().to_owned(),
            service_labels: service.spec.labels.clone().into_iter().flatten().collect(),
            ..Context::default()
        })
    }

    /// For a service of which only the name is known. Its id and its labels leave the data open.
    pub fn by_service_name(written: DataId, service: &str, slot: u64) -> Naming {
        if written.is_template() && written.as_str().contains(".Labels") {
            return Naming::Open;
        }
        Naming::expanded(written, slot, |unknown| Context {
            service_id: unknown.to_owned(),
            service_name: service.to_owned(),
            ..Context::default()
        })
    }

    /// The data, unless it is open.
    pub fn data(self) -> Option<DataId> {
        match self {
            Naming::Common(data) | Naming::OfSlot(data) => Some(data),
            Naming::Open => None,
        }
    }

    /// Expands the template with two stand-ins for all that is unknown. If the results differ, the
    /// name depends on some of it.
    fn expanded(written: DataId, slot: u64, of_service: impl Fn(&str) -> Context) -> Naming {
        if !written.is_template() {
            return Naming::Common(written);
        }
        let name_with = |slot: u64, unknown: &str| {
            let context = Context {
                node_id: unknown.to_owned(),
                node_hostname: unknown.to_owned(),
                node_os: unknown.to_owned(),
                node_architecture: unknown.to_owned(),
                task_id: unknown.to_owned(),
                task_name: unknown.to_owned(),
                // A task without a slot has its node's id there.
                task_slot: if slot == 0 { unknown.to_owned() } else { slot.to_string() },
                ..of_service(unknown)
            };
            expand("a mount", &written, &context).ok().map(DataId::from)
        };
        let Some(data) = name_with(slot, "a") else { return Naming::Open };
        if name_with(slot, "b").as_ref() != Some(&data) {
            Naming::Open
        } else if name_with(slot + 1, "a").as_ref() == Some(&data) {
            Naming::Common(data)
        } else {
            Naming::OfSlot(data)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_service_s_name_and_the_slot_are_known_before_a_service_exists() {
        let data = DataId::parse;
        for (written, expected) in [
            ("rows", Naming::Common(data("rows"))),
            ("{{.Service.Name}}", Naming::Common(data("db"))),
            ("rows-{{ .Task.Slot | printf \"%s\" }}", Naming::OfSlot(data("rows-2"))),
            ("/srv/{{.Task.Slot}}", Naming::OfSlot(data("/srv/2"))),
            ("rows-{{.Node.Hostname}}", Naming::Open),
            ("rows-{{.Task.ID}}", Naming::Open),
            ("rows-{{.Service.ID}}", Naming::Open),
            ("rows-{{index .Service.Labels \"tier\"}}", Naming::Open),
            ("rows-{{.Task.Slot", Naming::Open),
        ] {
            assert_eq!(Naming::by_service_name(data(written), "db", 2), expected, "{written}");
        }
    }
}
