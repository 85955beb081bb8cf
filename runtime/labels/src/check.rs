//! Checks the labels of an object against the table.
use crate::{
    Place, Problem, Type, Weight, asks_for_route, find,
    problem::{shown, way_to},
    spelling::{bare, meant},
    traefik, word,
};
use std::collections::{BTreeMap, BTreeSet};

#[cfg(test)]
mod tests;

/// Values by their names.
pub type Labels<'a> = BTreeMap<&'a str, &'a str>;

/// Warnings about one object. Further ones are left out.
const MAX_WARNINGS: usize = 20;
const TRAEFIK_PLACES: &[Place] = &[Place::Service, Place::Container];

/// All problems of an object's labels, the worst first.
pub fn check(place: Place, labels: &Labels<'_>) -> Vec<Problem> {
    let all = labels.iter().filter_map(|(name, value)| problem(place, name, value));
    let mut problems = Vec::from_iter(all);
    if TRAEFIK_PLACES.contains(&place) {
        let stray = ["http", "tcp"].map(|protocol| traefik::stray_guards(labels, protocol));
        problems.extend(stray.into_iter().flatten().map(|(name, meant, is_sure)| {
            let remedy =
                format!("write {}, or route by that router alone, with a rule", shown(&meant));
            Problem::new(weight(is_sure), name, place, "is for a router without a rule", remedy)
        }));
    }
    problems.sort();
    problems
}

/// The same for a service, with its own labels and those of its containers.
pub fn check_service(own: &Labels<'_>, of_tasks: &Labels<'_>) -> Vec<Problem> {
    let has_route = own.keys().any(|name| asks_for_route(name) || traefik::closes_by_itself(name));
    let mut problems = check(Place::Service, own);
    // Files often give one list of labels to both, and then each counts where it belongs.
    problems.retain(|found| !(is_for_tasks(&found.label) && of_tasks.contains_key(&*found.label)));
    for found in check(Place::Tasks, of_tasks) {
        let name = found.label.as_str();
        match own.get(name).filter(|_| !is_for_tasks(name)) {
            Some(value) if of_tasks.get(name) == Some(value) => {}
            Some(_) => {
                let what =
                    "has a different value on the containers, and the service's value applies";
                let remedy = "remove it from the containers".to_owned();
                problems.push(Problem::new(Weight::Doubt, name, Place::Tasks, what, remedy));
            }
            // Without a route nothing is open, and a Traefik in the cluster may read the containers.
            None if !has_route
                && found.weight == Weight::Guard
                && traefik::read(name).is_some() =>
            {
                problems.push(misplaced(false, name, Place::Tasks, Place::Service));
            }
            None => problems.push(found),
        }
    }
    problems.sort();
    problems
}

/// Decides on a create or an update, and returns its warnings. `before` has the problems of the stored
/// object, which do not keep it from being updated.
///
/// # Errors
/// With the first new problem of a guard.
pub fn admit(mut problems: Vec<Problem>, before: &[Problem]) -> Result<Vec<Problem>, Problem> {
    let before = BTreeSet::from_iter(before);
    let is_refused = |found: &&Problem| found.weight == Weight::Guard && !before.contains(found);
    if let Some(refused) = problems.iter().find(is_refused) {
        return Err(refused.clone());
    }
    problems.truncate(MAX_WARNINGS);
    Ok(problems)
}

fn is_for_tasks(name: &str) -> bool {
    find(name).is_some_and(|row| row.places.contains(&Place::Tasks))
}

fn weight(guards: bool) -> Weight {
    if guards { Weight::Guard } else { Weight::Mistake }
}

fn problem(place: Place, name: &str, value: &str) -> Option<Problem> {
    if let Some(reading) = traefik::read(name) {
        return of_traefik(place, name, reading);
    }
    let Some(row) = find(name).filter(|row| !row.places.is_empty()) else {
        return match meant(name) {
            Some(row) => Some(misspelt(row.guards, name, place, row.name, row.places)),
            None => bare(name).starts_with("shoal.").then(|| unknown(name, place)),
        };
    };
    if !row.places.contains(&place) {
        return Some(misplaced(row.guards, name, place, row.places[0]));
    }
    let Type::Words(words) = row.value else { return None };
    let value = word(value);
    (!value.is_empty() && !words.contains(&value.as_str())).then(|| {
        let remedy = format!("specify one of {}", words.join(", "));
        Problem::new(Weight::Mistake, name, place, "has an invalid value", remedy)
    })
}

fn of_traefik(place: Place, name: &str, reading: traefik::Reading) -> Option<Problem> {
    let is_at_home = TRAEFIK_PLACES.contains(&place);
    let Some(meant) = reading.meant else {
        // Nodes often have labels such as `traefik.certificates`, for constraints.
        return (is_at_home || place == Place::Tasks).then(|| unknown(name, place));
    };
    if !meant.eq_ignore_ascii_case(name) {
        let stays_open = reading.guards && !(is_at_home && traefik::closes_by_itself(name));
        return Some(misspelt(stays_open, name, place, &meant, TRAEFIK_PLACES));
    }
    let is_misplaced = !is_at_home && (place != Place::Node || reading.guards);
    is_misplaced.then(|| misplaced(reading.guards, name, place, Place::Service))
}

fn misplaced(guards: bool, name: &str, place: Place, home: Place) -> Problem {
    let what = format!("has no effect on {}", place.noun());
    let remedy = format!("{}, or remove it", way_to(home, place));
    Problem::new(weight(guards), name, place, &what, remedy)
}

fn misspelt(guards: bool, name: &str, place: Place, meant: &str, homes: &[Place]) -> Problem {
    let form = if name.contains(':') { "=VALUE" } else { "" };
    let remedy = match homes.contains(&place) {
        true => format!("write {}{form}, or remove it", shown(meant)),
        false => format!("write {}{form}, and {}", shown(meant), way_to(homes[0], place)),
    };
    Problem::new(weight(guards), name, place, "is unknown", remedy)
}

fn unknown(name: &str, place: Place) -> Problem {
    let remedy = "look it up on the manual's page on labels, or remove it".to_owned();
    Problem::new(Weight::Doubt, name, place, "is unknown", remedy)
}
