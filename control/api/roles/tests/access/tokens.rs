use crate::{NOW, apply, empty_state, permit, put, service};
use proptest::prelude::*;
use serde_json::json;
use shoal_model::{
    State, Timestamp,
    access::{Permit, TOKENS, TokenCall, TokenRole},
};
use shoal_roles::{TokenError, are_tokens_used, authenticate, change_tokens, mint};

fn create(state: &mut State, permit: Permit, seed: u8) -> Result<String, String> {
    let (token, text) = mint(permit, &[seed; 32]);
    let changes = change_tokens(state, &TokenCall::Create(Box::new(token)), NOW)?;
    apply(state, changes);
    Ok(text.to_string())
}

fn remove(state: &mut State, name: &str) {
    let changes = change_tokens(state, &TokenCall::Remove(name.into()), NOW).unwrap();
    apply(state, changes);
}

#[test]
fn a_token_works_until_it_expires_or_is_removed_and_its_name_does_not_revive_it() {
    let mut state = empty_state();
    assert!(!are_tokens_used(&state));
    let text = create(&mut state, permit(), 7).unwrap();
    assert!(!String::from_utf8_lossy(TOKENS.bytes(&state, "ci").unwrap()).contains("07070707"));
    assert_eq!(authenticate(&state, &text, NOW).unwrap().permit, permit());
    let end = permit().expires;
    assert_eq!(authenticate(&state, &text, end), Err(TokenError::Expired("ci".into(), end)));
    assert!(create(&mut state, permit(), 8).unwrap_err().contains("exists already"));
    assert_eq!(create(&mut state, permit(), 7), Ok(text.clone()), "a repeated call succeeds");
    remove(&mut state, "ci");
    assert_eq!(authenticate(&state, &text, NOW), Err(TokenError::Removed("ci".into())));
    assert!(are_tokens_used(&state));
    let next = create(&mut state, permit(), 8).unwrap();
    assert_eq!(authenticate(&state, &text, NOW), Err(TokenError::Unknown));
    assert!(authenticate(&state, &next, NOW).is_ok());
}

#[test]
fn a_token_with_a_limit_of_a_later_version_opens_nothing() {
    let mut state = empty_state();
    let (token, text) = mint(permit(), &[1; 32]);
    let mut later = json!(token);
    later["permit"]["OnlyFrom"] = json!(["192.0.2.1"]);
    let changes = TOKENS.put_bytes(&state, "ci", later.to_string().as_bytes()).unwrap();
    apply(&mut state, changes);
    assert_eq!(authenticate(&state, &text, NOW), Err(TokenError::Unknown));
}

#[test]
fn a_token_that_could_not_be_enforced_is_refused_with_the_cause() {
    let mut state = empty_state();
    put(&mut state, service("blog_eu", "web", &json!({})));
    create(&mut state, permit(), 1).unwrap();
    let one = |text: &str| vec![text.to_owned()];
    let base = Permit { name: "next".into(), ..permit() };
    for (permit, words) in [
        (Permit { name: "a/b".into(), ..base.clone() }, "a token's name"),
        (Permit { stacks: Vec::new(), ..base.clone() }, "at least one stack"),
        (Permit { stacks: one("*"), ..base.clone() }, "only a viewer"),
        (Permit { stacks: one("blog"), ..base.clone() }, "blog and blog_eu"),
        (Permit { stacks: one("shop_eu"), ..base.clone() }, "shop_eu and shop"),
        (Permit { stacks: vec!["a".into(); 101], ..base.clone() }, "at most 100"),
        (Permit { role: TokenRole::Admin, ..base.clone() }, "an admin cannot be limited"),
        (Permit { role: TokenRole::Viewer, ..base.clone() }, "only a deployer has"),
        (Permit { domains: one("https://a.example"), ..base.clone() }, "not a host name"),
        (Permit { domains: one("*"), ..base.clone() }, "not a host name"),
        (Permit { networks: one("host"), ..base.clone() }, "an overlay network"),
        (Permit { ports: vec![(0, 80)], ..base.clone() }, "from 1 to 65535"),
        (Permit { expires: Timestamp(5), ..base.clone() }, "expired already"),
    ] {
        let refusal = create(&mut state, permit, 2).unwrap_err();
        assert!(refusal.contains(words), "{refusal}");
    }
}

#[test]
fn at_the_bound_only_an_ended_token_gives_way() {
    let (mut state, named) = (empty_state(), |n: u32| Permit { name: format!("t{n}"), ..permit() });
    let records = (0..1_000).map(|n| mint(named(n), &[1; 32]).0);
    let changes =
        records.flat_map(|it| TOKENS.put(&state, &it.permit.name, &it).unwrap()).collect();
    apply(&mut state, changes);
    assert!(create(&mut state, permit(), 1).unwrap_err().contains("1000 tokens"));
    remove(&mut state, "t5");
    create(&mut state, permit(), 1).unwrap();
    assert_eq!((TOKENS.all(&state).len(), TOKENS.bytes(&state, "t5")), (1_000, None));
}

proptest! {
    #[test]
    fn no_other_text_is_taken_for_a_token(at in 0..78_usize, cut in 0..3_usize, put in "\\PC{0,2}") {
        let mut state = empty_state();
        let text = create(&mut state, permit(), 0xab).unwrap();
        let mut changed = text.clone();
        changed.replace_range(at..text.len().min(at + cut), &put);
        prop_assert_eq!(authenticate(&state, &changed, NOW).is_ok(), changed == text);
    }
}
