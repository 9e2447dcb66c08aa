//! Builds packages: an archive for any distribution, a .deb and an .rpm, the
//! agent's container image and Helm chart, and a software bill of materials.

mod audit;
mod dependencies;
mod sbom;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use anyhow::{Context as _, Result, bail};

use self::dependencies::Dependencies;
use crate::{
    architecture::Architecture,
    build::{self, PACKAGED},
    build_ebpf, build_ui,
    run::{capture, find, step, target, took, workspace},
    setup::{self, Purpose},
    system::System,
};

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Build profile of the packaged programs.
    #[arg(long, default_value = PACKAGED)]
    pub(crate) profile: String,
    /// Skip the build.
    #[arg(long)]
    pub(crate) no_build: bool,
    /// Target to build for; by default this machine's. A cross compiler is installed if it is missing.
    #[arg(long, value_enum, default_value_t = Architecture::HOST)]
    pub(crate) target: Architecture,
    /// Git tag that is released; fail unless it is `v` and the packages' version.
    #[arg(long)]
    pub(crate) tag: Option<String>,
}

/// The programs, each with the package that builds it.
const PROGRAMS: [(&str, &str); 4] = [
    ("warren", "warren-cli"),
    ("warren-agent", "warren-agent"),
    ("warren-ingress", "warren-ingress"),
    ("warren-manager", "warren-manager"),
];
const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    if let Some(tag) = arguments.tag.filter(|tag| tag.strip_prefix('v') != Some(VERSION)) {
        bail!("the tag {tag} must be v{VERSION}, after the version in Cargo.toml");
    }
    let architecture = arguments.target;
    if !arguments.no_build {
        setup::with_toolchains(Purpose::Build)?;
        build_ebpf::run()?;
        build_ui::run()?;
        let programs = PROGRAMS.map(|(program, _)| program);
        step("building Warren", &mut build::select(architecture.cargo()?, &arguments.profile, programs))?;
    }
    let (built, system) = (architecture.programs(&arguments.profile), System::with(architecture, "libc", &[])?);
    let dist = architecture.directory().join("dist");
    let name = format!("warren-{VERSION}-{}", architecture.machine());
    let staged = dist.join(&name);
    if dist.exists() {
        fs::remove_dir_all(&dist)?;
    }
    fs::create_dir_all(staged.join("bin"))?;
    let dependencies = Dependencies::read(&architecture.target())?;
    let section = dist.join("section");
    for (program, package) in PROGRAMS {
        fs::write(&section, audit::section(&dependencies.of(package)?)?)?;
        let mut copy = Command::new(architecture.tool("objcopy"));
        copy.args(["--strip-debug", "--add-section"]).arg(format!("{}={}", audit::SECTION, section.display()));
        copy.arg(built.join(program)).arg(staged.join("bin").join(program));
        step(&format!("copying {program} with a list of its crates, without its debug information"), &mut copy)?;
    }
    fs::remove_file(&section)?;
    stage_other_files(&workspace(), &system, &staged)?;

    println!("==> building the agent's container image");
    let (image, began) = (format!("localhost/warren-agent:{VERSION}"), Instant::now());
    let archive = dist.join(format!("warren-agent-image-{VERSION}.tar"));
    let agent = staged.join("bin/warren-agent");
    warren_demo_image::write_program(&image, &agent, &system.libraries(&agent)?, &archive)?;
    took("the agent's container image", began.elapsed());

    for packager in ["deb", "rpm"] {
        let mut package = nfpm(&workspace(), &staged, VERSION, architecture)?;
        step(&format!("building the .{packager}"), package.args(["--packager", packager, "--target"]).arg(&dist))?;
    }
    // These scripts are only for the .deb and the .rpm.
    fs::remove_dir_all(staged.join("scripts"))?;
    let mut archive = Command::new("tar");
    archive.current_dir(&dist).args(["--create", "--gzip", "--owner=0", "--group=0", "--file"]);
    step("building the archive", archive.arg(format!("{name}.tar.gz")).arg(&name))?;
    fs::remove_dir_all(&staged)?;
    let mut chart = Command::new("tar");
    chart.arg("--directory").arg(workspace().join("deploy/helm")).args([
        "--create",
        "--gzip",
        "--owner=0",
        "--group=0",
    ]);
    chart.arg("--file").arg(dist.join(format!("warren-agent-{VERSION}.tgz"))).arg("warren-agent");
    step("packing the agent's Helm chart", &mut chart)?;
    sbom::write(&PROGRAMS, &dependencies, &dist)?;
    let mut sums = Command::new("sh");
    step("writing checksums", sums.current_dir(&dist).args(["-c", "sha256sum * > SHA256SUMS"]))?;
    println!("==> packages are in {}", dist.display());
    Ok(())
}

/// Returns the path of the .deb that [`run`] builds for this machine.
pub(crate) fn deb() -> PathBuf {
    target().join("dist").join(format!("warren_{VERSION}_{}.deb", Architecture::HOST.debian()))
}

/// Builds the .deb of another commit from its `sources` and its built `programs`.
pub(crate) fn deb_of(sources: &Path, programs: &Path, deb: &Path) -> Result<()> {
    let staged = sources.join("staged");
    fs::create_dir_all(staged.join("bin"))?;
    for (program, _) in PROGRAMS {
        let copy = staged.join("bin").join(program);
        capture(Command::new("objcopy").arg("--strip-debug").arg(programs.join(program)).arg(copy))?;
    }
    stage_other_files(sources, &System::with(Architecture::HOST, "libc", &[])?, &staged)?;
    let printed = capture(Command::new(programs.join("warren")).arg("--version"))?;
    let version = printed.split_whitespace().nth(1).context("warren has printed no version")?;
    let mut package = nfpm(sources, &staged, version, Architecture::HOST)?;
    step(&format!("building the .deb of {version}"), package.args(["--packager", "deb", "--target"]).arg(deb))
}

/// Adds all that a package has besides the programs, which must be in `staged` already.
fn stage_other_files(sources: &Path, system: &System, staged: &Path) -> Result<()> {
    for directory in ["man", "completions", "systemd", "scripts"] {
        fs::create_dir_all(staged.join(directory))?;
    }
    let warren = staged.join("bin/warren");
    step("writing manual pages", system.command(&warren).arg("man").arg(staged.join("man")))?;
    for shell in ["bash", "fish", "zsh"] {
        let script = capture(system.command(&warren).args(["completion", shell]))?;
        fs::write(staged.join(format!("completions/warren.{shell}")), script)?;
    }
    fs::copy(sources.join("LICENSE"), staged.join("LICENSE"))?;
    copy_all(&sources.join("deploy/systemd"), &staged.join("systemd"))?;
    copy_all(&sources.join("deploy/packages/scripts"), &staged.join("scripts"))
}

/// Returns the command that packs the `staged` files, without its packager and target.
fn nfpm(sources: &Path, staged: &Path, version: &str, architecture: Architecture) -> Result<Command> {
    let mut command = Command::new(setup::program(&setup::NFPM)?);
    command.current_dir(staged).args(["package", "--config"]).arg(sources.join("deploy/packages/nfpm.yaml"));
    command.env("VERSION", version).env("ARCHITECTURE", architecture.debian());
    Ok(command)
}

/// Builds the packages, and installs the .deb on this machine.
pub(crate) fn install(arguments: Arguments) -> Result<()> {
    if arguments.target != Architecture::HOST {
        bail!("this machine cannot run programs for {}", arguments.target.target());
    }
    run(arguments)?;
    if find("apt-get").is_none() {
        bail!("this machine has no apt-get: install another package from {}", target().join("dist").display());
    }
    let mut apt = Command::new("apt-get");
    apt.args(["install", "--yes", "--reinstall", "--allow-downgrades"]).arg(deb());
    step("installing the package", &mut apt)
}

fn copy_all(from: &Path, to: &Path) -> Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        fs::copy(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}
