//! The command line of one build.

use std::{
    env,
    io::{self, Seek as _, Write as _},
    path::Path,
};

use tokio::process::Command;
use warren_compose::{Build, BuildSecret};

use super::BuildArguments;
use crate::{
    content::{files::ProjectPath, push::Engine},
    error::Error,
};

const CSV_SYNTAX: [char; 2] = [',', '"'];

/// Returns the builder's command without platform, tags and context. It may refer to files in the directory `scratch`.
pub(super) fn build_command(
    engine: Engine,
    arguments: &BuildArguments,
    build: &Build,
    scratch: &Path,
) -> Result<Command, Error> {
    let mut command = engine.command();
    command.arg("build");
    if engine != Engine::Docker {
        // The OCI format has neither HEALTHCHECK nor SHELL.
        command.args(["--layers", "--format=docker"]);
    }
    if let Some(text) = &build.dockerfile_inline {
        let mut file = tempfile::tempfile()?;
        file.write_all(text.as_bytes())?;
        file.rewind()?;
        command.arg("--file=-").stdin(file);
    } else if let Some(dockerfile) = &build.dockerfile {
        // Builders look for it in the working directory, unless the context is a URL.
        let context = Path::new(&build.context);
        let path = if context.is_absolute() { context.join(dockerfile) } else { dockerfile.into() };
        command.arg("--file");
        match path.to_str() {
            // These take a list of files, as a line of CSV.
            Some(text) if engine != Engine::Docker && text.contains(CSV_SYNTAX) => {
                command.arg(format!("\"{}\"", text.replace('"', "\"\"")))
            }
            _ => command.arg(path),
        };
    }
    for (name, value) in &build.args {
        // `--build-arg NAME` asks for the value in the user's own environment.
        if arguments.build_args.contains(name) && env::var_os(name).is_some() {
            continue;
        }
        if is_credential(name) {
            command.arg(format!("--build-arg={name}")).env(name, value);
        } else {
            command.arg(format!("--build-arg={name}={value}"));
        }
    }
    for (flag, pairs) in [("label", &build.labels), ("build-context", &build.additional_contexts)] {
        command.args(pairs.iter().map(|(name, value)| format!("--{flag}={name}={value}")));
    }
    for (flag, values) in [
        ("build-arg", arguments.build_args.as_slice()),
        ("target", build.target.as_slice()),
        ("network", build.network.as_slice()),
        ("ssh", build.ssh.as_slice()),
    ] {
        command.args(values.iter().map(|value| format!("--{flag}={value}")));
    }
    command.args(build.extra_hosts.iter().map(|host| format!("--add-host={}", host.replacen('=', ":", 1))));
    command.args(build.shm_size.map(|bytes| format!("--shm-size={bytes}")));
    command.args((build.no_cache || arguments.no_cache).then_some("--no-cache"));
    command.args(build.pull.then_some(if engine == Engine::Docker { "--pull" } else { "--pull-always" }));
    for (i, (id, secret)) in build.secrets.iter().enumerate() {
        let link = scratch.join(i.to_string());
        match secret {
            BuildSecret::File(path) => command.arg(file_secret(id, path, &link)?),
            BuildSecret::ProjectFile { project, path } => {
                let file = ProjectPath::resolve(project, path)
                    .map_err(|error| Error::Builder(format!("build secret {id} of {}: {error}", build.service)))?;
                command.arg(file_secret(id, file.path(), &link)?)
            }
            // Other users can see the arguments of a command, but not its environment.
            BuildSecret::Value(value) => {
                let variable = format!("WARREN_BUILD_SECRET_{i}");
                command.arg(format!("--secret=id={id},env={variable}")).env(variable, value)
            }
        };
    }
    Ok(command)
}

/// Returns the option for a secret in a file. Buildah has no way to quote a comma in it, so such a path gets a `link`.
fn file_secret(id: &str, path: &Path, link: &Path) -> io::Result<String> {
    let needs_link = path.to_string_lossy().contains(CSV_SYNTAX);
    if needs_link {
        std::os::unix::fs::symlink(path, link)?;
    }
    Ok(format!("--secret=id={id},src={}", if needs_link { link } else { path }.display()))
}

/// Whether a build argument is named like a credential, and can be in the builder's environment without configuring
/// the builder or the programs that it runs.
fn is_credential(name: &str) -> bool {
    const WORDS: [&str; 4] = ["TOKEN", "PASS", "SECRET", "KEY"];
    const RESERVED: [&str; 11] = [
        "LD_",
        "DYLD_",
        "DOCKER_",
        "BUILDKIT_",
        "BUILDX_",
        "BUILDAH_",
        "PODMAN_",
        "CONTAINER",
        "GIT_CONFIG",
        "GIT_SSL",
        "WARREN_",
    ];
    let name = name.to_ascii_uppercase();
    WORDS.iter().any(|word| name.contains(word))
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && !RESERVED.iter().any(|prefix| name.starts_with(prefix))
        && !["ASKPASS", "KEYLOG", "PASSWORD_STORE", "KEYPROVIDER"].iter().any(|word| name.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(command: &Command) -> String {
        command.as_std().get_args().map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn credentials_among_the_arguments_go_through_the_environment() {
        let args = ["GIT_ASKPASS", "NPM_TOKEN", "PATH"].map(|name| (name.to_owned(), "x".to_owned())).into();
        let build = Build { args, ..Build::default() };
        let command = build_command(Engine::Docker, &BuildArguments::default(), &build, Path::new("/nonexistent"))
            .expect("a command");
        assert_eq!(words(&command), "build --build-arg=GIT_ASKPASS=x --build-arg=NPM_TOKEN --build-arg=PATH=x");
        assert!(
            command.as_std().get_envs().any(|(name, value)| name == "NPM_TOKEN" && value.is_some_and(|it| it == "x"))
        );
    }

    #[test]
    fn a_secret_cannot_be_a_link_out_of_the_project() {
        let project = tempfile::tempdir().expect("a directory");
        let outside = tempfile::NamedTempFile::new().expect("a file");
        let path = project.path().join("token");
        std::os::unix::fs::symlink(outside.path(), &path).expect("a link");
        let secret = BuildSecret::ProjectFile { project: project.path().to_owned(), path };
        let build = Build { secrets: [("token".to_owned(), secret)].into(), ..Build::default() };
        let error = build_command(Engine::Docker, &BuildArguments::default(), &build, Path::new("/nonexistent"))
            .expect_err("a refusal");
        assert!(error.to_string().contains("leads out of the project"), "{error}");
    }

    #[test]
    fn build_keys_become_flags_and_secrets_stay_off_the_command_line() {
        let mut build = Build {
            context: "/shop/web".to_owned(),
            dockerfile: Some("docker/Dockerfile".to_owned()),
            args: [("A".to_owned(), "file".to_owned())].into(),
            extra_hosts: vec!["db=::1".to_owned()],
            secrets: [("token".to_owned(), BuildSecret::Value("hidden".to_owned()))].into(),
            pull: true,
            ..Build::default()
        };
        let arguments = BuildArguments { builder: None, no_cache: true, build_args: vec!["A=flag".to_owned()] };
        let command = build_command(Engine::Docker, &arguments, &build, Path::new("/nonexistent")).expect("a command");
        assert_eq!(
            words(&command),
            "build --file /shop/web/docker/Dockerfile --build-arg=A=file --build-arg=A=flag --add-host=db:::1 \
             --no-cache --pull --secret=id=token,env=WARREN_BUILD_SECRET_0"
        );
        assert!(command.as_std().get_envs().any(|(_, value)| value.is_some_and(|value| value == "hidden")));

        build.context = "https://git.test/shop.git".to_owned();
        let remote =
            words(&build_command(Engine::Buildah, &arguments, &build, Path::new("/nonexistent")).expect("a command"));
        assert!(remote.starts_with("build --layers --format=docker --file docker/Dockerfile "), "{remote}");
    }
}
