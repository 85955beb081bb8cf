use super::*;

const ERROR: &str = "2027-01-05T10:00:00.1Z ERROR shoal_agent: cannot stop a container\n";
const DENIED: &str = "shoal_lb_drops_total{reason=\"denied\"}";

fn logged(log: &str) -> Record {
    Record { lines: notable_lines("daemon.log", log.as_bytes()), ..Record::default() }
}

fn dropped(series: &str, packets: u64) -> Record {
    let metrics = format!("# TYPE {LB_DROPS} counter\n{series} {packets}\nshoal_other_total 7\n");
    Record { drops: drops(&metrics), ..Record::default() }
}

fn count(before: Option<&Record>, now: &Record) -> usize {
    violations(before, now, &Expected::default()).len()
}

#[test]
fn errors_and_panics_are_found_but_not_warnings_that_quote_an_error() {
    let warning = "2027-01-05T10:00:00.2Z  WARN shoal_build: a step printed ERROR twice\n";
    let panic = "thread 'main' (7) panicked at src/main.rs:1:1:\n";
    let now = logged(&[ERROR, warning, panic].concat());
    let texts = Vec::from_iter(now.lines.iter().map(|line| line.text.as_str()));
    assert_eq!(texts, [ERROR.trim_end(), panic.trim_end()]);
    assert_eq!(count(None, &now), 2);
}

#[test]
fn a_line_counts_only_when_it_is_complete() {
    assert_eq!(count(None, &logged(ERROR.trim_end())), 0);
}

#[test]
fn a_declared_error_excuses_no_other() {
    let expected = Expected { errors: vec!["cannot stop"], ..Expected::default() };
    let now = logged(&[ERROR, &ERROR.replace("stop", "remove")].concat());
    assert_eq!(violations(None, &now, &expected), [Violation::Error(&now.lines[1])]);
}

#[test]
fn a_declared_repair_excuses_no_other_kind() {
    let repair = |kind: &str| {
        format!("10:00Z  WARN repairs: {} kind=\"{kind}\" object=\"x\"\n", repairs::LOG_MESSAGE)
    };
    let expected = Expected { repairs: vec![Repaired::Link], ..Expected::default() };
    let now = logged(&[repair("link"), repair("pin")].concat());
    assert_eq!(violations(None, &now, &expected), [Violation::Repair(&now.lines[1])]);
}

#[test]
fn an_earlier_error_does_not_count_but_its_repetition_does_even_in_a_shortened_log() {
    let before = logged(ERROR);
    assert_eq!(count(Some(&before), &logged(ERROR)), 0);
    assert_eq!(count(Some(&before), &logged(&ERROR.replace("00.1Z", "09.1Z"))), 1);
}

#[test]
fn only_drops_since_an_earlier_reading_count() {
    let now = dropped(DENIED, 5);
    let found = violations(Some(&dropped(DENIED, 3)), &now, &Expected::default());
    assert_eq!(found, [Violation::Drops { series: DENIED, packets: 2 }]);
    assert_eq!(count(None, &now), 1, "a new node starts at zero");
    assert_eq!(count(Some(&dropped(DENIED, 5)), &now), 0);
    assert_eq!(count(Some(&dropped(DENIED, 9)), &now), 0, "the counter started again");
    assert_eq!(count(Some(&Record::default()), &now), 0, "the earlier reading failed");
}

#[test]
fn a_declared_drop_does_not_excuse_the_same_reason_in_the_other_metric() {
    let expected = Expected { drops: vec![LbDrop::Malformed.into()], ..Expected::default() };
    let of_lb = dropped("shoal_lb_drops_total{reason=\"malformed\"}", 1);
    let of_overlay = dropped("shoal_overlay_drops_total{reason=\"malformed\"}", 1);
    assert_eq!(violations(None, &of_lb, &expected), []);
    assert_eq!(violations(None, &of_overlay, &expected).len(), 1);
}

#[test]
fn ordinary_drops_need_no_declaration() {
    assert_eq!(count(None, &dropped("shoal_lb_drops_total{reason=\"waiting\"}", 1)), 0);
}

#[test]
fn a_declared_drop_outlasts_its_test_only_until_the_next_reading() {
    let mut expected = Expected { drops: vec![LbDrop::Denied.into()], ..Expected::default() };
    let mut before = dropped(DENIED, 3);
    let late = expected.next_test();
    let now = dropped(DENIED, 5);
    assert_eq!(violations(Some(&before), &now, &expected), []);

    before.skip_drops(&late, &now.drops);
    expected.end_late_drops(&late);
    assert_eq!(violations(Some(&before), &now, &expected), []);
    assert_eq!(violations(Some(&before), &dropped(DENIED, 6), &expected).len(), 1);
}

#[test]
fn a_declared_error_ends_with_its_test() {
    let mut expected = Expected { errors: vec!["cannot stop"], ..Expected::default() };
    expected.next_test();
    assert_eq!(violations(None, &logged(ERROR), &expected).len(), 1);
}
