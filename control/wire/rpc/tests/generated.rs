//! The generated code is part of the sources, so that only this test builds a compiler for protobuf.

use std::{env, fs, path::Path};

/// If this variable is set, the code is written instead of compared.
const WRITE: &str = "SHOAL_WRITE_RPC";
const CODE: &str = "shoal.v1.rs";

#[test]
fn the_generated_code_is_that_of_the_protocol() {
    // protox needs no system protoc.
    let descriptors = protox::compile(["proto/shoal.proto"], ["proto"]).unwrap();
    // Without copies: all nodes share the bytes of a row until they are sent, and layers are large.
    let shared = [
        ".shoal.v1.Assignment.rows",
        ".shoal.v1.ContentPiece.data",
        ".shoal.v1.ConnectionData.data",
        ".shoal.v1.VolumePiece.data",
        ".shoal.v1.StandbyPiece.data",
    ];
    let builder = tonic_prost_build::configure().btree_map(".shoal.v1.LogLine.attributes");
    let builder = shared.iter().fold(builder, |b, path| b.bytes(path));
    let directory = tempfile::tempdir().unwrap();
    builder.out_dir(directory.path()).compile_fds(descriptors).unwrap();
    let made = fs::read_to_string(directory.path().join(CODE)).unwrap();
    let made = made.replace("#[async_trait]", "#[shoal_common::boxed]");
    let kept = Path::new("proto").join(CODE);
    if env::var_os(WRITE).is_some() {
        fs::write(&kept, &made).unwrap();
    }
    assert!(fs::read_to_string(kept).unwrap() == made, "run `{WRITE}=1 cargo test -p shoal-rpc`");
}
