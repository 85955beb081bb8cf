use super::*;
use clap::{Parser, error::ErrorKind};

#[derive(Parser, Debug)]
#[command(version)]
struct Line {
    #[command(flatten)]
    compose: Compose,
}

fn parse(line: &str) -> Result<Compose, clap::Error> {
    let words = shell_words::split(&format!("compose {line}")).unwrap();
    Line::try_parse_from(words).map(|line| line.compose)
}

#[test]
fn at_least_95_percent_of_the_commands_that_projects_document_are_accepted() {
    let lines = include_str!("documented.txt").lines();
    let lines = Vec::from_iter(lines.filter(|line| !line.is_empty() && !line.starts_with('#')));
    let mut rejected = 0;
    for line in &lines {
        match (parse(line.trim_start_matches("! ")), line.starts_with('!')) {
            (Ok(_), false) => {}
            (Err(error), false) if error.kind() == ErrorKind::DisplayVersion => {}
            (Err(error), true) if error.to_string().starts_with("error: un") => rejected += 1,
            (result, _) => panic!("{line}: {result:?}"),
        }
    }
    assert!(rejected * 20 <= lines.len(), "{rejected} of {}", lines.len());
}

#[test]
fn flags_after_the_service_belong_to_the_command() {
    let ComposeCommand::Run(run) = parse("run -it --rm -e A=1 web sh -e -v --rm").unwrap().command
    else {
        panic!("it is another command");
    };
    assert_eq!(run.words, ["web", "sh", "-e", "-v", "--rm"]);
    assert_eq!(run.process.env, ["A=1"]);
    assert!(run.volume.is_empty() && run.process.interactive);
}

#[test]
fn a_flag_before_the_command_is_the_projects() {
    let compose = parse("-f a.yml -p shop logs -f web").unwrap();
    assert_eq!(compose.project.file, [PathBuf::from("a.yml")]);
    assert!(matches!(compose.command, ComposeCommand::Logs(logs) if logs.follow));
}
