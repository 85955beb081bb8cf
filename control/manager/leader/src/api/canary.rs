//! Checks whether a service may get a share of another's connections.
use crate::error::invalid;
use shoal_labels::{CANARY_OF, CANARY_WEIGHT};
use shoal_model::{ControlError, MAX_CANARIES, ServiceOptions, State, docker};

/// Refuses a service that is its own canary, a canary beyond [`MAX_CANARIES`], and canaries that
/// together get more than 100 % of a service's connections.
pub(crate) fn check_canary(
    state: &State,
    id: Option<&str>,
    spec: &docker::ServiceSpec,
) -> Result<(), ControlError> {
    let own = ServiceOptions::of(spec);
    let Some(canary) = &own.canary else { return Ok(()) };
    let name = spec.name.as_deref().unwrap_or_default();
    let target = |options: &ServiceOptions, of: &str| {
        let there = |name: &String| *name == canary.of || state.service_named(name).is_some();
        options.candidates(of).find(there).unwrap_or_else(|| of.to_owned())
    };
    let of = target(&own, &canary.of);
    if of == name {
        return Err(invalid(format!(
            "label {CANARY_OF}: service {name} cannot be its own canary: name another service"
        )));
    }
    let others = state.services.values().filter(|service| Some(service.id.as_str()) != id);
    let others = others.filter_map(|service| {
        let options = &state.service_config(&service.id).traffic;
        let canary = options.canary.as_ref()?;
        (target(options, &canary.of) == of).then(|| (service.name().to_owned(), canary.weight))
    });
    let others: Vec<(String, u8)> = others.collect();
    let names = || others.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    if others.len() >= MAX_CANARIES {
        return Err(invalid(format!(
            "label {CANARY_OF}: service {of} has {} canaries, which is the most it can have ({}): remove one",
            others.len(),
            names()
        )));
    }
    let taken: u32 = others.iter().map(|(_, weight)| u32::from(*weight)).sum();
    if taken + u32::from(canary.weight) > 100 {
        return Err(invalid(format!(
            "label {CANARY_WEIGHT}: {} % is more than is left of service {of}: {} has {taken} %",
            canary.weight,
            names()
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::{Change, Object, Service, Timestamp};
    use std::{collections::HashMap, sync::Arc};

    fn spec(name: &str, of: &str, weight: u8) -> docker::ServiceSpec {
        let labels = HashMap::from([
            ("shoal.lb.canary-of".to_owned(), of.to_owned()),
            ("shoal.lb.canary-weight".to_owned(), weight.to_string()),
        ]);
        docker::ServiceSpec {
            name: Some(name.into()),
            labels: Some(labels),
            ..docker::ServiceSpec::default()
        }
    }

    fn refusal(there: &[(&str, u8)], new: docker::ServiceSpec) -> Option<String> {
        let mut state = State::default();
        let put = |(name, weight): &(&str, u8)| {
            let spec = spec(name, "web", *weight);
            let service = Service::new(format!("id-{name}"), spec, Timestamp(7));
            Change::Put(Object::Service(Arc::new(service)))
        };
        state.apply(1, Timestamp(7), there.iter().map(put).collect()).unwrap();
        check_canary(&state, None, &new).err().map(|refusal| refusal.to_string())
    }

    #[test]
    fn shares_are_never_more_than_100_percent() {
        assert_eq!(refusal(&[("a", 60)], spec("b", "web", 40)), None);
        let refused = refusal(&[("a", 60)], spec("b", "web", 41)).unwrap();
        assert!(
            refused.contains("41 % is more than is left of service web: a has 60 %"),
            "{refused}"
        );
    }

    #[test]
    fn a_service_is_no_canary_of_itself_and_has_three_at_most() {
        assert!(refusal(&[], spec("web", "web", 1)).unwrap().contains("its own canary"));
        let three = [("a", 1), ("b", 1), ("c", 1)];
        assert!(refusal(&three, spec("d", "web", 1)).unwrap().contains("3 canaries"));
        assert_eq!(refusal(&three, spec("d", "api", 1)), None);
    }
}
