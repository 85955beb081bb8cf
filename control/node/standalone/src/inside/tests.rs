use super::*;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;

#[test]
fn a_mounted_file_is_changed_in_place() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("hosts");
    fs::write(&file, "127.0.0.1\tlocalhost\n10.0.0.2\tdb\n# by the container\n").unwrap();
    let inode = fs::metadata(&file).unwrap().ino();
    let entry = |last: u8| vec![(IpAddr::from([10, 0, 0, last]), "db".to_owned())];
    change_hosts(&file, &entry(2), &entry(3)).unwrap();
    let text = fs::read_to_string(&file).unwrap();
    assert!(text.contains("10.0.0.3\tdb\n") && text.contains("# by the container\n"), "{text}");
    assert!(!text.contains("10.0.0.2"), "{text}");
    write_resolv_conf(&file, "nameserver 192.0.2.2\n").unwrap();
    assert_eq!(fs::read_to_string(&file).unwrap(), "nameserver 192.0.2.2\n");
    assert_eq!(fs::metadata(&file).unwrap().ino(), inode);
}

#[test]
fn a_file_that_a_container_has_made_huge_is_not_read() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("hosts");
    File::create(&file).unwrap().set_len(8 << 30).unwrap();
    let error = change_hosts(&file, &[], &[]).unwrap_err().to_string();
    assert_eq!(error, "it is longer than 1048576 bytes");
}
