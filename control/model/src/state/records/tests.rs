use super::*;
use crate::{ApplyError, Dependency, Timestamp};
use DataFormat::{V6, V7};

const SETTINGS: RecordKind = RecordKind::new("http-settings");
const CERTIFICATES: RecordKind = RecordKind::new("http-certificates");
const TOKENS: RecordKind<Vec<String>> = RecordKind::new("tokens");
const NAMES: [&str; 4] = ["password", "shoal/containers/n", "shoal/http", "shoal/http/account/a"];

fn apply(state: &mut State, make: impl FnOnce(&State) -> Vec<Change>) -> Result<(), ApplyError> {
    let changes = make(state);
    state.apply(state.version + 1, Timestamp(1), changes)
}

fn migrate(state: &mut State, to: DataFormat) -> Result<(), ApplyError> {
    apply(state, |state| vec![state.migration(to)])
}

/// Begins with secrets as an earlier version writes them. The content of each is its name.
fn state(format: DataFormat) -> State {
    let mut state = State::default();
    for (number, name) in NAMES.into_iter().enumerate() {
        let secret = state.hidden_secret(name.to_owned(), name.as_bytes().to_vec().into());
        let secret = Arc::new(Dependency { id: number.to_string(), ..secret });
        apply(&mut state, |_| vec![Change::Put(Object::Secret(secret))]).unwrap();
    }
    migrate(&mut state, format).unwrap();
    state
}

#[test]
fn hidden_secrets_become_records_and_return_with_their_names_and_contents() {
    let mut state = state(V6);
    for (format, secrets) in [(V7, &NAMES[..1]), (V7, &NAMES[..1]), (V6, &NAMES[..])] {
        migrate(&mut state, format).unwrap();
        assert_eq!(state.format(), format);
        assert_eq!(Vec::from_iter(state.secrets.values().map(|s| s.name.as_str())), secrets);
        assert!(state.secrets.values().all(|s| s.content.bytes() == s.name.as_bytes()));
        assert_eq!(SETTINGS.all(&state), [("", NAMES[2].as_bytes())]);
        assert_eq!(CERTIFICATES.all(&state), [("account/a", NAMES[3].as_bytes())]);
        let json = serde_json::to_string(&state.to_snapshot()).unwrap();
        assert_eq!(json.contains("records"), format == V7);
        assert_eq!(serde_json::from_str::<State>(&json).unwrap(), state);
    }
}

#[test]
fn a_change_that_a_migration_overtakes_is_refused_and_works_when_it_is_made_again() {
    for (from, to) in [(V6, V7), (V7, V6)] {
        let content = Some(&b"new"[..]);
        for (key, content) in [("other", content), ("account/a", content), ("account/a", None)] {
            let make = |state: &State| match content {
                Some(content) => CERTIFICATES.put_bytes(state, key, content).unwrap(),
                None => CERTIFICATES.remove(state, key),
            };
            let mut state = state(from);
            let late = make(&state);
            migrate(&mut state, to).unwrap();
            assert!(matches!(apply(&mut state, |_| late), Err(ApplyError::OutOfSequence { .. })));
            apply(&mut state, make).unwrap();
            assert_eq!(CERTIFICATES.bytes(&state, key), content);
            assert!(make(&state).is_empty());
        }
    }
}

#[test]
fn a_new_kind_needs_format_7_and_holds_the_state_there() {
    let value = vec!["hush".to_owned()];
    assert!(matches!(TOKENS.put(&state(V6), "ci", &value), Err(RecordError::EarlierFormat(_))));
    let mut state = state(V7);
    apply(&mut state, |state| TOKENS.put(state, "ci", &value).unwrap()).unwrap();
    assert_eq!(TOKENS.get(&state, "ci"), Ok(Some(value)));
    migrate(&mut state, V6).unwrap_err();
    apply(&mut state, |state| TOKENS.remove(state, "ci")).unwrap();
    migrate(&mut state, V6).unwrap();
}

#[test]
fn content_is_bounded_and_is_in_no_message() {
    let mut state = state(V7);
    let large = TOKENS.put(&state, "ci", &vec!["x".repeat(MAX_RECORD_SIZE)]);
    assert!(matches!(large, Err(RecordError::TooLarge(_))));
    apply(&mut state, |state| TOKENS.put_bytes(state, "ci", b"\"hush\"").unwrap()).unwrap();
    let error = TOKENS.get(&state, "ci").unwrap_err();
    assert!(!format!("{error} {state:?}").contains("hush"));
}
