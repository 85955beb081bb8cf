//! Translates a stage's instructions into steps that every supported Buildah can do. Pure.

use super::{
    Dockerfile, Source, Stage,
    copy::{self, CopyStep},
    instruction::Instruction,
    run::{self, RunStep},
    scope::{BaseSettings, Inherited, Scope},
    words::resolve_modifiers,
};

/// Instructions whose variables Buildah replaces, besides `ARG`, `COPY` and `ADD`.
const EXPANDED: [&str; 7] = ["ENV", "LABEL", "WORKDIR", "EXPOSE", "VOLUME", "USER", "STOPSIGNAL"];
/// Docker's shortest time in a health check, nanoseconds.
const MIN_INTERVAL: i64 = 1_000_000;

/// The steps of a stage after its `FROM`.
pub(crate) struct Translation<'a> {
    pub(crate) steps: Vec<Step<'a>>,
    pub(crate) inherited: Inherited,
}

pub(crate) struct Step<'a> {
    /// The instruction that it comes from.
    pub(crate) instruction: &'a Instruction,
    pub(crate) action: Action,
}

#[derive(Debug)]
pub(crate) enum Action {
    /// An instruction that Buildah can do by itself.
    Text(String),
    /// Such an instruction, which is left out if no file of the context matches.
    IfAny {
        patterns: Vec<String>,
        line: String,
    },
    Run(RunStep),
    Copy(CopyStep),
}

impl Dockerfile {
    /// `parent` is given if the stage's base is a stage.
    pub(crate) fn translate<'a>(
        &self,
        stage: &'a Stage,
        base: &BaseSettings,
        parent: Option<Inherited>,
    ) -> Result<Translation<'a>, String> {
        let mut scope = Scope::new(self, base, parent);
        let first = opening(stage, base, &mut scope).map_err(|why| stage.from.error(&why))?;
        let mut steps =
            Vec::from_iter(first.map(|action| Step { instruction: &stage.from, action }));
        for instruction in &stage.instructions {
            let actions = actions(instruction, stage, &mut scope);
            let actions = actions.map_err(|why| instruction.error(&why))?;
            steps.extend(actions.into_iter().map(|action| Step { instruction, action }));
        }
        Ok(Translation { steps, inherited: scope.inherited })
    }
}

/// The step that gives a stage what `FROM` an image cannot.
fn opening(
    stage: &Stage,
    base: &BaseSettings,
    scope: &mut Scope<'_>,
) -> Result<Option<Action>, String> {
    if let Source::Directory(_) = stage.base {
        return Ok(Some(Action::Copy(CopyStep::everything(stage.base))));
    }
    let names = Vec::from_iter(scope.inherited.arguments.keys().map(String::as_str));
    let inherited = (!names.is_empty()).then(|| scope.declaration(names)).transpose()?;
    for trigger in base.on_build.iter().flatten() {
        scope.follow(&Instruction::of_line(trigger, scope.file.escape))?;
    }
    Ok(inherited.map(Action::Text))
}

fn actions(
    instruction: &Instruction,
    stage: &Stage,
    scope: &mut Scope<'_>,
) -> Result<Vec<Action>, String> {
    let text = match instruction.keyword.as_str() {
        "RUN" => return Ok(vec![run::translate(instruction, stage, scope)?]),
        "COPY" | "ADD" => return copy::translate(instruction, stage, scope),
        "ARG" => scope.declare(&instruction.arguments)?,
        "HEALTHCHECK" => healthcheck(instruction, scope)?,
        keyword if EXPANDED.contains(&keyword) => {
            let text = resolve_modifiers(&instruction.line, &scope.variables, scope.file.escape)?;
            scope.follow(instruction)?;
            text
        }
        _ => run::with_documents(&instruction.written, &instruction.documents),
    };
    Ok(vec![Action::Text(text)])
}

fn healthcheck(instruction: &Instruction, scope: &mut Scope<'_>) -> Result<String, String> {
    let nanoseconds = |text: &str| {
        let time = shoal_common::durations::parse(text.trim_matches(['"', '\''])).ok();
        time.filter(|time| *time == 0 || *time >= MIN_INTERVAL)
            .ok_or_else(|| format!("--start-interval={text} is not a time of 1ms or more"))
    };
    scope.inherited.start_interval =
        instruction.value("start-interval").map(nanoseconds).transpose()?;
    let flags = instruction.flags_without(&["start-interval"]);
    Ok(format!("HEALTHCHECK {flags}{}", instruction.arguments))
}
