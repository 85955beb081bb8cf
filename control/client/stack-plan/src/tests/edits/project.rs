//! The project's Compose file, and the edits to it.
use rand::{RngExt as _, rngs::SmallRng, seq::IndexedRandom as _};
use serde_json::json;
use shoal_stackfile::TypedStack;

pub(super) const EXTERNAL: &str = "archive";
/// All programs use the same path, so that the planner can confuse them.
pub(super) const TARGET: &str = "/data";
pub(super) const CERTS: &str = "/certs";

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Kind {
    Volume,
    Path,
    Anonymous,
}

/// A program with data. Its image identifies it through all renames.
#[derive(Clone, Debug)]
pub(super) struct Program {
    pub(super) image: &'static str,
    name: u8,
    source: u8,
    kind: Kind,
    replicas: u8,
}

#[derive(Clone, Debug)]
pub(super) struct ComposeFile {
    pub(super) stack: String,
    pub(super) programs: [Program; 3],
    has_external: bool,
}

impl ComposeFile {
    pub(super) fn new(random: &mut SmallRng) -> ComposeFile {
        let program = |image| Program {
            image,
            name: 0,
            source: 0,
            kind: any_kind(image, random),
            replicas: 1,
        };
        ComposeFile {
            stack: "shop0".into(),
            programs: ["db", "web", "queue"].map(program),
            has_external: false,
        }
    }

    /// Names come from a small set, so that edits are often undone later.
    pub(super) fn edit(&mut self, random: &mut SmallRng) {
        let program = &mut self.programs[random.random_range(0..3)];
        match random.random_range(0..14) {
            0..3 => program.name = (program.name + random.random_range(1..3)) % 3,
            3..6 => program.source = (program.source + random.random_range(1..3)) % 3,
            6..9 => program.kind = any_kind(program.image, random),
            9..11 if program.image == "web" => program.replicas = random.random_range(0..4),
            9..11 => program.replicas = 1 - program.replicas,
            11..13 => {
                program.name = (program.name + 1) % 3;
                program.source = (program.source + 1) % 3;
            }
            _ => self.has_external = !self.has_external,
        }
    }

    pub(super) fn describe(&self) -> String {
        let programs = self.programs.iter().map(|program| {
            format!("{}{}*{} {}", program.image, program.name, program.replicas, program.mount())
        });
        format!("{}: {}", self.stack, Vec::from_iter(programs).join(", "))
    }

    pub(super) fn convert(&self, directory: &str) -> TypedStack {
        let mut file = json!({ "volumes": { EXTERNAL: { "external": true } } });
        for program in &self.programs {
            let Program { image, name, source, replicas, .. } = program;
            let mut mounts = vec![program.mount()];
            if *image == "web" {
                mounts.push(format!("./certs:{CERTS}:ro"));
            }
            file["volumes"][format!("{image}-data{source}")] = json!({});
            file["services"][format!("{image}{name}")] =
                json!({ "image": image, "volumes": mounts, "restart": "always" });
            if *replicas != 1 {
                file["services"][format!("{image}{name}")]["deploy"] =
                    json!({ "replicas": replicas });
            }
        }
        // It shares the database's data on purpose.
        file["services"]["vacuum"] =
            json!({ "image": "vacuum", "volumes": [self.programs[0].mount()] });
        if self.has_external {
            file["services"]["search"] =
                json!({ "image": "search", "volumes": [format!("{EXTERNAL}:/archive")] });
        }
        let unset = |_: &str| None;
        let (stack, _) =
            shoal_stackfile::convert(&file, directory, &|_| Ok(Vec::new()), &unset, &unset)
                .unwrap();
        TypedStack { compose_name: "shop".into(), ..stack.typed(&self.stack).unwrap() }
    }
}

impl Program {
    /// Where its data is within the project, unless that is in a volume.
    pub(super) fn directory(&self) -> Option<String> {
        (self.kind == Kind::Path).then(|| format!("{}-data{}", self.image, self.source))
    }

    fn mount(&self) -> String {
        let Program { image, source, .. } = self;
        match self.kind {
            Kind::Volume => format!("{image}-data{source}:{TARGET}"),
            Kind::Path => format!("./{image}-data{source}:{TARGET}"),
            Kind::Anonymous => TARGET.to_owned(),
        }
    }
}

/// Neither services nor replicas can share an anonymous volume.
fn any_kind(image: &str, random: &mut SmallRng) -> Kind {
    let kinds = [Kind::Volume, Kind::Path, Kind::Anonymous];
    *kinds[..if image == "queue" { 3 } else { 2 }].choose(random).unwrap()
}
