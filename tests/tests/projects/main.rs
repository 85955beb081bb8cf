//! A differential test of Compose projects: Docker Compose on one node against `shoal stack deploy`
//! on three. `cargo xtask projects` runs it on any folder; see `docs/contributing/testing.md`.

mod commands;
mod deployment;
mod hosts;
mod model;
mod project;
mod reservations;
mod safety;
mod stand_in;
mod trial;
mod verdict;
mod view;

use anyhow::{Context as _, ensure};
use hosts::Hosts;
use parking_lot::Mutex;
use project::Project;
use reservations::Reservations;
use std::{collections::BTreeMap, env, path::Path, thread, time::Instant};
use verdict::{Class, Verdict};

/// How many of our own cases run at once.
const JOBS: u16 = 6;

/// Runs the folder that `cargo xtask projects` names, or else our own cases.
#[test]
fn projects_behave_as_with_compose() -> anyhow::Result<()> {
    let Some(compose) = shoal_tests::provided("SHOAL_COMPOSE", "Compose projects") else {
        return Ok(());
    };
    let given = env::var_os("SHOAL_PROJECTS");
    let own = Path::new(env!("CARGO_MANIFEST_DIR")).join("projects");
    let mut projects = Project::all_in(given.as_ref().map_or(&own, Path::new))?;
    if let Ok(only) = env::var("SHOAL_PROJECTS_ONLY") {
        let names = Vec::from_iter(only.split(','));
        for name in &names {
            projects.iter().find(|one| one.name == *name).context(format!("no project {name}"))?;
        }
        projects.retain(|project| names.contains(&project.name.as_str()));
    }
    let jobs = env::var("SHOAL_PROJECTS_JOBS").map_or(Ok(JOBS), |jobs| jobs.parse())?;

    let began = Instant::now();
    let hosts = Hosts::start(&compose)?;
    // These come first, because a project may claim any subnet.
    commands::compare(&hosts)?;
    let classes = run_all(&hosts, &projects, jobs);
    let count = |class| classes.values().filter(|one| **one == class).count();
    println!("\n{} projects in {} s:", classes.len(), began.elapsed().as_secs());
    for class in Class::ALL {
        println!("{:5} {}", count(class), class.name());
    }
    ensure!(count(Class::Skipped) < classes.len(), "no project could be compared");
    ensure!(count(Class::Unexplained) + count(Class::DifferentData) == 0, "projects differ");
    if given.is_none() {
        for (name, class) in classes {
            let named = Class::ALL.into_iter().find(|class| name.starts_with(class.name()));
            assert_eq!(class, named.unwrap_or(Class::Matches), "{name}");
        }
    }
    Ok(())
}

/// Prints each verdict as it comes, and returns the classes by project name.
fn run_all<'a>(hosts: &Hosts, projects: &'a [Project], jobs: u16) -> BTreeMap<&'a str, Class> {
    let queue = Mutex::new(projects.iter());
    let next = || queue.lock().next();
    let reservations = Reservations::default();
    let classes = Mutex::new(BTreeMap::new());
    let work = |job| {
        while let Some(project) = next() {
            let verdict = trial::run(hosts, &reservations, project, job)
                .unwrap_or_else(|error| Verdict::new(Class::Unexplained, format!("{error:#}")));
            let notes = String::from_iter(verdict.notes.iter().map(|note| format!("\n    {note}")));
            println!("{:14} {}{notes}", verdict.class.name(), project.name);
            classes.lock().insert(project.name.as_str(), verdict.class);
        }
    };
    println!();
    thread::scope(|scope| {
        for job in 0..jobs {
            scope.spawn(move || work(job));
        }
    });
    classes.into_inner()
}
