use super::*;
use serde_json::json;

#[test]
fn a_rule_without_a_kind_allows_everything() {
    let privileged = [json!({ "allow": true, "access": "rwm" })];
    assert!(device_filter(&privileged).is_empty());
    let all = [
        json!({ "allow": false, "access": "rwm" }),
        json!({ "allow": true, "type": "a", "access": "rwm" }),
    ];
    assert!(device_filter(&all).is_empty());
}
