//! Data for templates.
use crate::value::{Text, Value};
use std::collections::BTreeMap;

/// Data of a task, its service and its node (SwarmKit's `template.Context`).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Context {
    /// `.Service.ID`
    pub service_id: String,
    /// `.Service.Name`
    pub service_name: String,
    /// `.Service.Labels`
    pub service_labels: BTreeMap<String, String>,
    /// `.Node.ID`
    pub node_id: String,
    /// `.Node.Hostname`
    pub node_hostname: String,
    /// `.Node.Platform.OS`
    pub node_os: String,
    /// `.Node.Platform.Architecture`
    pub node_architecture: String,
    /// `.Task.ID`
    pub task_id: String,
    /// `.Task.Name`
    pub task_name: String,
    /// `.Task.Slot`; the node's id for a task without a slot
    pub task_slot: String,
    /// Only for the tag of a log, whose template can use nothing else.
    pub log: Option<LogContext>,
}

/// Data for the tag of a log (Docker's `logger.Info`).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogContext {
    /// `.ID` (12 digits of it), `.FullID`, `.ContainerID`
    pub id: String,
    /// `.Name`, `.ContainerName`
    pub name: String,
    /// `.ImageID` (12 digits of it), `.ImageFullID`, `.ContainerImageID`
    pub image_id: String,
    /// `.ImageName`, `.ContainerImageName`
    pub image: String,
    /// `.Command`
    pub command: String,
    /// `.Hostname`: the node's
    pub hostname: String,
    /// `.ContainerLabels`
    pub labels: BTreeMap<String, String>,
}

impl LogContext {
    fn field(&self, name: &str) -> Option<Value<'_>> {
        /// Digits of a short id.
        const SHORT: usize = 12;
        let short = |id: &'_ str| id.len().min(SHORT);
        let text = match name {
            "ID" => &self.id[..short(&self.id)],
            "FullID" | "ContainerID" => &self.id,
            "Name" | "ContainerName" => &self.name,
            "ImageID" => {
                let digits = self.image_id.split_once(':').map_or(&*self.image_id, |(_, id)| id);
                &digits[..short(digits)]
            }
            "ImageFullID" | "ContainerImageID" => &self.image_id,
            "ImageName" | "ContainerImageName" => &self.image,
            "Command" => &self.command,
            "Hostname" => &self.hostname,
            "DaemonName" => "docker",
            "ContainerLabels" => return Some(Value::Labels(&self.labels)),
            _ => return None,
        };
        Some(Value::Text(Text::Lent(text.as_bytes())))
    }
}

/// Additional data for templates of secrets and configs.
#[derive(Clone, Default)]
pub struct Sources<'a> {
    /// Content of the task's secrets by target.
    pub secrets: BTreeMap<&'a str, &'a [u8]>,
    /// Content of the task's configs by target.
    pub configs: BTreeMap<&'a str, &'a [u8]>,
    /// Environment variables of the service, `KEY=value`.
    pub env: &'a [String],
    /// Whether the template itself is secret.
    pub secret: bool,
}

/// A part of the context with fields.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Part {
    Root,
    Service,
    Node,
    Platform,
    Task,
    Log,
}

impl Part {
    /// Go's name of its type.
    pub(super) fn type_name(self) -> &'static str {
        match self {
            Part::Root => "Context",
            Part::Service => "Service",
            Part::Node => "Node",
            Part::Platform => "Platform",
            Part::Task => "Task",
            Part::Log => "Info",
        }
    }

    /// The value of `.` at the beginning of a template.
    pub(super) fn root(context: &Context) -> Part {
        if context.log.is_some() { Part::Log } else { Part::Root }
    }

    /// Its fields, in SwarmKit's order.
    pub(super) fn names(self) -> &'static [&'static str] {
        match self {
            Part::Root => &["Service", "Node", "Task"],
            Part::Service => &["ID", "Name", "Labels"],
            Part::Node => &["ID", "Hostname", "Platform"],
            Part::Platform => &["Architecture", "OS"],
            Part::Task => &["ID", "Name", "Slot"],
            Part::Log => {
                &["ContainerID", "ContainerName", "ContainerImageID", "ContainerImageName"]
            }
        }
    }

    pub(super) fn field<'a>(self, context: &'a Context, name: &str) -> Option<Value<'a>> {
        let text = |text: &'a String| Some(Value::Text(Text::Lent(text.as_bytes())));
        let part = |part| Some(Value::Part(context, part));
        match (self, name) {
            (Part::Root, "Service") => part(Part::Service),
            (Part::Root, "Node") => part(Part::Node),
            (Part::Root, "Task") => part(Part::Task),
            (Part::Service, "ID") => text(&context.service_id),
            (Part::Service, "Name") => text(&context.service_name),
            (Part::Service, "Labels") => Some(Value::Labels(&context.service_labels)),
            (Part::Node, "ID") => text(&context.node_id),
            (Part::Node, "Hostname") => text(&context.node_hostname),
            (Part::Node, "Platform") => part(Part::Platform),
            (Part::Platform, "OS") => text(&context.node_os),
            (Part::Platform, "Architecture") => text(&context.node_architecture),
            (Part::Task, "ID") => text(&context.task_id),
            (Part::Task, "Name") => text(&context.task_name),
            (Part::Task, "Slot") => text(&context.task_slot),
            (Part::Log, name) => context.log.as_ref()?.field(name),
            _ => None,
        }
    }
}
