//! What the containers of a deployment see, and how two such views differ. Pure.

use anyhow::{Context as _, bail};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    /// The number of running containers.
    Replicas,
    /// A file's checksum, or a link's target.
    Content,
    /// A file's type, permissions and owner.
    Mode,
    Variable,
    /// A name or an address at which a service answers.
    Name,
}

/// Something that a container can observe.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Fact {
    pub(crate) kind: Kind,
    pub(crate) subject: String,
}

type Facts = BTreeMap<Fact, String>;

/// The facts of each container, by service.
#[derive(Default)]
pub(crate) struct View(BTreeMap<String, Vec<Facts>>);

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Difference {
    pub(crate) fact: Fact,
    pub(crate) service: String,
    expected: Option<String>,
    found: Option<String>,
}

impl View {
    /// Adds a container, from the output of its probe.
    pub(crate) fn add(&mut self, service: &str, output: &str) -> anyhow::Result<()> {
        let lines = output.trim_end().strip_suffix("end");
        let lines = lines.with_context(|| format!("the probe of {service} broke off"))?;
        let mut facts = Facts::new();
        for line in lines.lines() {
            let [kind, subject, value] = Vec::from_iter(line.splitn(3, '|'))[..] else {
                bail!("the probe of {service} printed {line:?}");
            };
            let kind = match kind {
                "content" => Kind::Content,
                "mode" => Kind::Mode,
                // By default it is the container's id.
                "variable" if subject == "HOSTNAME" && is_id(value) => continue,
                "variable" => Kind::Variable,
                "name" => Kind::Name,
                _ => bail!("the probe of {service} printed {line:?}"),
            };
            facts.insert(Fact { kind, subject: subject.to_owned() }, value.to_owned());
        }
        self.0.entry(service.to_owned()).or_default().push(facts);
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Compares every container with a container of the same service in the control.
    pub(crate) fn differences(&self, control: &View) -> BTreeSet<Difference> {
        let mut all = BTreeSet::new();
        for service in BTreeSet::from_iter(self.0.keys().chain(control.0.keys())) {
            let mut compare = |fact: &Fact, expected: Option<&String>, found: Option<&String>| {
                if expected != found {
                    all.insert(Difference {
                        fact: fact.clone(),
                        service: service.clone(),
                        expected: expected.cloned(),
                        found: found.cloned(),
                    });
                }
            };
            let count = |view: &View| view.0.get(service).map(|all| all.len().to_string());
            let replicas = Fact { kind: Kind::Replicas, subject: "replicas".to_owned() };
            compare(&replicas, count(control).as_ref(), count(self).as_ref());
            let Some(expected) = control.0.get(service).and_then(|all| all.first()) else {
                continue;
            };
            for found in self.0.get(service).into_iter().flatten() {
                for fact in expected.keys().chain(found.keys()) {
                    compare(fact, expected.get(fact), found.get(fact));
                }
            }
        }
        all
    }
}

fn is_id(name: &str) -> bool {
    name.len() == 12 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Fact { kind, subject } = &self.fact;
        let found = self.found.as_deref().unwrap_or("missing");
        let expected = self.expected.as_deref().unwrap_or("missing");
        write!(f, "{}: {kind:?} {subject}: [{found}], with Compose [{expected}]", self.service)
    }
}
