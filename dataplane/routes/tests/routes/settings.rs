use crate::cluster::settings;
use shoal_routes::*;

#[test]
fn settings_that_cannot_work_are_refused_with_the_cause() {
    fn web(settings: &mut Settings) -> &mut EntryPoint {
        settings.entry_points.get_mut("web").unwrap()
    }
    fn zone(settings: &mut Settings) -> &mut Resolver {
        settings.resolvers.get_mut("zone").unwrap()
    }
    type Change = fn(&mut Settings);
    assert_eq!(settings().check(), Ok(()));
    let cases: [(Change, &str); _] = [
        (|s| s.entry_points.clear(), "1 to 64 entry points"),
        (|s| web(s).port = 443, "has port 443 too"),
        (|s| web(s).redirect_to = Some("web".into()), "form a loop"),
        (|s| web(s).redirect_to = Some("https".into()), "no entry point \"https\""),
        (|s| web(s).resolver = Some("le".into()), "no resolver \"le\""),
        (|s| drop(s.resolvers.insert("a,b".into(), Resolver::default())), "a name has"),
        (|s| zone(s).directory = Some("ca.example".into()), "not a URL"),
        (|s| zone(s).name_servers = vec!["192.0.2.1".into()], "ADDRESS:PORT"),
        (|s| zone(s).delay_seconds = Some(86_400), "seconds at most"),
        (|s| zone(s).profile = Some(String::new()), "the name of its profile"),
        (|s| web(s).refuse_encoded = Some("%2F".into()), "the characters themselves"),
        (|s| s.aliases = [("app".into(), vec!["a@b".into()])].into(), "not a valid DNS name"),
        (|s| s.node_label = Some("=edge".into()), "no key"),
        (|s| s.constraints = Some("Tag(`a`)".into()), "constraints: Tag(`a`)"),
    ];
    for (change, cause) in cases {
        let mut settings = settings();
        change(&mut settings);
        let error = settings.check().unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}
