use super::*;

#[test]
fn a_domains_resolver_has_a_name_and_an_address() {
    for (text, read) in [
        ("Corp.Example.=10.0.0.2", "corp.example=10.0.0.2:53"),
        ("10.in-addr.arpa=10.0.0.2:5353", "10.in-addr.arpa=10.0.0.2:5353"),
        ("corp=::1", "corp=[::1]:53"),
    ] {
        let resolver: DomainResolver = text.parse().unwrap();
        assert_eq!(resolver.to_string(), read);
        assert_eq!(read.parse(), Ok(resolver));
    }
    for text in ["corp.example", "=10.0.0.2", ".=10.0.0.2", "a..b=10.0.0.2", "corp=ns.corp"] {
        let error = text.parse::<DomainResolver>().unwrap_err();
        assert!(error.contains("is not DOMAIN=ADDRESS"), "{error}");
    }
}
