//! Generates the gRPC types; protox needs no system protoc.
fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let descriptors = protox::compile(["proto/shoal.proto"], ["proto"])?;
    // Without copies: all nodes share the bytes of a row until they are sent, and layers are large.
    let shared = [
        ".shoal.v1.Assignment.rows",
        ".shoal.v1.ContentPiece.data",
        ".shoal.v1.ConnectionData.data",
        ".shoal.v1.VolumePiece.data",
    ];
    let builder = tonic_prost_build::configure().btree_map(".shoal.v1.LogLine.attributes");
    let builder = shared.iter().fold(builder, |b, path| b.bytes(path));
    builder.compile_fds(descriptors)?;
    Ok(())
}
