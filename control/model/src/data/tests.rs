use super::*;

#[test]
fn ids_are_stored_and_sorted_as_their_names() {
    let json = r#"["/srv/a","anonymous.s1.1.ab","anonymous.txt","shop_project-path.a","shop_z"]"#;
    let ids: Vec<DataId> = serde_json::from_str(json).unwrap();
    assert!(matches!(
        ids[..],
        [
            DataId::HostPath(_),
            DataId::Anonymous(_),
            DataId::Volume(_),
            DataId::ProjectFiles(_),
            DataId::Volume(_)
        ]
    ));
    assert!(ids.is_sorted());
    assert_eq!(serde_json::to_string(&ids).unwrap(), json);
}

#[test]
fn data_overlaps_only_with_its_parts() {
    let overlap = |one: &str, other: &str| DataId::parse(one).overlaps(&DataId::parse(other));
    assert!(overlap("/srv/a/b", "/srv/a"));
    assert!(overlap("anonymous.s1.2.ab", "anonymous.s1.all"));
    assert!(!overlap("/srv/ab", "/srv/a"));
    assert!(!overlap("anonymous.s1.2.ab", "anonymous.s1.1.ab"));
    assert!(!overlap("anonymous.s2.1.ab", "anonymous.s1.all"));
}
