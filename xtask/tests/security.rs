//! Holds the threat model against the tests that it names.

use std::{fs, path::Path};

const PAGE: &str = include_str!("../../docs/operate/security.md");

#[test]
fn each_claim_of_the_threat_model_names_a_test_that_exists() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operate");
    let tables = PAGE.split("| test |\n").skip(1);
    let rows = |table: &'static str| table.lines().skip(1).take_while(|row| row.starts_with('|'));
    let claims: Vec<&str> = tables.flat_map(rows).collect();
    assert!(!claims.is_empty());
    for claim in claims {
        assert!(claim.contains("[`"), "no test shows {claim}");
    }
    for link in PAGE.split("[`").skip(1) {
        let (name, rest) = link.split_once("`](").unwrap();
        let (file, _) = rest.split_once(')').unwrap();
        let source = fs::read_to_string(docs.join(file)).unwrap_or_default();
        assert!(source.contains(&format!("fn {name}(")), "{file} has no test {name}");
    }
}
