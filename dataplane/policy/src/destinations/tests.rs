use super::*;
use proptest::prelude::*;

fn list(text: &str) -> Destinations {
    text.parse().unwrap()
}

#[test]
fn the_usual_spellings_mean_the_same() {
    let text = "\u{feff}\"API.Example.com.:443\", ,\r\n'*.cdn.example' 192.0.2.7/32:53 x.example:Lookup\n\
                2001:DB8::1 [2001:db8::2]:443 2001:db8::/32:80 [2001:db8::]/32:81 [2001:db8::/32]";
    let expected = "*.cdn.example,api.example.com:443,x.example:lookup,192.0.2.7:53,\
                    2001:db8::/32,[2001:db8::/32]:80,[2001:db8::/32]:81,2001:db8::1,[2001:db8::2]:443";
    assert_eq!(list(text).to_string(), expected);
}

#[test]
fn a_wildcard_stands_for_all_names_below_its_domain_and_no_others() {
    let allowed = list("*.example.com:443,a.example.com:80,b.example.com,c.example.org:lookup");
    let ports = |name| allowed.ports_of(name).map(Vec::from_iter);
    assert_eq!(ports("x.y.example.com"), Some(vec![443]));
    assert_eq!(ports("a.example.com"), Some(vec![80, 443]));
    assert_eq!(ports("b.example.com"), Some(vec![ALL_PORTS]));
    assert_eq!(ports("c.example.org"), Some(vec![]));
    for other in ["example.com", "badexample.com", "a.example.com.evil", "x.c.example.org", ""] {
        assert_eq!(ports(other), None, "{other}");
    }
    assert_eq!(list("*:443").ports_of("any.example"), Some([443].into()));
}

#[test]
fn a_prefix_lists_addresses_of_its_family_at_its_port() {
    let allowed = list("192.0.2.0/24:53,::/0");
    let has = |address: &str, port| allowed.has_address(address.parse().unwrap(), port);
    assert!(has("192.0.2.9", 53) && has("2001:db8::1", 80));
    assert!(!has("192.0.2.9", 80) && !has("198.51.100.1", 53));
}

#[test]
fn a_wrong_entry_is_refused_with_its_cause() {
    let long = format!("{}.example", "a".repeat(64));
    for (wrong, cause) in [
        ("https://example.com", "without a scheme"),
        ("example.com/path", "specify a name"),
        ("example.com:0", "one port"),
        ("example.com:65536", "one port"),
        ("example.com:80-90", "one port"),
        ("example.com:443/tcp", "TCP and UDP"),
        ("example.com:", "one port"),
        (":443", "specify a name"),
        ("443", "after a colon"),
        ("a..example", "specify a name"),
        (".example.com", "specify a name"),
        ("api*.example.com", "whole first label"),
        ("a.*.example.com", "whole first label"),
        ("bücher.example", "xn--"),
        ("192.0.2", "neither an address"),
        ("192.0.2.0/33", "specify a name"),
        ("192.0.2.7/2", "specify 192.0.2.7 or 192.0.0.0/2"),
        ("::ffff:192.0.2.7", "in IPv4 notation: 192.0.2.7"),
        ("192.0.2.7:lookup", "only a name"),
        (&long, "63 between"),
    ] {
        let refusal = format!("good.example,{wrong}").parse::<Destinations>().unwrap_err();
        let refusal = refusal.to_string();
        assert!(refusal.contains(wrong) && refusal.contains(cause), "{refusal}");
    }
}

#[test]
fn too_many_entries_and_too_many_ports_are_refused() {
    let names = |count| String::from_iter((0..count).map(|n| format!("n{n}.example:443,")));
    assert!(names(MAX_DESTINATIONS).parse::<Destinations>().is_ok());
    assert_eq!(names(1_001).parse::<Destinations>(), Err(ListError::TooMany(1_001)));
    let ports = String::from_iter((1..=17).map(|port| format!("a.example:{port},")));
    assert!(ports.parse::<Destinations>().unwrap_err().to_string().contains("at most 16 ports"));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]
    #[test]
    fn a_list_that_is_accepted_is_read_back_from_its_text(
        text in r#"(a|B|\*|\.|:|/|,| |\[|\]|"|1|24|443|lookup|192\.0\.2\.0|2001:db8::|ü){0,8}"#,
    ) {
        if let Ok(read) = text.parse::<Destinations>() {
            prop_assert_eq!(read.to_string().parse(), Ok(read));
        }
    }
}
