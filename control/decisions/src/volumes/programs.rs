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
    /// The image's name. Older records lack a leading name of their stack.
    software: String,
    /// `None` for the image's own program.
    executable: Option<String>,
    target: String,
}

impl Program {
    pub(super) fn of(spec: &ServiceSpec, mount: &Mount) -> Program {
        let container = spec.task_template.as_ref().and_then(|task| task.container_spec.as_ref());
        let image = container.and_then(|container| container.image.as_deref());
        let lists =
            container.into_iter().flat_map(|container| [&container.command, &container.args]);
        let words = lists.flatten().flatten().flat_map(|word| word.split_whitespace());
        let program = Program::of_image(image.unwrap_or(""), mount.target.as_deref().unwrap_or(""));
        Program { executable: executable(words).map(str::to_owned), ..program }
    }

    /// What an image runs without a command.
    pub(super) fn of_image(image: &str, target: &str) -> Program {
        let tagged = image.split_once('@').map_or(image, |(name, _)| name);
        let last = tagged.rsplit_once('/').map_or(tagged, |(_, last)| last);
        let name = last.split_once(':').map_or(last, |(name, _)| name);
        Program {
            software: name.to_owned(),
            executable: None,
            target: shoal_common::clean_path(target),
        }
    }

    /// Whether the programs of these two stacks are the same.
    pub(super) fn is_same(&self, other: &Program, stacks: [&str; 2]) -> bool {
        let mut names = self.common_names(other, stacks).into_iter();
        names.any(|name| self.executable_besides(name) == other.executable_besides(name))
    }

    /// Whether both have the same image and target, whatever their commands are.
    pub(super) fn has_image_of(&self, other: &Program, stacks: [&str; 2]) -> bool {
        !self.common_names(other, stacks).is_empty()
    }

    fn common_names(&self, other: &Program, stacks: [&str; 2]) -> Vec<&str> {
        if self.target != other.target {
            return Vec::new();
        }
        let theirs = other.names(stacks);
        let mut names = self.names(stacks);
        names.retain(|name| theirs.contains(name));
        names
    }

    /// A built image is named after its stack and its service, so the rest of its name counts too. The
    /// whole name still counts, because a stack is often named after its image.
    fn names(&self, stacks: [&str; 2]) -> Vec<&str> {
        let built = stacks.into_iter().filter_map(|stack| {
            self.software.strip_prefix(&stack.to_lowercase())?.strip_prefix(['_', '-'])
        });
        built.chain([self.software.as_str()]).collect()
    }

    /// `redis-server` and `mariadbd` are what the images `redis` and `mariadb` run anyway.
    fn executable_besides(&self, software: &str) -> Option<&str> {
        self.executable.as_deref().filter(|name| !name.contains(software))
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

    fn program(image: &str, arguments: &[&str], target: &str) -> Program {
        let container = json!({ "Image": image, "Args": arguments });
        let spec = json!({ "TaskTemplate": { "ContainerSpec": container } });
        let mount = Mount { target: Some(target.to_owned()), ..Mount::default() };
        Program::of(&serde_json::from_value(spec).unwrap(), &mount)
    }

    #[test]
    fn versions_and_options_make_no_other_program() {
        let redis = program("redis:7", &[], "/data");
        for arguments in [
            &["--save", "60"][..],
            &["/usr/bin/redis-server", "--save", "60"],
            &["/bin/sh", "-c", "exec redis-server"],
        ] {
            let other = program("example.org:5000/redis:8@sha256:1", arguments, "/data/");
            assert!(other.is_same(&redis, ["staging", "blog"]), "{arguments:?}");
        }
    }

    #[test]
    fn the_names_of_the_stacks_make_no_other_program() {
        for (stacks, images) in [
            (["Blog", "test"], ["blog-web", "test_web:1"]),
            (["shop", "shop-staging"], ["shop-web", "shop-staging-web"]),
            (["gitlab", "staging"], ["gitlab/gitlab-ce", "gitlab/gitlab-ce"]),
            (["redis", "redis-stack"], ["redis/redis-stack-server", "redis/redis-stack-server"]),
            // As an older record has it.
            (["gitlab", "staging"], ["ce", "gitlab/gitlab-ce"]),
        ] {
            for arguments in [&[][..], &["service"]] {
                let [first, second] = images.map(|image| program(image, arguments, "/data"));
                assert!(first.is_same(&second, stacks), "{images:?} {arguments:?}");
                assert!(second.is_same(&first, stacks), "{images:?} {arguments:?}");
            }
        }
    }

    #[test]
    fn a_tool_in_the_same_image_or_with_a_similar_name_is_another_program() {
        let postgres = program("postgres:17", &[], "/data");
        for tool in [
            program("postgres:17", &["sh", "-ec", "pg_dump"], "/data"),
            program("postgres:17", &[], "/source"),
            program("postgres-backup", &[], "/data"),
            program("restic", &[], "/data"),
        ] {
            assert!(!tool.is_same(&postgres, ["tools", "postgres"]), "{tool:?}");
        }
    }
}
