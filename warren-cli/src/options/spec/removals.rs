//! The options of `service update` that take something out of a spec.

use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use warren_proto::v1;

use super::merge::{capability_key, constraint_key, device_key, port_key};
use crate::error::Error;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Setting {
    /// Use the image's entrypoint.
    Command,
    /// Use the image's command.
    Args,
    /// Remove the health check.
    Health,
    /// Reset --readiness and --ready-timeout.
    Readiness,
    /// Remove the lease.
    Lease,
    /// Reset the strategy, its settings and --drain-delay.
    Updates,
    /// Stop autoscaling, and return to --replicas.
    Autoscale,
    /// Stop following the image's tag.
    FollowImage,
}

#[derive(Args, Debug)]
pub(crate) struct Removals {
    /// Remove an environment variable.
    #[arg(long, value_name = "NAME", help_heading = "Removals")]
    env_rm: Vec<String>,
    /// Remove a label of the service.
    #[arg(long, value_name = "NAME", help_heading = "Removals")]
    label_rm: Vec<String>,
    /// Remove a container label.
    #[arg(long, value_name = "NAME", help_heading = "Removals")]
    container_label_rm: Vec<String>,
    /// Remove a ulimit.
    #[arg(long, value_name = "NAME", help_heading = "Removals")]
    ulimit_rm: Vec<String>,
    /// Remove a sysctl.
    #[arg(long, value_name = "NAME", help_heading = "Removals")]
    sysctl_rm: Vec<String>,
    /// Remove the mount at this path.
    #[arg(long, value_name = "TARGET", help_heading = "Removals")]
    mount_rm: Vec<String>,
    /// Remove the device at this path.
    #[arg(long, value_name = "TARGET", help_heading = "Removals")]
    device_rm: Vec<String>,
    /// Remove a secret.
    #[arg(long, value_name = "NAME", help_heading = "Removals")]
    secret_rm: Vec<String>,
    /// Remove a config.
    #[arg(long, value_name = "NAME", help_heading = "Removals")]
    config_rm: Vec<String>,
    /// Remove a capability from those that are added or dropped.
    #[arg(long, value_name = "CAPABILITY", help_heading = "Removals")]
    cap_rm: Vec<String>,
    /// Remove a published port, like 8080 or 53/udp, or one that is only declared, like target=80.
    #[arg(long, value_name = "PORT", help_heading = "Removals")]
    publish_rm: Vec<String>,
    /// Remove an allowed client.
    #[arg(long, value_name = "STACK[/SERVICE]", help_heading = "Removals")]
    allow_from_rm: Vec<String>,
    /// Remove a placement constraint.
    #[arg(long, value_name = "CONSTRAINT", help_heading = "Removals")]
    constraint_rm: Vec<String>,
    /// Remove a label to spread over.
    #[arg(long, value_name = "LABEL", help_heading = "Removals")]
    spread_rm: Vec<String>,
    /// Remove a dependency.
    #[arg(long, value_name = "NAME", help_heading = "Removals")]
    depends_on_rm: Vec<String>,
    /// Return a setting to its default.
    #[arg(long, value_name = "SETTING", value_enum, ignore_case = true, help_heading = "Removals")]
    reset: Vec<Setting>,
}

impl Removals {
    /// Removes what the options name. Fails if the spec does not have it.
    pub(crate) fn apply(&self, spec: &mut v1::ServiceSpec) -> Result<(), Error> {
        let container = spec.container.get_or_insert_default();
        for setting in &self.reset {
            match setting {
                Setting::Command => container.command.clear(),
                Setting::Args => container.args.clear(),
                Setting::Health => container.health_check = None,
                Setting::Readiness => (container.readiness, container.ready_timeout) = Default::default(),
                Setting::Autoscale => spec.autoscale = None,
                Setting::FollowImage => spec.follow_image = None,
                Setting::Lease => container.lease = None,
                Setting::Updates => (spec.update_config, spec.drain_delay) = (None, None),
            }
        }
        entries("--env-rm", &self.env_rm, &mut container.env)?;
        entries("--label-rm", &self.label_rm, &mut spec.labels)?;
        entries("--container-label-rm", &self.container_label_rm, &mut container.labels)?;
        entries("--ulimit-rm", &self.ulimit_rm, &mut container.ulimits)?;
        entries("--sysctl-rm", &self.sysctl_rm, &mut container.sysctls)?;
        items("--mount-rm", &self.mount_rm, &mut container.mounts, |mount| mount.target.clone())?;
        items("--device-rm", &self.device_rm, &mut container.devices, device_key)?;
        items("--secret-rm", &self.secret_rm, &mut container.secrets, |mount| mount.source.clone())?;
        items("--config-rm", &self.config_rm, &mut container.configs, |mount| mount.source.clone())?;
        items("--allow-from-rm", &self.allow_from_rm, &mut spec.allow_from, String::clone)?;
        items("--depends-on-rm", &self.depends_on_rm, &mut spec.depends_on, |dependency| dependency.name.clone())?;
        items("--spread-rm", &self.spread_rm, &mut spec.placement.get_or_insert_default().spread, String::clone)?;

        let constraints: Vec<_> = self.constraint_rm.iter().map(|it| constraint_key(it)).collect();
        items("--constraint-rm", &constraints, &mut spec.constraints, |it| constraint_key(it))?;

        let with_protocol = |port: &String| if port.contains('/') { port.clone() } else { format!("{port}/tcp") };
        let ports: Vec<_> = self.publish_rm.iter().map(with_protocol).collect();
        items("--publish-rm", &ports, &mut spec.ports, port_key)?;

        let capabilities: Vec<_> = self.cap_rm.iter().map(|it| capability_key(it)).collect();
        let lists = [&mut container.capabilities_add, &mut container.capabilities_drop];
        check("--cap-rm", &capabilities, lists.iter().flat_map(|list| list.iter()).map(|it| capability_key(it)))?;
        for list in lists {
            list.retain(|it| !capabilities.contains(&capability_key(it)));
        }
        Ok(())
    }
}

fn entries<T>(option: &str, unwanted: &[String], map: &mut BTreeMap<String, T>) -> Result<(), Error> {
    check(option, unwanted, map.keys().cloned())?;
    map.retain(|key, _| !unwanted.contains(key));
    Ok(())
}

fn items<T>(option: &str, unwanted: &[String], list: &mut Vec<T>, key: impl Fn(&T) -> String) -> Result<(), Error> {
    check(option, unwanted, list.iter().map(&key))?;
    list.retain(|item| !unwanted.contains(&key(item)));
    Ok(())
}

/// Fails if a key to remove is unknown: a typing mistake must not leave a port open.
fn check(option: &str, unwanted: &[String], known: impl Iterator<Item = String>) -> Result<(), Error> {
    let known: Vec<_> = known.collect();
    let Some(missing) = unwanted.iter().find(|key| !known.contains(key)) else { return Ok(()) };
    let others = if known.is_empty() { String::new() } else { format!(", only {}", known.join(", ")) };
    Err(Error::Usage(format!("{option}: the service has no {missing:?}{others}")))
}
