//! Versions of a stack's secrets and configs. Their content cannot change, so an edited file becomes a
//! new object: `NAME`, then `NAME.v2`, and so on. Names and labels tell nothing of the content, as a
//! digest would let anybody guess a weak password.
use crate::{Cluster, Plan, PlanError, Request, Spec as _, Step, StoredFile};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use shoal_labels::VERSION_OF;
use shoal_model::{
    DependencyKind::{self, Config, Secret},
    DependencySpec,
    docker::{SecretSpec, ServiceSpec},
    file_references,
};
use shoal_stackfile::{NAMESPACE, TypedStack};
use std::collections::{BTreeMap, BTreeSet};

/// Bytes of a name (SwarmKit's).
const MAX_NAME: usize = 64;
/// Stands for the id of an object that a step is going to create.
const NEW: &str = "new";

/// The question whether a stored object has a file's content. The daemon never returns a secret's.
pub struct Comparison<'a> {
    /// The key in the stack file.
    pub key: &'a str,
    /// What the stack file asks for.
    pub wanted: DependencySpec,
    /// One of its versions.
    pub stored: &'a StoredFile,
}

/// The ids of secrets and configs. The API wants both the name and the id in a reference.
#[derive(Clone, Default, Debug)]
pub struct FileIds(BTreeMap<(DependencyKind, String), String>);

struct Wanted<'a> {
    key: &'a str,
    kind: DependencyKind,
    spec: DependencySpec,
    versions: Vec<&'a StoredFile>,
}

struct Reference<'a> {
    kind: DependencyKind,
    name: &'a mut String,
    id: &'a mut Option<String>,
}

impl FileIds {
    /// The ids of these objects.
    pub fn of(files: &[StoredFile]) -> FileIds {
        FileIds(
            files.iter().map(|file| ((file.kind, file.name.clone()), file.id.clone())).collect(),
        )
    }

    /// Adds an object that was just created.
    pub fn insert(&mut self, kind: DependencyKind, name: &str, id: &str) {
        self.0.insert((kind, name.to_owned()), id.to_owned());
    }

    /// Gives each reference the id for its name.
    pub fn fill(&self, spec: &mut ServiceSpec) -> Result<(), PlanError> {
        let service = spec.name().to_owned();
        for Reference { kind, name, id } in references(spec) {
            *id = self.0.get(&(kind, name.clone())).cloned();
            if id.is_none() {
                return Err(PlanError::MissingFile { service, kind, name: name.clone() });
            }
        }
        Ok(())
    }
}

impl Request {
    /// What the daemon has to compare. It needs the cluster's secrets and configs.
    pub fn comparisons<'a>(
        &'a self,
        cluster: &'a Cluster,
    ) -> Result<Vec<Comparison<'a>>, PlanError> {
        let mut all = Vec::new();
        for Wanted { key, spec, versions, .. } in wanted(&self.stack, cluster)? {
            all.extend(versions.into_iter().map(|stored| Comparison {
                key,
                wanted: spec.clone(),
                stored,
            }));
        }
        Ok(all)
    }
}

/// Finds the version for each file, and lets the services refer to it.
pub(crate) fn choose(
    request: &Request,
    cluster: &Cluster,
    stack: &mut TypedStack,
    plan: &mut Plan,
) -> Result<(), PlanError> {
    let mut ids = FileIds::of(&cluster.files);
    let mounted = mounted(&request.stack);
    let mut chosen = BTreeMap::new();
    for Wanted { key, kind, mut spec, versions } in wanted(&request.stack, cluster)? {
        let first = spec.name.clone();
        // Several keys of a file may name one object.
        if chosen
            .get(&(kind, first.clone()))
            .is_some_and(|other: &DependencySpec| other.data == spec.data)
        {
            continue;
        }
        let is_same = |stored: &&StoredFile| {
            cluster.same_content.get(&stored.id).is_some_and(|keys| keys.contains(key))
        };
        let present = versions.iter().copied().find(is_same);
        let is_taken = |name: &str| ids.0.contains_key(&(kind, name.to_owned()));
        let names = Vec::from_iter(versions.iter().map(|stored| stored.name.as_str()));
        spec.name =
            present.map_or_else(|| next(&first, &names, is_taken), |stored| stored.name.clone());
        if spec.name != first {
            if !mounted.contains(&(kind, first.as_str())) {
                // Whoever uses it knows it by its name, and would not see a new version.
                plan.messages.warnings.extend(present.is_none().then(|| format!(
                    "the {kind} {first} keeps its old content, as none of these services mounts \
                     it: give the new content another name"
                )));
                continue;
            }
            spec.labels.get_or_insert_default().insert(VERSION_OF.to_owned(), first.clone());
        }
        let others = versions.into_iter().filter(|stored| {
            stored.name != spec.name && stored.labels.get(NAMESPACE) == Some(&stack.name)
        });
        plan.old_versions.extend(others.cloned());
        match present {
            Some(stored) if spec.labels.as_ref() == Some(&stored.labels) => {}
            Some(stored) => plan
                .steps
                .push(Step::LabelFile { stored: stored.clone(), spec: Box::new(spec.clone()) }),
            None => {
                ids.insert(kind, &spec.name, NEW);
                plan.steps.push(Step::CreateFile { kind, spec: Box::new(spec.clone()) });
            }
        }
        chosen.entry((kind, first)).or_insert(spec);
    }
    for service in stack.services.values_mut() {
        for Reference { kind, name, .. } in references(&mut service.spec) {
            if let Some(version) = chosen.get(&(kind, name.clone())) {
                name.clone_from(&version.name);
            }
        }
        ids.fill(&mut service.spec).map_err(|error| match (error, &request.rollback) {
            (PlanError::MissingFile { service, kind, name }, Some(target)) => {
                PlanError::FileGone { revision: target.number, service, kind, name }
            }
            (error, _) => error,
        })?;
    }
    if let Some(target) = &request.rollback {
        let used = cluster.files.iter().filter(|file| mounted.contains(&(file.kind, &*file.name)));
        let later = used.filter(|file| target.finished.is_some() && !target.has_seen(file.created));
        plan.messages.warnings.extend(later.map(|StoredFile { kind, name, .. }| {
            format!(
                "the {kind} {name} was created after revision {}, so its content may differ",
                target.number
            )
        }));
    }
    Ok(())
}

fn mounted(stack: &TypedStack) -> BTreeSet<(DependencyKind, &str)> {
    let templates = stack.services.values().flat_map(|service| &service.spec.task_template);
    templates.flat_map(file_references).map(|reference| (reference.kind, reference.name)).collect()
}

fn wanted<'a>(stack: &'a TypedStack, cluster: &'a Cluster) -> Result<Vec<Wanted<'a>>, PlanError> {
    let mut families: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for stored in &cluster.files {
        for name in [&stored.name].into_iter().chain(stored.labels.get(VERSION_OF)) {
            families.entry((stored.kind, name.clone())).or_default().push(stored);
        }
    }
    let read = |kind, key: &'a str, given: SecretSpec| {
        let name = given.name.unwrap_or_default();
        let data = given.data.map(|text| BASE64_STANDARD.decode(text)).transpose();
        let data = data.map_err(|_| PlanError::Content { kind, name: name.clone() })?;
        let versions = families.get(&(kind, name.clone())).cloned().unwrap_or_default();
        let spec = DependencySpec {
            name,
            labels: given.labels.map(BTreeMap::from_iter),
            data: data.map(Into::into),
            driver: given.driver,
            templating: given.templating,
        };
        Ok(Wanted { key, kind, spec, versions })
    };
    let secrets = stack.secrets.iter().map(|(key, secret)| read(Secret, key, secret.clone()));
    let configs = stack.configs.iter().map(|(key, config)| {
        let shoal_model::docker::ConfigSpec { name, labels, data, templating } = config.clone();
        read(Config, key, SecretSpec { name, labels, data, templating, driver: None })
    });
    secrets.chain(configs).collect()
}

fn references(spec: &mut ServiceSpec) -> impl Iterator<Item = Reference<'_>> {
    let container = spec.container_mut();
    let secrets = container.secrets.iter_mut().flatten().map(|secret| Reference {
        kind: Secret,
        name: secret.secret_name.get_or_insert_default(),
        id: &mut secret.secret_id,
    });
    let configs = container.configs.iter_mut().flatten().map(|config| Reference {
        kind: Config,
        name: config.config_name.get_or_insert_default(),
        id: &mut config.config_id,
    });
    secrets.chain(configs)
}

/// The name of a new version.
fn next(first: &str, versions: &[&str], is_taken: impl Fn(&str) -> bool) -> String {
    let count =
        |name: &str| name.rsplit_once(".v")?.1.parse::<u32>().ok().filter(|_| name != first);
    let Some(last) = versions.iter().map(|name| count(name).unwrap_or(1)).max() else {
        return first.to_owned();
    };
    let mut names = (u64::from(last) + 1..).map(|count| {
        let end = format!(".v{count}");
        format!("{first:.room$}{end}", room = MAX_NAME - end.len())
    });
    names.find(|name| !is_taken(name)).expect("there are more numbers than names")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_version_has_the_next_free_number_in_a_name_that_fits() {
        let is_taken = |name: &str| name == "a.v11";
        assert_eq!(next("a", &[], is_taken), "a");
        assert_eq!(next("a.v7", &["a.v7"], is_taken), "a.v7.v2");
        assert_eq!(next("a", &["a.v9", "a.v10"], is_taken), "a.v12");
        let long = "x".repeat(MAX_NAME);
        assert_eq!(next(&long, &[&long], is_taken), format!("{}.v2", &long[3..]));
    }
}
