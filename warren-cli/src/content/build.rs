//! Builds the image of a Compose service with the user's Docker, Podman or Buildah, and pushes it.

use std::{
    env,
    io::{self, Seek as _, Write as _},
    path::Path,
};

use clap::{Args, ValueEnum as _};
use tokio::process::Command;
use warren_compose::{Build, BuildSecret};

use crate::{
    client::ClientArguments,
    content::{
        files::ProjectPath,
        push::{self, Engine, PlannedImage},
    },
    error::Error,
    objects::image::parse_name,
    output::{printable, warn},
};

#[derive(Args, Clone, Debug, Default)]
pub(crate) struct BuildArguments {
    /// Program that builds images [default: the first that works]
    #[arg(long, env = "WARREN_BUILDER", value_enum)]
    builder: Option<Engine>,
    /// Build without the layer cache.
    #[arg(long)]
    no_cache: bool,
    /// Set a build argument; without a value, it is read from the environment. May be repeated.
    #[arg(long = "build-arg", value_name = "NAME[=VALUE]")]
    build_args: Vec<String>,
}

/// Builds an image for its platforms, by default those of the nodes, and pushes it. Returns `repository@DIGEST`. The
/// builder's output goes to stderr.
pub(crate) async fn build(
    client: &ClientArguments,
    arguments: &BuildArguments,
    repository: &str,
    build: &Build,
) -> Result<String, Error> {
    let name = parse_name(repository)?;
    let engine = working_engine(arguments.builder).await?;
    let is_buildx = engine == Engine::Docker && uses_buildx().await;
    let platforms = platforms(client, build).await?;
    let mut image = PlannedImage::default();
    // One at a time, because Docker's classic image store cannot hold an image for several platforms.
    for platform in &platforms {
        let what = printable(&format!("{} for {platform} with {engine}", build.service)).into_owned();
        eprintln!("building {what}");
        // A concurrent build of another checkout may move the lasting tag, which only keeps the layer cache.
        let own_tag = format!("{repository}:build-{:016x}", rand::random::<u64>());
        let mut command = build_command(engine, arguments, build)?;
        command.args(["--platform", platform, "--tag", &own_tag, "--tag"]);
        command.arg(format!("{repository}:{}", platform.replace('/', "-")));
        // A builder that runs in a container would keep the image to itself.
        command.args(is_buildx.then_some("--load"));
        let status = command.args(["--", &build.context]).stdout(io::stderr()).status().await?;
        if !status.success() {
            let is_mixed = build.platforms.is_empty() && platforms.len() > 1;
            let hint = if is_mixed { "; to build for only some of the nodes, set `platform`" } else { "" };
            return Err(Error::Builder(format!("building {what} failed ({status}){hint}")));
        }
        let exported = engine.export(&own_tag, &name).await;
        // A tag that is left over does no harm.
        let _ = engine.run(&["rmi", &own_tag]).await;
        let built = exported?;
        // Some versions of Podman and Buildah answer with another platform's image from their cache.
        if let Some(wanted) = platform.split('/').nth(1).map(warren_spec::architecture)
            && let Some(other) = built.platforms().find(|built| !built.runs_on(wanted))
        {
            warn(&format!("building {what} gave an image for {}: check FROM, or use --no-cache", other.architecture));
        }
        image.merge(built);
    }
    let (digest, _) = image.content();
    Ok(push::publish(client, &name.at(&digest), &image).await?.name)
}

async fn working_engine(chosen: Option<Engine>) -> Result<Engine, Error> {
    let mut reasons = Vec::new();
    for &engine in Engine::value_variants().iter().filter(|engine| chosen.is_none_or(|chosen| chosen == **engine)) {
        // Needs the daemon or the storage, and is faster than `info`.
        match engine.run(&["images", "--quiet", "--filter", "reference=localhost/none"]).await {
            Ok(()) => return Ok(engine),
            Err(why) => reasons.push(why),
        }
    }
    Err(Error::Builder(format!("`build` needs a working Docker, Podman or Buildah: {}", reasons.join("; "))))
}

async fn uses_buildx() -> bool {
    !matches!(env::var("DOCKER_BUILDKIT").as_deref(), Ok("0" | "false"))
        && Engine::Docker.run(&["buildx", "version"]).await.is_ok()
}

async fn platforms(client: &ClientArguments, build: &Build) -> Result<Vec<String>, Error> {
    if !build.platforms.is_empty() {
        return Ok(build.platforms.clone());
    }
    let mut architectures = push::architectures(client).await?;
    if architectures.is_empty() {
        architectures.insert(warren_spec::architecture(env::consts::ARCH).to_owned());
    }
    Ok(architectures.iter().map(|architecture| format!("linux/{architecture}")).collect())
}

/// Returns the builder's command without platform, tags and context.
fn build_command(engine: Engine, arguments: &BuildArguments, build: &Build) -> Result<Command, Error> {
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
        command.arg("--file").arg(if context.is_absolute() { context.join(dockerfile) } else { dockerfile.into() });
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
        match secret {
            BuildSecret::File(path) => command.arg(format!("--secret=id={id},src={}", path.display())),
            BuildSecret::ProjectFile { project, path } => {
                let file = ProjectPath::resolve(project, path)
                    .map_err(|error| Error::Builder(format!("build secret {id} of {}: {error}", build.service)))?;
                command.arg(format!("--secret=id={id},src={}", file.path().display()))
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
        let command = build_command(Engine::Docker, &BuildArguments::default(), &build).expect("a command");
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
        let error = build_command(Engine::Docker, &BuildArguments::default(), &build).expect_err("a refusal");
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
        let command = build_command(Engine::Docker, &arguments, &build).expect("a command");
        assert_eq!(
            words(&command),
            "build --file /shop/web/docker/Dockerfile --build-arg=A=file --build-arg=A=flag --add-host=db:::1 \
             --no-cache --pull --secret=id=token,env=WARREN_BUILD_SECRET_0"
        );
        assert!(command.as_std().get_envs().any(|(_, value)| value.is_some_and(|value| value == "hidden")));

        build.context = "https://git.test/shop.git".to_owned();
        let remote = words(&build_command(Engine::Buildah, &arguments, &build).expect("a command"));
        assert!(remote.starts_with("build --layers --format=docker --file docker/Dockerfile "), "{remote}");
    }
}
