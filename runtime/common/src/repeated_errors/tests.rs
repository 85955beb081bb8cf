use super::*;

#[test]
fn an_error_is_logged_when_it_is_new_or_has_come_back() {
    let errors = RepeatedErrors::default();
    let logged = |error: &str| errors.is_new("a", error);
    assert_eq!(["x", "x", "y", "y", "x"].map(logged), [true, false, true, false, true]);
    assert!(errors.is_new("b", "x"));
    errors.clear("a");
    assert!(logged("x") && !errors.is_new("b", "x"));
}
