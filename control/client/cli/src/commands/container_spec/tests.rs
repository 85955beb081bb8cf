use super::*;
use crate::args::Run;
use clap::{Parser, error::ErrorKind};

#[derive(Parser)]
#[command(disable_help_flag = true)]
struct Cli {
    #[command(flatten)]
    run: Run,
}

fn parsed(flags: &str) -> Parsed<docker::ContainerCreateBody> {
    let cli = Cli::parse_from(["run"].into_iter().chain(flags.split_whitespace()));
    from_flags(&cli.run.create.options, &[("NO_PROXY".to_owned(), "here".to_owned())])
}

/// The part of the configuration that depends on the host.
fn host(flags: &str) -> docker::HostConfig {
    parsed(&format!("{flags} image")).unwrap().host_config.unwrap()
}

#[test]
fn what_follows_the_image_is_the_command_s() {
    let body = parsed("-i image sh -c -t").unwrap();
    assert_eq!(body.image.as_deref(), Some("image"));
    assert_eq!(body.cmd.unwrap(), ["sh", "-c", "-t"]);
    assert_eq!((body.open_stdin, body.tty), (Some(true), None));
    let help = Cli::try_parse_from(["run", "--help"]).err().map(|e| e.kind());
    assert_eq!(help, Some(ErrorKind::DisplayHelp));
}

#[test]
fn output_is_attached_unless_streams_are_named() {
    for (flags, streams) in [
        ("image", [false, true, true]),
        ("-i image", [true, true, true]),
        ("-a STDERR image", [false, false, true]),
        ("-i -a stdin image", [true, false, false]),
    ] {
        let body = parsed(flags).unwrap();
        let attached = [body.attach_stdin, body.attach_stdout, body.attach_stderr];
        assert_eq!(attached, streams.map(Some), "{flags}");
    }
}

#[test]
fn flags_come_before_the_proxies_of_the_settings() {
    let env = |flags| parsed(flags).unwrap().env.unwrap();
    assert_eq!(env("image"), ["NO_PROXY=here"]);
    assert_eq!(env("-e NO_PROXY=there image"), ["NO_PROXY=there"]);
}

#[test]
fn the_last_limit_of_a_name_counts() {
    let limits = host("--ulimit nofile=1 --ulimit core=0 --ulimit nofile=2").ulimits.unwrap();
    let limits: Vec<_> =
        limits.into_iter().map(|limit| (limit.name.unwrap(), limit.soft)).collect();
    assert_eq!(limits, [("core".to_owned(), Some(0)), ("nofile".to_owned(), Some(2))]);
}

#[test]
fn flags_that_exclude_each_other_are_refused() {
    for (flags, words) in [
        ("--rm --restart always image", "--restart and --rm"),
        ("--log-driver none --log-opt a=b image", "invalid logging opts"),
        ("--storage-opt size image", "invalid storage option"),
        ("--add-host db image", "bad format for add-host"),
        ("--memory-swappiness 101 image", "0-100"),
        ("--isolation strange image", "--isolation"),
    ] {
        let refusal = parsed(flags).unwrap_err();
        assert!(refusal.contains(words), "{flags}: {refusal}");
    }
    assert!(parsed("--rm --restart no image").is_ok());
}
