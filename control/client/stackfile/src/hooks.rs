//! `post_start` and `pre_stop`, as labels of the containers.

use super::{
    Variable,
    values::{check_keys, command, entries, flag, pairs, scalar},
};
use serde_json::{Value, json};
use shoal_model::hooks::{Hook, HookPoint};

/// The value of the label for these hooks. `None` if the service has none.
pub(super) fn label(
    service: &Value,
    point: HookPoint,
    variable: Variable<'_>,
) -> Result<Option<String>, String> {
    let listed = entries(service, point.key())?.iter().map(|entry| hook(service, entry, variable));
    let hooks: Result<Vec<Hook>, String> = listed.collect();
    let hooks = hooks.map_err(|cause| format!("{}: {cause}", point.key()))?;
    Ok((!hooks.is_empty()).then(|| json!(hooks).to_string()))
}

fn hook(service: &Value, entry: &Value, variable: Variable<'_>) -> Result<Hook, String> {
    check_keys("a hook", entry, &["command", "environment", "privileged", "user", "working_dir"])?;
    if is_privileged(entry)? && !is_privileged(service)? {
        return Err("`privileged` cannot work: a hook has the privileges of its service, so give \
                    the service `cap_add` or `privileged`"
            .to_owned());
    }
    let command = command(&entry["command"])?;
    if command.is_empty() {
        return Err("a hook needs a command".to_owned());
    }
    let env = pairs(&entry["environment"])?
        .into_iter()
        .filter_map(|(name, given)| Some(format!("{name}={}", given.or_else(|| variable(&name))?)));
    let text = |key: &str| scalar(&entry[key]).map(|text| (!text.is_empty()).then_some(text));
    Ok(Hook { command, env: env.collect(), user: text("user")?, working_dir: text("working_dir")? })
}

fn is_privileged(of: &Value) -> Result<bool, String> {
    Ok(!of["privileged"].is_null() && flag(&of["privileged"])?)
}
