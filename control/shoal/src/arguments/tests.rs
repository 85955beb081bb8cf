use super::*;
use clap::Parser;

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    tls: TlsArguments,
}

#[test]
fn tls_is_chosen_as_with_dockerd() {
    let access = |flags: &[&str]| {
        let files = ["--tlscacert=/nowhere/a", "--tlscert=/nowhere/c", "--tlskey=/nowhere/k"];
        let given = ["shoal"].into_iter().chain(files).chain(flags.iter().copied());
        Cli::try_parse_from(given).unwrap().tls.access()
    };
    assert!(matches!(access(&[]).unwrap(), TcpAccess::Loopback));
    assert!(matches!(access(&["--tls=false"]).unwrap(), TcpAccess::Plain));
    for flags in [
        &["--tls"][..],
        &["--tlsverify"],
        &["--tlsverify=false"],
        &["--tls=false", "--tlsverify"],
        &["--tls=1", "--tlsverify=0"],
    ] {
        let error = format!("{:#}", access(flags).unwrap_err());
        assert!(error.starts_with("invalid TLS configuration: /nowhere/"), "{flags:?} {error}");
    }
}
