//! Which services of a file are deployed, and what each waits for: `profiles`, `depends_on` and `links`.

use super::{
    Remarks, StackError,
    values::{check_keys, flag, texts},
};
use serde_json::{Map, Value};
use shoal_model::pointers::list;
pub use shoal_model::stacks::{Condition, Prerequisite as Need};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn needs(service: &Value) -> Result<Vec<Need>, String> {
    let need = |service: &String, given: &Value| {
        let what = format!("depends_on.{service}");
        check_keys(&what, given, &["condition", "required", "restart"])?;
        let condition = match given["condition"].as_str().unwrap_or("service_started") {
            "service_started" => Condition::Started,
            "service_healthy" => Condition::Healthy,
            "service_completed_successfully" => Condition::Completed,
            other => return Err(format!("{what}: unknown condition {other:?}")),
        };
        let is_required = given["required"].is_null() || flag(&given["required"])?;
        let restarts = !given["restart"].is_null() && flag(&given["restart"])?;
        Ok(Need { service: service.clone(), condition, is_required, restarts })
    };
    match &service["depends_on"] {
        Value::Object(all) => all.iter().map(|(name, given)| need(name, given)).collect(),
        names => texts(names)?.iter().map(|name| need(name, &Value::Null)).collect(),
    }
}

/// The `profiles` of each service that has some. [`select`] reports invalid ones.
pub fn profiles(file: &Value) -> BTreeMap<String, Vec<String>> {
    let services = file["services"].as_object().into_iter().flatten();
    let own = services.filter_map(|(name, it)| Some((name.clone(), texts(&it["profiles"]).ok()?)));
    own.filter(|(_, profiles)| !profiles.is_empty()).collect()
}

/// Removes the services that are in none of `profiles`, unless others require them. Returns their
/// names. The rest lose their key `profiles`.
pub fn select(file: &mut Value, profiles: &[String]) -> Result<Vec<String>, StackError> {
    let Some(Value::Object(services)) = file.get_mut("services") else { return Ok(Vec::new()) };
    let mut wanted = Vec::new();
    for (name, service) in services.iter_mut() {
        let own = service.as_object_mut().and_then(|keys| keys.remove("profiles"));
        let own = texts(&own.unwrap_or_default());
        let own =
            own.map_err(|reason| StackError::Service { key: format!("{name}.profiles"), reason })?;
        if own.is_empty() || profiles.iter().any(|one| one == "*" || own.contains(one)) {
            wanted.push(name.clone());
        }
    }
    let mut left_out = std::mem::take(services);
    while let Some(name) = wanted.pop() {
        let Some(service) = left_out.remove(&name) else { continue };
        let needs =
            needs(&service).map_err(|reason| StackError::Service { key: name.clone(), reason })?;
        wanted.extend(needs.into_iter().filter(|need| need.is_required).map(|need| need.service));
        services.insert(name, service);
    }
    Ok(left_out.into_iter().map(|(name, _)| name).collect())
}

/// Adds the order that Compose takes from `links` and `volumes_from`. Swarm ignores both keys, so its
/// files may have circles and services that fail. Neither stops a deployment.
pub(super) fn add_implied(
    services: &Map<String, Value>,
    needs: &mut BTreeMap<String, Vec<Need>>,
    remarks: &mut Remarks,
) {
    let mut extended = needs.clone();
    for (name, own) in &mut extended {
        let entries =
            ["/links", "/volumes_from"].into_iter().flat_map(|key| list(&services[name], key));
        for other in entries.filter_map(|entry| entry.as_str()?.split(':').next()) {
            if other != name
                && services.contains_key(other)
                && own.iter().all(|need| need.service != other)
            {
                own.push(Need {
                    service: other.to_owned(),
                    condition: Condition::Started,
                    is_required: false,
                    restarts: false,
                });
            }
        }
    }
    if extended == *needs {
        return;
    }
    if let Err(StackError::Circle { steps, .. }) = sorted(extended.clone()) {
        remarks.warnings.push(format!(
            "`links` and `volumes_from` give no start order, because they form a circle: {}",
            steps.join(" -> ")
        ));
    } else {
        *needs = extended;
    }
}

/// The services with their needs, each behind those that it needs. These must be among them.
pub(super) fn sorted(
    mut open: BTreeMap<String, Vec<Need>>,
) -> Result<Vec<(String, Vec<Need>)>, StackError> {
    let (mut sorted, mut done) = (Vec::new(), BTreeSet::new());
    let mut path: Vec<(String, Vec<Need>)> = Vec::new();
    while let Some((name, needs)) = path.pop().or_else(|| open.pop_first()) {
        let Some(next) = needs.iter().find(|need| !done.contains(&need.service)).cloned() else {
            done.insert(name.clone());
            sorted.push((name, needs));
            continue;
        };
        path.push((name, needs));
        let Some(step) = open.remove_entry(&next.service) else {
            let names = path.into_iter().map(|(name, _)| name);
            let mut steps = Vec::from_iter(names.skip_while(|name| *name != next.service));
            steps.push(next.service);
            return Err(StackError::Circle { key: "depends_on", steps });
        };
        path.push(step);
    }
    Ok(sorted)
}
