use super::*;
use crate::{
    Inputs, MINUTE, needs,
    records::{self, Answer, Failure, Order, Proof, Window},
};
use shoal_routes::{Challenge, Entry, KeyedChain, Resolver, WantedCertificate};

const NOW: i64 = 1000 * DAY;
const PUBLIC: &str = "https://acme-v02.api.letsencrypt.org/directory";
const STAGING: &str = "https://acme-staging-v02.api.letsencrypt.org/directory";

#[derive(Default)]
struct World {
    inputs: Inputs,
    records: BTreeMap<String, Stored>,
    own: BTreeMap<String, Own>,
    running: Vec<Arc<Need>>,
}

fn list(names: &str) -> Vec<String> {
    names.split(' ').map(str::to_owned).collect()
}

/// One of 90 days.
fn certificate(names: &str, days_left: i64) -> Certificate {
    let end = NOW + days_left * DAY;
    let pem = KeyedChain { chain: String::new(), key: String::new().into() };
    Certificate { names: list(names), start: end - 90 * DAY, end, id: None, pem }
}

impl World {
    fn new(wanted: &[(&str, &str)]) -> Self {
        let mut world = Self::default();
        let dns = Challenge::Command { program: "set".into(), secret: None };
        for (name, directory, challenge) in [
            ("http", Some(PUBLIC), Challenge::Http),
            ("dns", Some(PUBLIC), dns),
            ("staging", Some(STAGING), Challenge::Http),
            ("private", Some("https://ca.internal/acme"), Challenge::Http),
            ("own", None, Challenge::Http),
        ] {
            let directory = directory.map(str::to_owned);
            let resolver = Resolver { directory, challenge, ..Resolver::default() };
            world.inputs.settings.resolvers.insert(name.to_owned(), resolver);
        }
        wanted.iter().for_each(|(resolver, names)| world.want(resolver, names));
        world
    }

    fn want(&mut self, resolver: &str, names: &str) {
        self.inputs
            .wanted
            .push(WantedCertificate { resolver: resolver.into(), names: list(names) });
    }

    fn resolver(&mut self, name: &str) -> &mut Resolver {
        self.inputs.settings.resolvers.get_mut(name).unwrap()
    }

    fn record(&mut self, resolver: &str, names: &str) -> &mut Managed {
        let new = Managed { resolver: resolver.into(), names: list(names), ..Managed::default() };
        let entry = self.records.entry(records::managed_key(resolver, &new.names));
        let Stored::Managed(record) = entry.or_insert(Stored::Managed(new.into())) else {
            panic!()
        };
        record
    }

    fn hold(&mut self, resolver: &str, names: &str, days_left: i64) -> &mut Managed {
        let directory = self.resolver(resolver).directory.clone();
        let record = self.record(resolver, names);
        record.renew(
            certificate(names, days_left),
            directory.map_or(Issuer::Own, Issuer::Directory),
            0,
        );
        record
    }

    fn import(&mut self, resolver: &str, names: &str, days_left: i64) {
        let record = self.hold(resolver, names, days_left);
        (record.issuer, record.is_imported) = (None, true);
    }

    fn fail(&mut self, resolver: &str, names: &str, attempts: usize, retry_at: i64) {
        let setup = records::digest(self.resolver(resolver));
        let failure =
            Failure { error: "no".into(), setup, attempts, retry_at, ..Failure::default() };
        self.record(resolver, names).failure = Some(failure);
    }

    fn secret(&mut self, names: &str, days_left: i64) {
        self.own.insert("s".into(), (records::secret_key("s"), Ok(certificate(names, days_left))));
        self.inputs.own.insert("s".into(), Arc::default());
    }

    fn plan(&self, now: i64) -> Plan {
        let known = self.records.iter().map(|(key, stored)| (key.as_str(), stored)).collect();
        plan(&Situation {
            known: &known,
            needs: &needs::needs(&self.inputs, &known),
            own: self.own.iter().map(|(name, own)| (name.as_str(), own)).collect(),
            running: self.running.iter().map(|need| (need.key.as_str(), Some(&**need))).collect(),
            now,
        })
    }

    /// Obeys plans until one is empty, and returns their steps, sorted. Orders do not end.
    fn steps(&mut self, now: i64) -> Vec<String> {
        let mut told = Vec::new();
        for _ in 0..10 {
            let steps = self.plan(now).steps;
            if steps.is_empty() {
                told.sort();
                return told;
            }
            told.extend(steps.into_iter().map(|step| self.obey(step, now)));
        }
        panic!("the plans do not end: {told:?}");
    }

    fn obey(&mut self, step: Step, now: i64) -> String {
        let mut change = |verb: &str, key: &str, change: &dyn Fn(&mut Managed)| {
            let Some(Stored::Managed(record)) = self.records.get_mut(key) else {
                return verb.into();
            };
            change(record);
            format!("{verb} {}", record.names.join(" "))
        };
        match step {
            Step::Abandon(key) => change("abandon", &key, &|r| r.unwanted_since = Some(now)),
            Step::Rewind(key) => change("rewind", &key, &|record| record.rewind(now)),
            Step::Adopt(need) => change("adopt", &need.key, &|record| adopt(record, &need)),
            Step::Withdraw(key) => change("withdraw", &key, &|record| record.order = None),
            Step::Forget(key) => {
                let told = change("forget", &key, &|_| {});
                self.records.remove(&key);
                told
            }
            Step::Copy(key, copy) => {
                self.records.insert(key, Stored::Secret(copy));
                "copy".into()
            }
            Step::Sign(need) => {
                let names = need.names.join(" ");
                self.record(&need.resolver, &names).renew(
                    certificate(&names, 90),
                    Issuer::Own,
                    now,
                );
                format!("sign {names}")
            }
            Step::Order(need) => {
                self.running.push(Arc::clone(&need));
                format!("order {}", need.names.join(" "))
            }
            Step::Cancel(key) => {
                self.running.retain(|need| need.key != key);
                "cancel".into()
            }
        }
    }

    fn statuses(&self) -> Vec<shoal_routes::CertificateStatus> {
        let records = self.records.iter().map(|(key, one)| (key.clone(), Arc::new(one.write())));
        crate::statuses(&records.collect(), &self.inputs)
    }

    /// The end of the certificate with the highest rank.
    fn served(&self) -> i64 {
        let entries = self.records.values().flat_map(|stored| crate::entries(&stored.write()));
        let ranks = entries.filter_map(|entry| match entry {
            Entry::Certificate { rank, .. } => Some(rank),
            _ => None,
        });
        ranks.max().unwrap() % (1 << 40)
    }
}

const NOTHING: [&str; 0] = [];

#[test]
fn a_certificate_is_renewed_when_a_third_of_its_life_is_left() {
    let mut world = World::new(&[("http", "a.org")]);
    world.hold("http", "a.org", 40);
    assert_eq!(world.plan(NOW), Plan { steps: Vec::new(), wake: Some(NOW + 10 * DAY) });
    assert_eq!(world.statuses()[0].next_order, Some(NOW + 10 * DAY));
    assert_eq!(world.steps(NOW + 10 * DAY), ["order a.org"]);
}

#[test]
fn a_window_moves_the_renewal_but_not_to_the_last_days_nor_into_the_first_hour() {
    for (chosen, wake) in [(NOW + DAY, DAY), (NOW + 100 * DAY, 81 * DAY), (0, HOUR)] {
        let mut world = World::new(&[("http", "a.org")]);
        let record = world.hold("http", "a.org", 90);
        (record.obtained, record.window) = (NOW, Some(Window { start: 0, end: 0, chosen }));
        assert_eq!(world.plan(NOW).wake, Some(NOW + wake));
    }
}

#[test]
fn only_a_public_ca_leaves_private_names_to_the_clusters_own() {
    let wanted = [("http", "a.org nas.lan 10.0.0.1"), ("private", "b.test"), ("own", "*.c.org")];
    let steps = ["order a.org", "order b.test", "sign *.c.org", "sign nas.lan 10.0.0.1"];
    assert_eq!(World::new(&wanted).steps(NOW), steps);
}

#[test]
fn public_addresses_are_ordered_apart_from_names_if_all_can_be_validated() {
    let steps = |resolver: &str, names: &str| World::new(&[(resolver, names)]).steps(NOW);
    assert_eq!(steps("http", "a.org 1.2.3.4 [2A00::1]"), ["order 1.2.3.4 2a00::1", "order a.org"]);
    assert_eq!(steps("http", "1.2.3.4 10.0.0.1"), ["sign 1.2.3.4 10.0.0.1"]);
    assert_eq!(steps("dns", "1.2.3.4"), ["sign 1.2.3.4"]);
}

/// Moves the record of an address to the key of its public certificate.
fn make_public(world: &mut World, address: &str) {
    let record = world.records.remove(&records::managed_key("http", &list(address))).unwrap();
    world.records.insert(records::address_key("http", &list(address)), record);
}

#[test]
fn the_internal_ca_signs_a_public_address_whose_orders_keep_failing() {
    let mut world = World::new(&[("http", "1.2.3.4")]);
    world.fail("http", "1.2.3.4", PATIENCE, NOW + HOUR);
    make_public(&mut world, "1.2.3.4");
    assert_eq!(world.steps(NOW), ["sign 1.2.3.4"]);
    assert_eq!(world.steps(NOW + HOUR), ["order 1.2.3.4"]);
}

#[test]
fn an_expired_public_certificate_of_an_address_gives_way_to_the_internal_one() {
    let mut world = World::new(&[("http", "1.2.3.4")]);
    world.hold("http", "1.2.3.4", 1);
    world.fail("http", "1.2.3.4", PATIENCE, NOW + 2 * DAY);
    make_public(&mut world, "1.2.3.4");
    world.hold("http", "1.2.3.4", 90).issuer = Some(Issuer::Own);
    assert_eq!(world.plan(NOW), Plan { steps: Vec::new(), wake: Some(NOW + DAY) });
    assert_eq!(world.steps(NOW + DAY), ["forget 1.2.3.4", "order 1.2.3.4"]);
    assert_eq!(
        Vec::from_iter(world.records.into_keys()),
        [records::managed_key("http", &list("1.2.3.4"))]
    );
}

#[test]
fn a_six_day_certificate_that_an_older_leader_set_aside_is_reused_and_renewed() {
    let mut world = World::new(&[("http", "1.2.3.4")]);
    let public = world.hold("http", "1.2.3.4", 6);
    public.certificate.as_mut().unwrap().start = NOW;
    public.unwanted_since = Some(NOW);
    make_public(&mut world, "1.2.3.4");
    world.hold("http", "1.2.3.4", 90).issuer = Some(Issuer::Own);
    assert_eq!(world.steps(NOW), ["adopt 1.2.3.4"]);
    assert!(world.steps(NOW + 4 * DAY - 1).is_empty());
    assert_eq!(world.steps(NOW + 4 * DAY), ["order 1.2.3.4"]);
}

#[test]
fn a_profile_with_a_lower_limit_splits_the_names() {
    let names = Vec::from_iter((0..26).map(|number| format!("n{number}.org")));
    let mut world = World::new(&[("http", names.join(" ").as_str())]);
    world.resolver("http").profile = Some("tlsserver".to_owned());
    assert_eq!(world.steps(NOW)[1], "order n25.org");
}

#[test]
fn what_cannot_be_ordered_is_an_error_without_an_order() {
    let mut world = World::new(&[("http", "*.a.org"), ("gone", "b.org")]);
    assert_eq!(world.steps(NOW), NOTHING);
    let errors: Vec<_> = world.statuses().into_iter().filter_map(|one| one.error).collect();
    let wildcard = "*.a.org needs a DNS challenge, and resolver http has none";
    assert_eq!(errors, [wildcard, "there is no resolver gone"]);
}

#[test]
fn a_failure_is_waited_out_unless_the_resolver_changes() {
    let mut world = World::new(&[("http", "a.org")]);
    world.fail("http", "a.org", 5, NOW + HOUR);
    assert_eq!(world.plan(NOW), Plan { steps: Vec::new(), wake: Some(NOW + HOUR) });
    world.resolver("http").challenge = Challenge::TlsAlpn;
    assert_eq!(world.steps(NOW), ["order a.org"]);
    world.resolver("http").challenge = Challenge::Http;
    assert_eq!(world.steps(NOW), ["cancel"]);
}

#[test]
fn a_certificate_of_another_ca_is_served_until_it_is_replaced() {
    let mut world = World::new(&[("staging", "a.org")]);
    world.hold("staging", "a.org", 89);
    world.resolver("staging").directory = Some(PUBLIC.into());
    assert_eq!(world.steps(NOW), ["order a.org"]);

    let mut world = World::new(&[("http", "a.org")]);
    world.hold("staging", "a.org", 89);
    assert_eq!(world.steps(NOW), ["abandon a.org", "order a.org"]);
    world.hold("http", "a.org", 45);
    assert_eq!(world.served(), NOW + 45 * DAY);
}

#[test]
fn a_secret_outranks_and_spares_orders_until_shortly_before_its_end() {
    let mut world = World::new(&[("http", "x.a.org"), ("http", "*.a.org")]);
    world.secret("*.a.org", 10);
    assert_eq!(world.steps(NOW), ["copy"]);
    assert_eq!(world.statuses().iter().map(|s| &s.source).collect::<Vec<_>>(), ["secret s"]);
    assert_eq!(world.steps(NOW + 7 * DAY), ["order x.a.org"]);
    world.hold("http", "x.a.org", 90);
    assert_eq!(world.served(), NOW + 10 * DAY);
    assert_eq!(world.steps(NOW + 10 * DAY), ["copy"]);
    assert_eq!(world.served(), NOW + 90 * DAY);
    world.own.clear();
    assert_eq!(world.steps(NOW + 10 * DAY), ["forget"]);
}

#[test]
fn a_wildcard_of_the_own_ca_neither_spares_an_order_nor_outranks_its_result() {
    let mut world = World::new(&[("own", "*.a.org"), ("http", "x.a.org")]);
    assert_eq!(world.steps(NOW), ["order x.a.org", "sign *.a.org"]);
    world.hold("http", "x.a.org", 45);
    assert_eq!(world.served(), NOW + 45 * DAY);
}

#[test]
fn a_secret_counts_from_its_start() {
    let mut world = World::new(&[]);
    world.secret("a.org", 91);
    world.steps(NOW);
    assert_eq!(world.statuses()[0].error.as_deref(), Some("its certificate is not valid yet"));
    assert_eq!(world.plan(NOW).wake, Some(NOW + DAY));
    world.steps(NOW + DAY);
    assert_eq!(world.statuses()[0].error, None);
}

#[test]
fn names_wait_for_their_wildcard_until_it_keeps_failing() {
    let wanted = [("http", "x.a.org"), ("dns", "a.org *.a.org y.a.org"), ("staging", "a.org")];
    assert_eq!(World::new(&wanted).steps(NOW), ["order a.org *.a.org"]);
    let mut world = World::new(&wanted);
    world.fail("dns", "a.org *.a.org", PATIENCE, NOW + HOUR);
    assert_eq!(world.steps(NOW), ["order a.org", "order x.a.org"]);
}

#[test]
fn a_late_renewal_of_a_wildcard_gets_half_of_the_time_that_is_left() {
    let mut world = World::new(&[("http", "x.a.org"), ("dns", "*.a.org")]);
    world.hold("dns", "*.a.org", 20);
    world.fail("dns", "*.a.org", 9, NOW + 9 * DAY);
    assert_eq!(world.steps(NOW), NOTHING);
    assert_eq!(world.steps(NOW + 5 * DAY), ["order x.a.org"]);
}

#[test]
fn of_certificates_that_cover_each_other_one_is_renewed() {
    let mut world = World::new(&[("http", "a.org"), ("dns", "a.org")]);
    world.hold("http", "a.org", 29);
    world.hold("dns", "a.org", 29);
    assert_eq!(world.steps(NOW), ["order a.org"]);
    let first = world.running.remove(0);
    world.hold(&first.resolver, "a.org", 90);
    assert_eq!(world.steps(NOW), ["forget a.org"]);
    assert_eq!(world.served(), NOW + 90 * DAY);
}

#[test]
fn orders_that_share_a_name_follow_each_other() {
    assert_eq!(World::new(&[("http", "a.org b.org"), ("dns", "*.a.org")]).steps(NOW).len(), 1);
}

#[test]
fn a_removed_stack_finds_its_certificate_again_for_thirty_days() {
    let mut world = World::new(&[]);
    world.hold("http", "a.org", 89);
    assert_eq!(world.steps(NOW), ["abandon a.org"]);
    assert_eq!(world.statuses(), []);
    world.want("http", "a.org");
    assert_eq!(world.steps(NOW + 20 * DAY), ["adopt a.org"]);
    world.inputs.wanted.clear();
    assert_eq!(world.steps(NOW + 20 * DAY), ["abandon a.org"]);
    assert_eq!(world.steps(NOW + 49 * DAY), NOTHING);
    assert_eq!(world.steps(NOW + 50 * DAY), ["forget a.org"]);
}

#[test]
fn a_wider_certificate_serves_what_is_left_of_its_names() {
    let mut world = World::new(&[("http", "a.org")]);
    world.hold("http", "a.org b.org", 89);
    assert_eq!(world.steps(NOW), ["abandon a.org b.org"]);
    assert_eq!(world.statuses().iter().map(|s| s.names.len()).collect::<Vec<_>>(), [2]);
    assert_eq!(world.steps(NOW + 59 * DAY), ["order a.org"]);
    assert_eq!(world.steps(NOW + 89 * DAY), ["forget a.org b.org"]);
}

#[test]
fn the_proofs_of_an_order_that_nothing_wants_are_withdrawn() {
    let mut world = World::new(&[]);
    let answer = Answer::Dns { name: String::new(), value: String::new() };
    let proofs = vec![Proof { authorization: String::new(), answer }];
    world.record("dns", "a.org").order = Some(Order { proofs, ..Order::default() });
    assert_eq!(world.steps(NOW), ["abandon a.org", "withdraw a.org"]);
    assert_eq!(world.steps(NOW + DAY), ["forget a.org"]);
}

#[test]
fn an_imported_certificate_is_renewed_without_a_route_until_it_ends() {
    let mut world = World::new(&[("http", "x.a.org")]);
    world.import("dns", "*.a.org", 40);
    assert_eq!(world.steps(NOW), ["adopt *.a.org"]);
    assert_eq!(world.steps(NOW + 10 * DAY), ["order *.a.org"]);
    world.running.clear();
    assert_eq!(world.steps(NOW + 40 * DAY), ["forget *.a.org", "order x.a.org"]);
}

#[test]
fn an_imported_certificate_that_a_route_has_wanted_goes_with_that_route() {
    let mut world = World::new(&[("http", "b.org a.org")]);
    world.import("http", "a.org b.org", 40);
    assert_eq!(world.steps(NOW), ["adopt a.org b.org"]);
    world.inputs.wanted.clear();
    assert_eq!(world.steps(NOW), ["abandon a.org b.org"]);
}

#[test]
fn thousands_of_names_are_ordered_few_at_once_and_within_the_limit_of_the_account() {
    let mut world = World::new(&[]);
    (0..5000).for_each(|n| world.want("http", &format!("n{n}.org")));
    assert_eq!(world.plan(NOW).steps.len(), MAX_RUNNING);
    for n in 1..MAX_ORDERS {
        world.hold("http", &format!("n{n}.org"), 90).ordered = vec![NOW - HOUR];
    }
    assert_eq!(world.plan(NOW).steps.len(), 1);
    world.hold("http", "n0.org", 90).ordered = vec![NOW - MINUTE];
    assert_eq!(world.plan(NOW), Plan { steps: Vec::new(), wake: Some(NOW + 2 * HOUR) });
}

#[test]
fn the_own_ca_replaces_a_certificate_from_the_future_at_once_and_a_long_one_after_a_week() {
    let mut world = World::new(&[("own", "a.internal")]);
    world.hold("own", "a.internal", 490).obtained = NOW + 400 * DAY;
    assert_eq!(world.steps(NOW), ["rewind a.internal", "sign a.internal"]);
    world.record("own", "a.internal").certificate.as_mut().unwrap().end = NOW + 490 * DAY;
    assert_eq!(world.plan(NOW).wake, Some(NOW + 7 * DAY));
}

#[test]
fn times_from_a_clock_that_was_ahead_delay_no_order() {
    for ahead in [3 * HOUR, 400 * DAY] {
        let mut world = World::new(&[("http", "a.org"), ("http", "b.org")]);
        world.hold("http", "a.org", 10).obtained = NOW + ahead;
        world.fail("http", "b.org", 1, NOW + ahead + MINUTE);
        world.record("http", "b.org").failure.as_mut().unwrap().failed_at = NOW + ahead;
        assert_eq!(world.steps(NOW), ["order b.org", "rewind a.org", "rewind b.org"]);
        assert_eq!(world.steps(NOW + HOUR), ["order a.org"]);
    }
}
