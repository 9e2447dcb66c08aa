//! Generates the messages, their canonical JSON form, gRPC clients and servers, and the table of access rules.

use std::{env, error::Error, fmt::Write as _, fs, path::PathBuf};

use prost::Message;

/// Directory of the `.proto` files.
const DIRECTORY: &str = "warren/v1";

/// Messages with a private key, a token or the value of a secret. Their `Debug` output has no fields.
const CONFIDENTIAL: [&str; 14] = [
    "BackupResponse",
    "CreateOperatorResponse",
    "CreateSecretRequest",
    "GenerateJoinTokenResponse",
    "GetUnlockKeyResponse",
    "IngressConfig",
    "JoinClusterRequest",
    "JoinClusterResponse",
    "Secret",
    "SecretValue",
    "SetLockResponse",
    "TLSCertificateSpec",
    "UnlockRequest",
    "UpdateSecretRequest",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=warren");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let descriptors = out.join("descriptors.bin");
    let files = fs::read_dir(DIRECTORY)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>, Box<dyn Error>>>()?;
    let mut files: Vec<_> = files.into_iter().filter(|path| path.extension().is_some_and(|is| is == "proto")).collect();
    files.sort();
    let mut config = tonic_prost_build::Config::new();
    config.enable_type_names();
    config.skip_debug(CONFIDENTIAL.map(|message| format!(".warren.v1.{message}")));
    fs::write(out.join("confidential.rs"), CONFIDENTIAL.map(debug_without_fields).concat())?;
    tonic_prost_build::configure()
        .file_descriptor_set_path(&descriptors)
        .compile_well_known_types(true)
        .extern_path(".google.protobuf", "::pbjson_types")
        .btree_map(".")
        .compile_with_config(config, &files, &[PathBuf::from(".")])?;
    let descriptors = fs::read(descriptors)?;
    fs::write(out.join("methods.rs"), methods(&descriptors)?)?;
    pbjson_build::Builder::new().register_descriptors(&descriptors)?.btree_map(["."]).build(&[".warren.v1"])?;
    Ok(())
}

/// Returns the Rust code of an implementation of `Debug` that prints only the message's name.
fn debug_without_fields(message: &str) -> String {
    let name = message.replace("TLS", "Tls");
    format!(
        "impl std::fmt::Debug for {name} {{
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {{
                f.debug_struct({name:?}).finish_non_exhaustive()
            }}
        }}\n"
    )
}

/// Returns the Rust code of an array of all methods, sorted by path.
fn methods(descriptors: &[u8]) -> Result<String, Box<dyn Error>> {
    let mut methods = Vec::new();
    for file in Files::decode(descriptors)?.files {
        for service in file.services {
            for method in service.methods {
                let path = format!("/{}.{}/{}", file.package, service.name, method.name);
                let options = method.options.unwrap_or_default();
                let Some(access) =
                    options.access.and_then(|access| ACCESS.get(usize::try_from(access).ok()?)?.as_ref())
                else {
                    return Err(format!("{path} does not say who may call it: `option (access) = ACCESS_...;`").into());
                };
                methods.push((path, *access, options.local));
            }
        }
    }
    methods.sort_unstable();
    let mut text = "[".to_owned();
    for (path, access, local) in methods {
        writeln!(text, "Method {{ path: {path:?}, access: v1::Access::{access}, local: {local} }},")?;
    }
    Ok(text + "]")
}

/// Values of the enum `Access`, as Rust names them.
const ACCESS: [Option<&str>; 6] =
    [None, Some("Anyone"), Some("Members"), Some("Managers"), Some("Workers"), Some("Operators")];

// The part of `google.protobuf.FileDescriptorSet` that is needed. Prost's own type drops custom options.

#[derive(Message)]
struct Files {
    #[prost(message, repeated, tag = "1")]
    files: Vec<File>,
}

#[derive(Message)]
struct File {
    #[prost(string, tag = "2")]
    package: String,
    #[prost(message, repeated, tag = "6")]
    services: Vec<Service>,
}

#[derive(Message)]
struct Service {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    methods: Vec<Method>,
}

#[derive(Message)]
struct Method {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "4")]
    options: Option<Options>,
}

#[derive(Message)]
struct Options {
    #[prost(int32, optional, tag = "50900")]
    access: Option<i32>,
    #[prost(bool, tag = "50901")]
    local: bool,
}
