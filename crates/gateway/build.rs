//! Generates Rust code from the protobuf files in `proto`.

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    let files = ["envoy.proto", "health.proto"];
    files.iter().for_each(|file| println!("cargo:rerun-if-changed=proto/{file}"));
    let messages = protox::compile(files, ["proto"])?;
    tonic_prost_build::configure().build_transport(false).compile_fds(messages)?;
    Ok(())
}
