//! Certificates without an order: from the cluster's own CA, and from secrets.
use crate::{cluster::Cluster, servers::output};
use shoal_routes::{KeyedChain, Resolver};
use shoal_test_support::until_some;
use std::{fs, process::Command, sync::Arc};
use time::{Duration, OffsetDateTime};

/// A self-signed certificate of 90 days.
fn certificate(name: &str, days_left: i64) -> KeyedChain {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    params.not_after = OffsetDateTime::now_utc() + Duration::days(days_left);
    params.not_before = params.not_after - Duration::days(90);
    params.use_authority_key_identifier_extension = true;
    KeyedChain { chain: params.self_signed(&key).unwrap().pem(), key: key.serialize_pem().into() }
}

pub(crate) fn import(cluster: &Cluster, name: &str, days_left: i64) -> KeyedChain {
    let pem = certificate(name, days_left);
    let (key, record) = shoal_proxy_certificates::imported("r", &pem).unwrap();
    cluster.state.lock().unwrap().records.insert(key, Arc::new(record));
    pem
}

#[tokio::test]
async fn openssl_accepts_what_the_own_ca_signs_and_its_key_reaches_no_proxy() {
    let wanted = ["nas *.shop.lan 10.0.0.1", "other.lan"];
    let cluster = Cluster::new(&Arc::default(), Resolver::default(), &wanted);
    cluster.lead();
    let all = cluster.certificates().await;
    assert_eq!(all.keys().collect::<Vec<_>>(), ["*.shop.lan 10.0.0.1 nas", "other.lan"]);
    assert!(cluster.statuses().iter().all(|status| status.source == "own CA"));
    let root = shoal_proxy_certificates::own_root(&cluster.state.lock().unwrap().records).unwrap();
    assert!(!root.contains("KEY"));
    for pem in all.values() {
        let key = rcgen::KeyPair::from_pem(&pem.key).unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("root"), root).unwrap();
    let names = ["-verify_hostname a.shop.lan -verify_ip 10.0.0.1", "-verify_hostname other.lan"];
    for (pem, names) in all.values().zip(names) {
        fs::write(directory.path().join("leaf"), &pem.chain).unwrap();
        let verify = format!("verify -x509_strict -purpose sslserver -CAfile root {names} leaf");
        output(Command::new("openssl").args(verify.split(' ')).current_dir(&directory));
    }
}

#[tokio::test]
async fn a_secret_is_served_while_it_is_there_and_a_bad_one_is_named() {
    let cluster = Cluster::new(&Arc::default(), Resolver::default(), &["a.lan"]);
    let pem = certificate("a.lan", 60);
    cluster.change(|inputs| {
        for (name, text) in [("good", pem.key.to_string() + &pem.chain), ("bad", pem.chain.clone())]
        {
            inputs.own.insert(name.to_owned(), Arc::new(text.into_bytes().into()));
        }
    });
    cluster.lead();
    assert_eq!(cluster.fails_with("it has no private key").await.source, "secret bad");
    cluster.change(|inputs| drop(inputs.own.remove("bad")));
    assert_eq!(cluster.certificates().await["a.lan"], pem);
    cluster.change(|inputs| inputs.own.clear());
    until_some("the own CA", || cluster.statuses().pop()?.valid).await;
    assert_ne!(cluster.certificates().await["a.lan"], pem);
    assert_eq!(cluster.entries().len(), 1);
}

#[tokio::test]
async fn a_name_that_cannot_be_signed_fails_alone_and_unknown_records_stay() {
    let cluster = Cluster::new(&Arc::default(), Resolver::default(), &["bäcker.lan", "a.lan"]);
    let later = Arc::new(br#"{"of-a-later-version": {}}"#.to_vec().into());
    cluster.state.lock().unwrap().records.insert("later".to_owned(), later);
    cluster.lead();
    assert_eq!(cluster.fails_with("cannot sign").await.names, ["bäcker.lan"]);
    until_some("the other", || cluster.statuses()[0].valid).await;
    assert!(cluster.state.lock().unwrap().records.contains_key("later"));
}
