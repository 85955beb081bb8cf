//! Aliases that stand for all names below a domain.
use crate::fixture::{Resolver, Served, addresses, services};
use hickory_proto::rr::RecordType;
use shoal_dns::ServiceNames;

const OUTSIDE: &str = "192.0.2.7";

#[tokio::test]
async fn an_exact_name_wins_then_the_longest_wildcard_and_other_names_stay_outside() {
    let resolver = Resolver::with([192, 0, 2, 7]);
    let mut table = services(
        "app",
        &[
            ("web", &["*.Shop.test", "*.com", "*.app", "*.example", "*", "*.in-addr.arpa"]),
            ("admin", &["admin.shop.test"]),
            ("eu", &["*.eu.shop.test"]),
        ],
    );
    let aliases = ["*.bank.test".to_owned()];
    let vips = vec![[10, 0, 8, 1].into()];
    let bank = ServiceNames { name: "bank", aliases: &aliases, vips, ..ServiceNames::default() };
    table.add_network("other", "other", Vec::new(), [bank]);
    let served = Served::new(table, &[&resolver]);
    for (name, expected) in [
        ("a.shop.test.", "10.0.9.1"),
        ("A.b.c.SHOP.test.", "10.0.9.1"),
        ("admin.shop.test.", "10.0.9.2"),
        ("a.eu.shop.test.", "10.0.9.3"),
        ("eu.shop.test.", "10.0.9.1"),
        ("admin.app.", "10.0.9.2"),
        ("shop.test.", OUTSIDE),
        ("a.myshop.test.", OUTSIDE),
        ("a.shop.test.example.", OUTSIDE),
        ("example.com.", OUTSIDE),
        ("www.example.app.", OUTSIDE),
        ("intranet.", OUTSIDE),
        ("1.2.0.192.in-addr.arpa.", OUTSIDE),
        ("www.bank.test.", OUTSIDE),
    ] {
        let found = addresses(&served.ask(name, RecordType::A).await);
        assert_eq!(found, [expected.parse::<std::net::IpAddr>().unwrap()], "{name}");
    }
    let asked = resolver.asked().len();
    assert!(served.ask("a.shop.test.", RecordType::AAAA).await.answers.is_empty());
    assert_eq!(resolver.asked().len(), asked);
}
