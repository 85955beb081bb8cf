use super::*;

#[test]
fn a_program_file_is_taken_as_it_is_and_an_unknown_commit_is_refused_with_a_remedy() {
    let own = std::env::current_exe().unwrap().canonicalize().unwrap();
    assert_eq!(program(own.to_str().unwrap()).unwrap(), own);
    let refused = format!("{:#}", program("no-such-commit").unwrap_err());
    assert!(refused.contains("neither a file nor a commit"), "{refused}");
}

#[test]
fn a_release_is_named_by_its_version_and_all_else_is_left_to_git() {
    let releases = Releases::read().unwrap();
    assert_eq!(revision(&releases, LAST_RELEASE), releases.last().commit);
    for given in ["0.1.0", "v0.1.0"] {
        assert_eq!(revision(&releases, given), releases.made[0].commit);
    }
    assert_eq!(revision(&releases, "HEAD~1"), "HEAD~1");
}
