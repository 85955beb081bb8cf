use super::*;
use std::os::unix::fs::PermissionsExt;

fn same(a: &DataKeys, b: &DataKeys) -> bool {
    let bytes = |keys: &DataKeys| -> Vec<(u32, Vec<u8>)> {
        keys.0.iter().map(|(number, key)| (*number, key.0.to_vec())).collect()
    };
    bytes(a) == bytes(b)
}

#[test]
fn an_unlock_key_looks_like_docker_s_and_reads_back() {
    let key = UnlockKey::random();
    let text = key.reveal();
    assert_eq!(text.len(), "SWMKEY-1-".len() + 43);
    assert!(UnlockKey::parse(&format!(" {}\n", *text)).unwrap() == key);
    for bad in ["", "SWMKEY-1-", &text[1..], &text[..51], &format!("{}A", *text), "SWMKEY-1-é"] {
        assert!(matches!(UnlockKey::parse(bad), Err(KeyError::NoUnlockKey)), "{bad:?}");
    }
    assert_eq!(format!("{key:?}"), "UnlockKey(…)");
}

#[test]
fn keys_read_back_open_and_locked_and_only_with_the_right_key() {
    let dir = tempfile::tempdir().unwrap();
    let keys = Keys::new(dir.path().join("data.key"));
    assert!(keys.load().unwrap().is_none());
    assert!(!keys.locked().unwrap());
    let data = DataKeys::random().with_new();
    keys.save(&data).unwrap();
    assert_eq!(fs::metadata(&keys.file).unwrap().permissions().mode() & 0o7777, 0o600);
    assert!(same(&keys.load().unwrap().unwrap(), &data));

    let unlock = UnlockKey::random();
    let locked = keys.clone().with_unlock_key(unlock.clone());
    assert!(same(&locked.load().unwrap().unwrap(), &data), "opening locks it");
    assert!(keys.locked().unwrap());
    assert!(same(&locked.load().unwrap().unwrap(), &data));
    assert!(matches!(keys.load(), Err(KeyError::Locked)));
    let wrong = keys.clone().with_unlock_key(UnlockKey::random());
    assert!(matches!(wrong.load(), Err(KeyError::WrongKey)));
    let text = fs::read_to_string(&keys.file).unwrap();
    for key in data.0.values() {
        assert!(!text.contains(&STANDARD_NO_PAD.encode(key.0)), "not in the clear");
    }
    assert_eq!(data.only_newest().newest().0, 2);
    assert!(data.changing() && !data.only_newest().changing());
}

#[test]
fn sealed_keys_cannot_change_places() {
    let (unlock, data) = (UnlockKey::random(), DataKey::random());
    let wrapped = unlock.wrap(1, &data);
    assert_eq!(unlock.unwrap(1, &wrapped).unwrap().0, data.0);
    assert!(unlock.unwrap(2, &wrapped).is_none());
    for cut in 0..wrapped.len() {
        assert!(unlock.unwrap(1, &wrapped[..cut]).is_none());
    }
}

#[test]
fn a_damaged_file_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let keys = Keys::new(dir.path().join("data.key"));
    for content in [
        "",
        "{}",
        r#"{"version":2,"locked":false,"keys":[]}"#,
        r#"{"version":1,"locked":false,"keys":[]}"#,
        r#"{"version":1,"locked":false,"keys":[{"number":1,"key":"AAAA"}]}"#,
        r#"{"version":1,"locked":false,"keys":[{"number":1,"key":"!"}]}"#,
    ] {
        fs::write(&keys.file, content).unwrap();
        let Err(error) = keys.load() else { panic!("{content} is taken") };
        assert!(error.to_string().contains("data.key"), "{error}");
    }
}
