use super::*;

#[test]
fn a_packed_context_is_read_again() {
    let context = description("lab", "text", json!({ "Host": "tcp://h" }));
    let files = CertificateFiles::from([("ca.pem".to_owned(), b"x".to_vec())]);
    let archive = pack(&context, &files).unwrap();
    assert_eq!(unpack(archive.as_slice()).unwrap(), (context, files));
    assert!(unpack(&b"nonsense"[..]).is_err());
}

#[test]
fn an_endpoint_has_known_keys() {
    let values = |text: &str| endpoint_values(&[text.to_owned()]);
    assert_eq!(values("host=tcp://h,ca=/ca").unwrap().len(), 2);
    assert_eq!(values("colour=red").unwrap_err(), "unrecognized config key: colour");
    assert!(values("host").is_err());
}
