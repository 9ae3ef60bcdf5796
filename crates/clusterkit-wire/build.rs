//! With the feature `generate`, generates the code for the public gRPC schema. The crate uses the committed copy in
//! `generated/`, so that other builds don't compile the generator.

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    #[cfg(feature = "generate")]
    schema::compile()?;
    Ok(())
}

#[cfg(feature = "generate")]
mod schema {
    use std::error::Error;
    use std::path::Path;
    use std::{env, fs};

    use protox::prost::Message;

    /// Directory of the schema, relative to this crate.
    const ROOT: &str = "../../proto";
    /// Files of the schema, relative to `ROOT`.
    const FILES: &[&str] = &[
        "clusterkit/cluster/v1/cluster.proto",
        "clusterkit/cluster/v1/owner.proto",
        "clusterkit/graph/v1/graph.proto",
        "clusterkit/kv/v1/kv.proto",
        "clusterkit/migration/v1/migration.proto",
        "clusterkit/queue/v1/queue.proto",
    ];

    /// Compiles the schema. Needs neither an installed `protoc` nor a network.
    pub(crate) fn compile() -> Result<(), Box<dyn Error>> {
        for file in FILES {
            println!("cargo::rerun-if-changed={ROOT}/{file}");
        }
        let descriptors = protox::compile(FILES, [ROOT])?;
        // The compiled schema for `FILE_DESCRIPTOR_SET` has no comments and source locations.
        let mut bare = descriptors.clone();
        bare.file.iter_mut().for_each(|file| file.source_code_info = None);
        fs::write(Path::new(&env::var("OUT_DIR")?).join("clusterkit.bin"), bare.encode_to_vec())?;
        let generator = tonic_prost_build::configure().btree_map(".").bytes(".");
        Ok(generator.include_file("packages.rs").compile_fds(descriptors)?)
    }
}
