//! `{{ }}` in a variable: a template to Swarm, and plain text to Compose.

use shoal_template::{Context, expand};
use std::collections::BTreeMap;

/// A value that uses one of these is meant for Swarm, so the manager reports a mistake in it.
const SWARM_FIELDS: [&str; 9] = [
    ".Service.ID",
    ".Service.Name",
    ".Service.Labels",
    ".Node.ID",
    ".Node.Hostname",
    ".Node.Platform",
    ".Task.ID",
    ".Task.Name",
    ".Task.Slot",
];

/// Escapes a value that is no template of Swarm, so that the container gets it as it is.
pub(super) fn protect(value: String, labels: &BTreeMap<String, String>) -> String {
    if !value.contains("{{") || SWARM_FIELDS.iter().any(|field| value.contains(field)) {
        return value;
    }
    let context = Context { service_labels: labels.clone(), ..Context::default() };
    if expand("a variable", &value, &context).is_ok() {
        return value;
    }
    value.replace("{{", r#"{{"{{"}}"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_of_other_programs_reach_the_container_and_those_of_swarm_are_expanded() {
        let context = Context { task_slot: "3".to_owned(), ..Context::default() };
        let seen = |value: &str| expand("A", &protect(value.into(), &BTreeMap::new()), &context);
        for text in
            ["Hi {{ name }}", "{{range .}}{{.Text}}{{end}}", "{{{a}}}", "p{{{{w", "{{- x -}}"]
        {
            assert_eq!(seen(text).as_deref(), Ok(text));
        }
        assert_eq!(seen("db{{.Task.Slot}}").as_deref(), Ok("db3"));
        assert_eq!(seen(r#"{{"{{"}} name }}"#).as_deref(), Ok("{{ name }}"));
        assert!(seen("{{.Task.Slot}").is_err());
    }
}
