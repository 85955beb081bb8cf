use super::*;
use crate::authority;
use std::process::Command;

fn openssl(arguments: &str) -> String {
    let ended = Command::new("sh").args(["-c", &format!("openssl {arguments}")]).output().unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    String::from_utf8(ended.stdout).unwrap()
}

/// A certificate for the key that these arguments make, followed by that key.
fn with_key(making: &str, extensions: &str) -> String {
    let (file, key) = (tempfile::NamedTempFile::new().unwrap(), openssl(making));
    std::fs::write(&file, &key).unwrap();
    let path = file.path().display();
    openssl(&format!("req -x509 -subj /CN=a.org -key {path} {extensions}")) + &key
}

const NAMES: &str = "-addext subjectAltName=DNS:A.org,IP:10.0.0.1";
const SEC1: &str = "ecparam -genkey -name prime256v1";

#[test]
fn keys_are_read_in_all_usual_forms() {
    for (making, label) in [
        ("genrsa -traditional 2048", "RSA PRIVATE KEY"),
        ("genrsa 2048", "PRIVATE KEY"),
        (SEC1, "EC PRIVATE KEY"),
        ("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384", "PRIVATE KEY"),
        ("genpkey -algorithm ed25519", "PRIVATE KEY"),
    ] {
        let certificate = read(with_key(making, NAMES).as_bytes()).unwrap();
        assert_eq!(certificate.names, ["a.org", "10.0.0.1"]);
        assert!(certificate.pem.key.starts_with(&format!("-----BEGIN {label}-----\n")));
    }
}

#[test]
fn order_line_ends_marks_and_repetitions_do_not_matter() {
    let root = authority::create(0).unwrap();
    let KeyedChain { chain, key } = authority::sign(&root, &["a.org".into()], None, 0).unwrap().pem;
    let parts = ["\u{feff}", root.chain.trim(), &key, "subject=a\n\u{feff}", &chain, &chain];
    let certificate = read(parts.concat().replace('\n', "\r\n  ").as_bytes()).unwrap();
    assert_eq!(certificate.pem, KeyedChain { chain: chain + &root.chain, key });
}

#[test]
fn what_is_of_no_use_is_refused_with_its_cause() {
    let KeyedChain { chain, key } = read(with_key(SEC1, NAMES).as_bytes()).unwrap().pem;
    let other = openssl(SEC1);
    let encrypted =
        |form| openssl(&format!("{SEC1} | openssl pkey {form} -aes128 -passout pass:four"));
    for (text, cause) in [
        (String::new(), Unusable::NoCertificate),
        (key.to_string(), Unusable::NoCertificate),
        (chain.clone(), Unusable::NoKey),
        (chain.clone() + &other, Unusable::OtherKey),
        (chain.clone() + &key + &other, Unusable::SeveralKeys),
        (chain.clone() + &key[..100], Unusable::Damaged),
        (chain.clone() + &encrypted(""), Unusable::Encrypted),
        (chain.clone() + &encrypted("-traditional"), Unusable::Encrypted),
        (key.replace("EC PRIVATE KEY", CERTIFICATE), Unusable::NotX509),
        (with_key("genrsa 1024", NAMES), Unusable::KeyType),
        (with_key(SEC1, ""), Unusable::NoNames),
        (chain.repeat(1000), Unusable::TooLong),
    ] {
        assert_eq!(read(text.as_bytes()), Err(cause));
    }
}
