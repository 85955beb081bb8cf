use super::*;

const TABLE: &str = "# Releases\r\n\r\n| version | commit | data format | upgrade from |\r\n|---|---|---|---|\r\n\
    | 0.9.0 | `aa` | 1 | |\r\n| 0.10.0 | bb | 3 | 0.9.0 |\r\n| 0.11.0 | | 4 | 0.10.0 |\r\n\r\n| other | table |\r\n";

#[test]
fn the_table_of_releases_agrees_with_the_sources() {
    Releases::read().unwrap().check_sources().unwrap();
}

#[test]
fn the_last_release_is_the_last_row_with_a_commit() {
    let releases = Releases::parse(TABLE).unwrap();
    assert_eq!((releases.last().commit.as_str(), releases.last().format), ("bb", 3));
    assert_eq!((releases.made.len(), releases.next.version), (2, Version::new(0, 11, 0)));
}

#[test]
fn a_wrong_table_is_refused_with_the_cause() {
    for (right, wrong, cause) in [
        ("| 0.11.0", "| 0.10.0", "0.10.0 is not above 0.10.0"),
        ("| 0.11.0", "| v0.11", "\"v0.11\" is no version"),
        ("| 4 |", "| 2 |", "0.11.0 has an older format"),
        ("| 4 |", "| four |", "\"four\" is no data format"),
        ("| bb |", "| |", "0.10.0: each row has a commit"),
        ("| bb |", "| main |", "main is no commit"),
        ("| | 4", "| cc | 4", "0.11.0: each row has a commit, except the last"),
        ("4 | 0.10.0", "4 | 0.11.0", "0.11.0 names no earlier release"),
        ("| 4 | 0.10.0 |", "", "a row has a version"),
        ("|", "", "it has no release"),
    ] {
        let refusal = format!("{:#}", Releases::parse(&TABLE.replace(right, wrong)).unwrap_err());
        assert!(refusal.contains(cause), "{wrong}: {refusal}");
    }
}

#[test]
fn the_sources_have_the_version_and_format_of_the_last_row() {
    let releases = Releases::parse(TABLE).unwrap();
    let agree =
        |version: &str, format| releases.check_next(&version.parse().unwrap(), format).is_ok();
    assert!(agree("0.11.0-dev", 4) && agree("0.11.0", 4));
    assert!(!agree("0.10.0", 4) && !agree("0.12.0-dev", 4) && !agree("0.11.0", 5));
}

#[test]
fn the_protocol_level_is_the_minor_number_of_the_last_row() {
    let releases = Releases::parse(TABLE).unwrap();
    let check =
        |level| releases.check_level(&format!("    pub const CURRENT: Self = Self({level});"));
    check(11).unwrap();
    assert!(check(10).unwrap_err().to_string().contains("has the protocol level 10"));
    assert!(releases.check_level("").unwrap_err().to_string().contains("no current level"));
}

#[test]
fn the_newest_format_is_the_highest_that_adds_something() {
    assert_eq!(
        newest_format("Version 2 adds:\nVersion\n10 adds a file. Version 11 ignores it."),
        10
    );
    assert_eq!(newest_format("The files of the store."), 1);
}
