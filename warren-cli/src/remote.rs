//! Installs Warren on another machine through SSH, for `cluster init --ssh` and `node add` (ADR 79).
//!
//! Both commands go the same way:
//!
//! 1. [`survey`] reads the machine, and changes nothing.
//! 2. [`checks`] lists all that is wrong with it.
//! 3. [`Machine::prepare`] installs the [`package`], and starts the units.
//! 4. The command has the machine's own `warren` create or join the cluster.
//! 5. [`readiness`] asks the cluster whether the node works.
//!
//! Each step looks at what the machine has, so a command that was interrupted can be repeated.

pub(crate) mod checks;
mod package;
pub(crate) mod readiness;
mod ssh;
pub(crate) mod survey;

use clap::Args;

use self::{
    checks::{Expectations, Findings},
    package::{Package, PackageFormat},
    ssh::SshSession,
    survey::Survey,
};
use crate::{
    error::Error,
    output::{self, printable},
};

#[derive(Args, Debug)]
pub(crate) struct PackageArguments {
    /// A .deb or .rpm, or a directory or URL with packages; SHA256SUMS must be there too [default: what is installed]
    #[arg(long, env = "WARREN_PACKAGE", value_name = "FILE|DIR|URL")]
    package: Option<String>,
}

impl PackageArguments {
    #[cfg(feature = "node")]
    pub(crate) fn is_given(&self) -> bool {
        self.package.is_some()
    }
}

/// A machine, as it was before anything was changed.
pub(crate) struct Machine {
    session: SshSession,
    pub(crate) survey: Survey,
}

impl Machine {
    /// Connects as root, or with sudo. `managers` are the addresses that the machine is to try.
    pub(crate) async fn connect(destination: &str, managers: &[String]) -> Result<Self, Error> {
        let session = SshSession::open(destination).await?;
        eprintln!("{}: checking the machine", printable(destination));
        let survey = Survey::take(&session, managers).await?;
        Ok(Self { session, survey })
    }

    /// Prints what is being done.
    pub(crate) fn report(&self, progress: &str) {
        eprintln!("{}", printable(&format!("{}: {progress}", self.session.destination())));
    }

    /// Returns the name or the address by which this computer reaches it.
    pub(crate) async fn host(&self) -> Result<String, Error> {
        self.session.host().await
    }

    /// Runs a script as root, with these variables. Returns its output.
    pub(crate) async fn run(&self, script: &str, variables: &[(&str, &str)]) -> Result<String, Error> {
        self.session.run(script, variables).await
    }

    /// Runs its `warren` against its own manager. Root's login, if it has one, may be for another cluster.
    pub(crate) async fn warren(&self, arguments: &str, variables: &[(&str, &str)]) -> Result<String, Error> {
        self.run(&format!("WARREN_MANAGER=unix:///run/warren/warren.sock warren {arguments}"), variables).await
    }

    /// Returns an error about this machine.
    pub(crate) fn error(&self, why: impl Into<String>) -> Error {
        self.session.error(why.into())
    }

    /// Fails if the machine is in a cluster, unless that is the `own` one.
    pub(crate) fn refuse_other_cluster(&self, own: Option<&str>) -> Result<(), Error> {
        match self.survey.memberships().find(|identity| Some(identity.cluster.as_str()) != own) {
            Some(other) => Err(Error::OtherCluster {
                destination: self.session.destination().to_owned(),
                cluster: other.cluster.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Checks the machine and the package, and only if both are in order installs Warren and starts it.
    pub(crate) async fn prepare(&self, source: &PackageArguments, expected: &Expectations<'_>) -> Result<(), Error> {
        let Findings { mut faults, warnings } = checks::check(&self.survey, expected);
        let package = self.package(source).await.unwrap_or_else(|fault| {
            faults.push(fault);
            None
        });
        if !faults.is_empty() {
            return Err(self.error(format!("nothing was changed, because\n  {}", faults.join("\n  "))));
        }
        output::warn_all(&warnings);

        if let Some(package) = package {
            self.install(&package).await?;
        }
        let units = if expected.is_manager { "warren-manager warren-agent" } else { "warren-agent" };
        self.report(&format!("starting {}", units.replace(' ', " and ")));
        self.run(include_str!("remote/start.sh"), &[("units", units)]).await.map(drop)
    }

    /// Returns the package to install, if one is needed. A member keeps its version: upgrades have an order of their own.
    async fn package(&self, source: &PackageArguments) -> Result<Option<Package>, String> {
        let Survey { is_installed, package_format, architecture, .. } = &self.survey;
        match (&source.package, package_format) {
            _ if *is_installed && self.survey.memberships().next().is_some() => Ok(None),
            (Some(source), Some(format)) => Package::fetch(source, *format, architecture).await.map(Some),
            _ if *is_installed => Ok(None),
            (_, None) => Err("it has neither apt-get nor dnf: install Warren from its archive first".to_owned()),
            (None, _) => Err("Warren is not installed: name its package with --package".to_owned()),
        }
    }

    async fn install(&self, package: &Package) -> Result<(), Error> {
        self.report(&format!("copying {}", package.name));
        let directory = format!("/var/tmp/warren-{:016x}", rand::random::<u64>());
        let (file, installer) = match package.format {
            PackageFormat::Deb => ("warren.deb", "apt-get"),
            PackageFormat::Rpm => ("warren.rpm", "dnf"),
        };
        self.session.upload(&package.content, &directory, file).await?;

        self.report(&format!("installing it with {installer}"));
        self.run(include_str!("remote/install.sh"), &[("directory", &directory), ("file", file)]).await.map(drop)
    }
}
