//! Draws sequences of edits to a project, deploys after each, and does what a refusal advises.
//!
//! The stack file's conversion, the planner, the survey's history, the file merge, `volume convert`
//! and the leader's decisions are the real ones. Disks and agents are models.
//!
//! A `user` renames the parts of one project. A `team` runs several projects, with replicas and
//! constraints, and also uses Docker's client. An `operator` stops and restarts one service, loses its
//! nodes, and uses its volume without it.
mod checkout;
mod leader;
mod operator;
mod project;
mod site;
mod team;
mod user;
mod world;

use crate::{Request, Resolve, plan};
use checkout::{Checkout, Machine};
use operator::{Flaw, Operator, Storage};
use serde_json::json;
use shoal_bind_mounts::Rule;
use std::{collections::BTreeMap, ops::Range};
use team::Team;
use user::{Harm, User};
use world::World;

const SEQUENCES: u64 = 100;

/// `SHOAL_SEED` chooses other sequences, and `PROPTEST_CASES` more of them.
fn seeds(least: u64) -> Range<u64> {
    let first: u64 = std::env::var("SHOAL_SEED").map_or(0, |seed| seed.parse().unwrap());
    let count = std::env::var("PROPTEST_CASES").map_or(least, |count| count.parse().unwrap());
    first..first.saturating_add(count.max(least))
}

#[test]
fn no_sequence_of_edits_loses_data_or_its_protection_or_adds_a_writer() {
    let mut failures = Vec::new();
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for seed in seeds(SEQUENCES) {
        let mut user = User::new(seed, None);
        if let Err(harm) = user.work() {
            failures.push(format!("seed {seed}: {harm:?}\n  {}", user.diary.join("\n  ")));
        }
        // A planner that refused everything would lose nothing either.
        for event in
            ["deployed", "rolled back", "volume convert", "--prune", "--keep-files", "--leave-data"]
        {
            *counts.entry(event).or_default() +=
                user.diary.iter().filter(|line| line.contains(event)).count() as u64;
        }
    }
    failures.sort_by_key(String::len);
    assert!(failures.is_empty(), "{} failures, such as {}", failures.len(), failures[0]);
    assert!(
        counts["deployed"] > 5 * SEQUENCES && counts.values().all(|count| *count > 5),
        "{counts:?}"
    );
}

#[test]
fn without_any_one_rule_some_sequence_does_harm() {
    for rule in [Rule::SecondWriter, Rule::LeftData, Rule::Files, Rule::ExternalVolume] {
        let mut harms =
            seeds(SEQUENCES).filter_map(|seed| User::new(seed, Some(rule)).work().err());
        let is_found = harms.any(|harm| match rule {
            Rule::SecondWriter => harm == Harm::SecondWriter,
            Rule::LeftData | Rule::Files => harm == Harm::LostFiles,
            Rule::ExternalVolume => harm == Harm::CreatedExternal,
        });
        assert!(is_found, "{rule:?}");
    }
}

#[test]
fn every_kind_of_storage_outlasts_stops_lost_nodes_and_standalone_use() {
    for (seed, storage) in seeds(SEQUENCES).zip(operator::KINDS.into_iter().cycle()) {
        let mut operator = Operator::new(seed, storage, None);
        let outcome = operator.work();
        assert_eq!(outcome, Ok(()), "seed {seed}, {storage:?}: {:#?}", operator.diary);
    }
    for (storage, flaw) in [
        (Storage::Anonymous, Flaw::NoReports),
        (Storage::Named, Flaw::MountsAnywhere),
        (Storage::OfSlot, Flaw::RemovesUnmounted),
    ] {
        let mut outcomes =
            seeds(SEQUENCES).map(|seed| Operator::new(seed, storage, Some(flaw)).work());
        assert!(outcomes.any(|outcome| outcome == Err(Harm::LostFiles)), "{flaw:?}");
    }
}

#[test]
fn the_copy_of_an_abandoned_conversion_is_not_taken_for_current_data() {
    let mut user = User::new(1008, None);
    assert_eq!(user.work(), Ok(()), "{:#?}", user.diary);
    assert!(user.diary.iter().any(|line| line.contains("an outdated copy")), "{:#?}", user.diary);
}

#[test]
fn a_staging_copy_needs_consent_if_a_template_gives_it_production_s_volume() {
    for (production, staging, shared) in [
        ("rows-{{.Task.Slot}}", "rows-{{.Task.Slot}}", Some("rows-1")),
        ("rows-2", "rows-{{.Task.Slot}}", Some("rows-2")),
        ("rows-{{.Node.Hostname}}", "rows-{{.Node.Hostname}}", Some("rows-n1")),
        ("{{.Service.Name}}-{{.Task.Slot}}", "{{.Service.Name}}-{{.Task.Slot}}", None),
    ] {
        let mut world = World::new();
        let blog = request_with_volume("blog", production);
        blog.stack.services.values().for_each(|db| world.put(db.spec.clone()).unwrap());
        let mut request = request_with_volume("staging", staging);
        let mut refusal = |request: &Request| {
            let cluster = world.cluster(request);
            let checkout = &mut Checkout { world: &mut world, machine: Machine::Fresh };
            plan(request, &cluster, checkout).err().map(|error| error.to_string())
        };
        if let Some(shared) = shared {
            let said = refusal(&request).expect(staging);
            assert!(said.contains(&format!("--share-data {shared}")), "{said}");
            request.consents.share_data.push(shared.to_owned());
        }
        assert_eq!(refusal(&request), None, "{staging}");
    }
}

/// Deploys two replicas of a database, whose volume has this name.
fn request_with_volume(stack: &str, name: &str) -> Request {
    let db = json!({ "image": "db", "deploy": { "replicas": 2 }, "volumes": ["data:/data"] });
    let file = json!({ "services": { "db": db }, "volumes": { "data": { "name": name } } });
    let unset = |_: &str| None;
    let converted = shoal_stackfile::convert(&file, "/srv", &|_| Ok(Vec::new()), &unset, &unset);
    let stack = converted.unwrap().0.typed(stack).unwrap();
    Request { stack, directory: "/srv".into(), resolve: Resolve::Never, ..Request::default() }
}

#[test]
fn several_projects_lose_nothing_and_are_refused_only_if_they_endanger_data() {
    let mut failures: BTreeMap<Harm, Vec<String>> = BTreeMap::new();
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for seed in seeds(3 * SEQUENCES) {
        let mut team = Team::new(seed);
        if let Err(harm) = team.work() {
            let story = format!("seed {seed}:\n  {}", team.diary.join("\n  "));
            failures.entry(harm).or_default().push(story);
        }
        for event in team::EVENTS {
            *counts.entry(event).or_default() +=
                team.diary.iter().filter(|line| line.contains(event)).count();
        }
    }
    let mut report = String::new();
    for (harm, mut stories) in failures {
        stories.sort_by_key(String::len);
        report += &format!("{harm:?}, {} times, such as {}\n", stories.len(), stories[0]);
    }
    assert!(report.is_empty(), "{report}");
    assert!(counts.values().all(|count| *count > 3), "{counts:?}");
}
