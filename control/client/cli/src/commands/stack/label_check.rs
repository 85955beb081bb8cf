//! Checks the labels of a whole stack, so that none of it is deployed if a guard would have no effect.
use super::deploy::Plan;
use crate::{
    error::{CliError, CliResult},
    text::at,
};
use serde_json::{Value, json};
use shoal_labels::{Place, check};
use shoal_model::{admit_labels, borrowed_labels, docker, gojson};

/// Prints the warnings only in a dry run, since the daemon returns them in a deployment.
pub(super) fn run(plan: &Plan) -> CliResult<()> {
    let warn = |name: &str, text: &str| {
        if plan.args.dry_run {
            eprintln!("{name}: {text}");
        }
    };
    for spec in plan.stack.services.values() {
        let (name, spec) = (at(spec, "/Name"), labelled(spec)?);
        let present = plan.present.get(name).map(|one| labelled(&one["Spec"])).transpose()?;
        let problems = admit_labels(&spec, present.as_ref()).map_err(|e| CliError::io(name, e))?;
        let labels = borrowed_labels(spec.labels.as_ref());
        shoal_routes::label_warnings(&problems, &labels).iter().for_each(|text| warn(name, text));
    }
    let stack = &plan.stack;
    let places = [Place::Network, Place::Secret, Place::Config];
    for (place, objects) in
        places.into_iter().zip([&stack.networks, &stack.secrets, &stack.configs])
    {
        for object in objects.values() {
            for problem in check(place, &borrowed_labels(labelled(object)?.labels.as_ref())) {
                warn(at(object, "/Name"), &problem.to_string());
            }
        }
    }
    Ok(())
}

/// The parts of a specification that have labels.
fn labelled(spec: &Value) -> CliResult<docker::ServiceSpec> {
    let container = &spec["TaskTemplate"]["ContainerSpec"];
    let mounts = container["Mounts"].as_array().into_iter().flatten();
    let mounts =
        mounts.map(|one| json!({ "VolumeOptions": { "Labels": one["VolumeOptions"]["Labels"] } }));
    let container = json!({ "Labels": container["Labels"], "Mounts": Vec::from_iter(mounts) });
    let parts = json!({ "Labels": spec["Labels"], "TaskTemplate": { "ContainerSpec": container } });
    gojson::from_value(&parts).map_err(|error| CliError::io(at(spec, "/Name"), error))
}
