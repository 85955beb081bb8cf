//! One of a team's stacks: where its project is, and what its file says.
use super::{project::TARGET, world::NODES};
use rand::{RngExt as _, rngs::SmallRng, seq::IndexedRandom as _};
use serde_json::json;
use shoal_stackfile::TypedStack;

/// The name of the volume, in files that give it one.
pub(super) const FIXED: &str = "rows";

#[derive(Clone, Debug)]
pub(super) struct Site {
    pub(super) stack: &'static str,
    pub(super) directory: &'static str,
    /// What Compose calls the project: its directory's name, or the value of `-p`.
    pub(super) project: &'static str,
    pub(super) image: &'static str,
    pub(super) volume: Volume,
    /// Whether the file has settings that only Swarm knows.
    pub(super) is_for_swarm: bool,
    /// Whether the service asks to be spread over the nodes, and so for a copy on each.
    pub(super) is_spread: bool,
    /// Whether a second service has backups of the volume, which the first one declines.
    pub(super) has_saver: bool,
    pub(super) replicas: u8,
    pub(super) constraint: Option<Constraint>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Volume {
    Own,
    Fixed,
    External,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Constraint {
    Only(&'static str),
    Not(&'static str),
}

impl Constraint {
    pub(super) fn any(random: &mut SmallRng) -> Option<Constraint> {
        let node = *NODES.choose(random).unwrap();
        *[None, Some(Constraint::Only(node)), Some(Constraint::Not(node))].choose(random).unwrap()
    }

    pub(super) fn text(self) -> String {
        match self {
            Constraint::Only(node) => format!("node.hostname=={node}"),
            Constraint::Not(node) => format!("node.hostname!={node}"),
        }
    }
}

impl Site {
    /// Production, and the stacks that may run beside it.
    pub(super) fn all(random: &mut SmallRng) -> Vec<Site> {
        let is_for_swarm = random.random_bool(0.7);
        let blog = Site {
            stack: "blog",
            directory: "/srv/blog/app",
            project: "app",
            image: ["postgres:17", "gitlab/gitlab-ce:18", "blog/blog-engine"]
                .choose(random)
                .unwrap(),
            volume: *[Volume::Own, Volume::Own, Volume::Fixed, Volume::Fixed, Volume::External]
                .choose(random)
                .unwrap(),
            is_for_swarm,
            is_spread: is_for_swarm && random.random_bool(0.6),
            has_saver: random.random_bool(0.25),
            replicas: 1,
            constraint: None,
        };
        let copy = Site { has_saver: false, ..blog.clone() };
        let is_borrowed = blog.volume == Volume::Fixed && random.random_bool(0.2);
        let volume = if is_borrowed { Volume::External } else { blog.volume };
        let others = [
            Site { stack: "staging", project: "staging", volume, ..copy.clone() },
            Site { stack: "preview", ..copy.clone() },
            Site { stack: "wiki", directory: "/srv/wiki/app", volume: Volume::Own, ..copy.clone() },
            Site {
                stack: "tool",
                directory: "/srv/tool",
                project: "tool",
                image: "prometheuscommunity/postgres-exporter",
                volume: Volume::Fixed,
                is_for_swarm: false,
                is_spread: false,
                ..copy
            },
        ];
        vec![blog, others.choose(random).unwrap().clone()]
    }

    /// Services that share the volume would get in each other's way with constraints.
    pub(super) fn edit(&mut self, random: &mut SmallRng, has_constraints: bool) {
        if has_constraints && random.random() {
            self.constraint = Constraint::any(random);
        } else {
            self.replicas = random.random_range(1..4);
        }
    }

    pub(super) fn service(&self) -> String {
        format!("{}_db", self.stack)
    }

    pub(super) fn volume_name(&self) -> String {
        match self.volume {
            Volume::Own => format!("{}_data", self.stack),
            Volume::Fixed | Volume::External => FIXED.to_owned(),
        }
    }

    pub(super) fn admits(&self, node: &str) -> bool {
        match self.constraint {
            None => true,
            Some(Constraint::Only(only)) => node == only,
            Some(Constraint::Not(other)) => node != other,
        }
    }

    pub(super) fn convert(&self) -> TypedStack {
        let volume = match self.volume {
            Volume::Own => json!({}),
            Volume::Fixed => json!({ "name": FIXED }),
            Volume::External => json!({ "name": FIXED, "external": true }),
        };
        let mount = format!("data:{TARGET}");
        let service =
            |image: &str| json!({ "image": image, "restart": "always", "volumes": [mount] });
        let mut db = service(self.image);
        if self.is_for_swarm {
            let constraints = Vec::from_iter(self.constraint.map(Constraint::text));
            db["deploy"] =
                json!({ "replicas": self.replicas, "placement": { "constraints": constraints } });
            if self.is_spread {
                db["deploy"]["placement"]["preferences"] = json!([{ "spread": "node.id" }]);
            }
        } else {
            db["scale"] = self.replicas.into();
        }
        let mut file = json!({ "volumes": { "data": volume } });
        if self.has_saver {
            db["deploy"]["labels"] = json!({ "shoal.backup": "none" });
            file["services"]["saver"] = service("saver");
            file["services"]["saver"]["deploy"] = json!({ "labels": { "shoal.backup": "@daily" } });
        }
        file["services"]["db"] = db;
        let unset = |_: &str| None;
        let converted =
            shoal_stackfile::convert(&file, self.directory, &|_| Ok(Vec::new()), &unset, &unset);
        let (stack, _) = converted.unwrap();
        TypedStack { compose_name: self.project.into(), ..stack.typed(self.stack).unwrap() }
    }
}
