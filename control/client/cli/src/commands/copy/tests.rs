use super::*;
use serde_json::json;

#[test]
fn a_link_in_a_container_leads_from_its_directory() {
    let link = |target: &str| json!({ "mode": LINK | 0o777, "linkTarget": target });
    let leads = |target, path| link_target(&link(target), path);
    assert_eq!(leads("/data", "/etc/x").as_deref(), Some("/data"));
    assert_eq!(leads("data", "/etc/x/.").as_deref(), Some("/etc/x/data/."));
    assert_eq!(leads("data", "/etc/x/").as_deref(), Some("/etc/data/"));
    let file = json!({ "mode": 0o644, "linkTarget": "" });
    assert_eq!((link_target(&file, "/x"), kind(&file)), (None, Existing::File));
    assert_eq!(kind(&json!({ "mode": DIRECTORY | 0o755 })), Existing::Directory);
}

#[test]
fn a_local_target_is_a_directory_a_file_or_new() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| format!("{}/{name}", dir.path().display());
    fs::write(path("file"), "x").unwrap();
    assert_eq!(local_target(&path("")).unwrap().1, Some(Existing::Directory));
    assert_eq!(local_target(&path("file")).unwrap().1, Some(Existing::File));
    assert_eq!(local_target(&path("new/")).unwrap(), (path("new/"), None));
    assert!(local_target(&path("none/new")).is_err());
}
