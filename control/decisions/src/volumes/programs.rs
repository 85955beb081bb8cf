//! Tells whether two services run the same program on their data.
//!
//! A staging copy does, and would corrupt or overwrite the data. Services that share data on purpose,
//! such as a database and its backup job, differ in their image, their command or their mount's target.
use serde::{Deserialize, Serialize};
use shoal_model::docker::{Mount, ServiceSpec};

const SHELLS: [&str; 4] = ["sh", "bash", "ash", "dash"];

/// A program, and where it finds its data. Versions and arguments do not count.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Program {
    software: String,
    /// `None` for the image's own program.
    executable: Option<String>,
    target: String,
}

impl Program {
    pub(super) fn of(stack: &str, spec: &ServiceSpec, mount: &Mount) -> Program {
        let container = spec.task_template.as_ref().and_then(|task| task.container_spec.as_ref());
        let image = container.and_then(|container| container.image.as_deref());
        let lists =
            container.into_iter().flat_map(|container| [&container.command, &container.args]);
        let words = lists.flatten().flatten().flat_map(|word| word.split_whitespace());
        let program =
            Program::of_image(stack, image.unwrap_or(""), mount.target.as_deref().unwrap_or(""));
        // `redis-server` and `mariadbd` are what these images run anyway.
        let executable = executable(words).filter(|name| !name.contains(&program.software));
        Program { executable: executable.map(str::to_owned), ..program }
    }

    /// Whether both have the same image and target, whatever their commands are.
    pub(super) fn has_image_of(&self, other: &Program) -> bool {
        self.software == other.software && self.target == other.target
    }

    /// What an image runs without a command.
    pub(super) fn of_image(stack: &str, image: &str, target: &str) -> Program {
        let tagged = image.split_once('@').map_or(image, |(name, _)| name);
        let last = tagged.rsplit_once('/').map_or(tagged, |(_, last)| last);
        let name = last.split_once(':').map_or(last, |(name, _)| name);
        // A built image is named after its stack and its service.
        let built = name.strip_prefix(&stack.to_lowercase());
        let built = built.and_then(|rest| rest.strip_prefix(['_', '-']));
        Program {
            software: built.unwrap_or(name).to_owned(),
            executable: None,
            target: shoal_common::clean_path(target),
        }
    }
}

/// The file name of the first word that is neither a shell nor an option.
fn executable<'a>(words: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let mut is_in_shell = false;
    for word in words {
        let name = word.rsplit_once('/').map_or(word, |(_, name)| name);
        if word.starts_with('-') && !is_in_shell {
            return None;
        }
        is_in_shell |= SHELLS.contains(&name);
        if !word.starts_with('-') && !SHELLS.contains(&name) && name != "exec" {
            return Some(name);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn program(stack: &str, image: &str, arguments: &[&str], target: &str) -> Program {
        let container = json!({ "Image": image, "Args": arguments });
        let spec = json!({ "TaskTemplate": { "ContainerSpec": container } });
        let mount = Mount { target: Some(target.to_owned()), ..Mount::default() };
        Program::of(stack, &serde_json::from_value(spec).unwrap(), &mount)
    }

    #[test]
    fn versions_options_and_the_stack_s_name_make_no_other_program() {
        let redis = program("blog", "redis:7", &[], "/data");
        for arguments in [
            &["--save", "60"][..],
            &["/usr/bin/redis-server", "--save", "60"],
            &["/bin/sh", "-c", "exec redis-server"],
        ] {
            let other =
                program("staging", "example.org:5000/redis:8@sha256:1", arguments, "/data/");
            assert_eq!(other, redis, "{arguments:?}");
        }
        assert_eq!(
            program("Blog", "blog-web", &[], "/up"),
            program("test", "test_web:1", &[], "/up")
        );
    }

    #[test]
    fn a_tool_in_the_same_image_is_another_program() {
        let postgres = program("blog", "postgres:17", &[], "/data");
        assert_ne!(program("tools", "postgres:17", &["sh", "-ec", "pg_dump"], "/data"), postgres);
        assert_ne!(program("tools", "postgres:17", &[], "/source"), postgres);
        assert_ne!(program("tools", "restic", &[], "/data"), postgres);
    }
}
