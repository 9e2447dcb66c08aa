//! Describes a plan: which fields change, and what follows. It never opens a secret, and never tells its size.

use std::collections::BTreeSet;

use warren_manifest::named_changes;
use warren_proto::v1::{self, DeploymentStrategy, PlanAction, object::Spec};
use warren_spec::Stack;

use crate::{
    admission::{certificates::public_spec, second_writers, secrets::restarted_and_signalled, written_files},
    backups::listing::uncovered_paths,
    control::autoscaler::unreachable_target,
    messages::convert,
    state::{Desired, Ingress, Mode, Object, Secret, Service, State, TlsCertificate, Volume},
};

/// A stack before and after a plan.
pub(super) struct Outcome<'a> {
    pub(super) stack: &'a Stack,
    pub(super) before: &'a State,
    pub(super) after: &'a State,
    /// Names of the services and jobs whose specs the request has.
    pub(super) declared: &'a BTreeSet<String>,
}

impl Outcome<'_> {
    /// Adds the id, changed fields, effects and warnings to an object of the plan.
    pub(super) fn describe(&self, mut step: v1::PlannedObject) -> v1::PlannedObject {
        let [old, new] = [self.before, self.after].map(|state| state.object_named(self.stack, step.kind(), &step.name));
        step.id = old.or(new).map(Object::id).unwrap_or_default().to_owned();
        match (old, new) {
            (_, Some(Object::Service(job))) if job.spec.mode == Mode::Job => self.job(job, &mut step),
            (Some(Object::Service(job)), None) if job.spec.mode == Mode::Job => {
                step.effects
                    .extend(self.before.latest_run(&job.id).map(|_| "deletes its runs and their logs".to_owned()));
            }
            // A new value of a secret may restart an unchanged service.
            (Some(Object::Service(old)), Some(Object::Service(new))) => self.service(old, new, &mut step),
            _ if step.action() == PlanAction::Unchanged => {}
            (None, Some(Object::Service(new))) => {
                step.effects.extend(containers("starts", convert::desired(new, self.after)))
            }
            (Some(Object::Service(old)), None) => {
                step.effects.extend(containers("stops", convert::desired(old, self.before)))
            }
            (_, Some(Object::Secret(new))) => self.value(new, "data", &mut step),
            (_, Some(Object::Certificate(new))) => self.certificate(new, &mut step),
            (_, Some(Object::Ingress(new))) => self.ingress(new, &mut step),
            (Some(Object::Volume(old)), None) => {
                step.effects.push(self.data_of(old));
                step.warnings.extend(self.deleted_copies(old));
            }
            _ => {}
        }
        if let Some(Object::Service(service)) = new {
            let is_declared = |other: &Service| self.declared.contains(&other.spec.name);
            step.warnings.extend(second_writers::warnings(self.before, self.after, service, is_declared));
            step.warnings.extend(written_files::warnings(self.after, service));
            step.warnings.extend(unreachable_target(self.after, service));
            step.warnings.extend(uncovered_paths(self.after, service).iter().map(|path| {
                format!("backups do not include host path {path} of {}: to add host paths, run `warren backup enable --host-paths`", service.spec.name)
            }));
        }
        step
    }

    fn service(&self, old: &Service, new: &Service, step: &mut v1::PlannedObject) {
        if old.version == new.version {
            return;
        }
        step.changes = old.spec.changes(&new.spec);
        let (had, has) = (convert::desired(old, self.before), convert::desired(new, self.after));
        let is_same_mode = (old.spec.mode == Mode::Global) == (new.spec.mode == Mode::Global);
        let staying = if is_same_mode { had.min(has) } else { 0 };
        step.replaced_containers = self.replaced(old, new).min(staying);
        if let Some(replaces) = containers("replaces", step.replaced_containers) {
            step.effects.push(format!("{replaces}, {}", self.strategy(new, has)));
        }
        step.effects.extend(containers("starts", has - staying));
        step.effects.extend(containers("stops", had - staying));
    }

    /// Says how the containers of a service with this many slots are replaced.
    fn strategy(&self, service: &Service, slots: u32) -> String {
        let (policy, stops_first) = (service.spec.update_policy(), self.after.stops_first(self.stack, &service.spec));
        let bounds = policy.bounds(slots, stops_first.is_none());
        let deployment = self.after.deployment_to(&service.id, service.generation);
        let pace =
            if bounds.parallelism > 1 { format!("up to {} at a time, ", bounds.parallelism) } else { String::new() };
        let promotion = if policy.promotion == v1::Promotion::Manual { ", promoted by hand" } else { "" };
        match (stops_first, deployment.map_or(DeploymentStrategy::Rolling, |it| it.strategy)) {
            (Some(why), _) => format!("{pace}old one first: {why}"),
            _ if bounds.surge > 0 && deployment.is_some_and(|it| it.restores.is_some()) => {
                "all at once, new ones first".to_owned()
            }
            (_, DeploymentStrategy::Canary) => {
                format!(
                    "after canaries with {} % of the traffic{promotion}",
                    convert::text(policy.canary_steps).join(" %, then ")
                )
            }
            (_, DeploymentStrategy::BlueGreen) => format!("blue-green with a surge of {slots}{promotion}"),
            _ if bounds.surge == 0 => format!("{pace}old one first: its maxSurge is 0"),
            _ => format!("{pace}new one first, with a surge of {}", bounds.surge),
        }
    }

    fn job(&self, job: &Service, step: &mut v1::PlannedObject) {
        step.changes = self.before.service(&job.id).map(|old| old.spec.changes(&job.spec)).unwrap_or_default();
        let latest = self.before.latest_run(&job.id).map(|run| run.number);
        let has_new_run = self.after.latest_run(&job.id).map(|run| run.number) > latest;
        if has_new_run && self.after.job_state(job) == v1::JobRunState::Pending {
            step.effects.push("runs once".to_owned());
        }
    }

    /// Counts the remaining slots that have no container of the service's new revision on an eligible node.
    fn replaced(&self, old: &Service, new: &Service) -> u32 {
        if old.generation == new.generation {
            return 0;
        }
        let (mut all, mut kept) = (BTreeSet::new(), BTreeSet::new());
        let own = self.after.containers_of(&new.id);
        for container in own.filter(|it| it.desired == Desired::Running && self.after.mode_of(new).has_slot(it.slot)) {
            let slot = (container.slot, &container.pinned);
            // A container of a global service has no replacement on another node.
            let node = container.node.as_ref().filter(|_| container.is_live() && container.pinned.is_none());
            let node = node.and_then(|id| self.after.node(id));
            let is_eligible = node.is_none_or(|node| new.spec.constraints.iter().all(|it| it.allows(node)));
            all.insert(slot);
            if container.revision.number == new.generation && is_eligible {
                kept.insert(slot);
            }
        }
        u32::try_from(all.len() - kept.len()).unwrap_or(u32::MAX)
    }

    /// Describes the new value of an existing secret, if it has one.
    fn value(&self, new: &Secret, field: &str, step: &mut v1::PlannedObject) {
        if step.action() != PlanAction::Update
            || self.before.secret(&new.id).is_some_and(|old| old.sequence == new.sequence)
        {
            return;
        }
        // A secret has no `spec` in the API, but has one in manifests.
        let display_name = format!("spec.{}", field.trim_start_matches("spec."));
        step.changes.push(v1::FieldChange {
            field: field.to_owned(),
            display_name,
            confidential: true,
            ..Default::default()
        });
        for (verb, names) in ["restarts", "signals"].into_iter().zip(restarted_and_signalled(self.after, new)) {
            let running = names.iter().filter(|name| self.before.service_named(self.stack, name).is_some());
            step.effects.extend(running.map(|name| format!("{verb} service {name}")));
        }
    }

    fn certificate(&self, new: &TlsCertificate, step: &mut v1::PlannedObject) {
        let old = self.before.certificate(&new.id);
        step.changes = old.map(|old| certificate_changes(old, new)).unwrap_or_default();
        if let Some(secret) = self.after.secret(&new.secret()) {
            self.value(secret, "spec.certificate", step);
        }
        step.effects.extend(request(&old.map(|old| old.hosts.clone()).unwrap_or_default(), &new.hosts));
    }

    fn ingress(&self, new: &Ingress, step: &mut v1::PlannedObject) {
        let old = self.before.ingress(&new.id);
        step.changes = old.map(|old| ingress_changes(&old.spec, &new.spec)).unwrap_or_default();
        let requested = |it: &Ingress| match &it.spec.tls {
            Some(tls) if tls.auto_issue => it.hosts(),
            _ => BTreeSet::new(),
        };
        step.effects.extend(request(&old.map(|old| requested(old)).unwrap_or_default(), &requested(new)));
    }

    /// Warns of a deleted volume's copies on other nodes, which may hold writes that no backup has.
    fn deleted_copies(&self, volume: &Volume) -> Vec<String> {
        let copies = self.before.unclaimed_volumes().filter(|found| *found.id == volume.id);
        copies
            .map(|copy| {
                let hostname = &copy.node.description.hostname;
                format!("removing volume {} also deletes its earlier data on node {hostname}", volume.name)
            })
            .collect()
    }

    /// Says what becomes of a deleted volume's data.
    fn data_of(&self, volume: &Volume) -> String {
        let device =
            volume.options.get("device").filter(|_| volume.options.get("type").is_some_and(|it| it != "tmpfs"));
        match (device, volume.node.as_ref().and_then(|id| self.before.node(id))) {
            (Some(device), _) => format!("leaves the files in {device}"),
            (None, Some(node)) => format!("deletes its data on node {}", node.description.hostname),
            (None, None) => "deletes its data".to_owned(),
        }
    }
}

pub(crate) fn certificate_changes(old: &TlsCertificate, new: &TlsCertificate) -> Vec<v1::FieldChange> {
    named_changes(&Spec::Certificate(public_spec(old)), &Spec::Certificate(public_spec(new)))
}

pub(crate) fn ingress_changes(old: &v1::IngressSpec, new: &v1::IngressSpec) -> Vec<v1::FieldChange> {
    named_changes(&Spec::Ingress(old.clone()), &Spec::Ingress(new.clone()))
}

/// Returns a phrase like `starts 2 containers`, unless there are none.
pub(super) fn containers(verb: &str, count: u32) -> Option<String> {
    (count > 0).then(|| format!("{verb} {count} container{}", if count == 1 { "" } else { "s" }))
}

/// Says for which further hosts a certificate is requested, if any.
fn request(before: &BTreeSet<String>, after: &BTreeSet<String>) -> Option<String> {
    let hosts: Vec<_> = after.difference(before).map(String::as_str).collect();
    (!hosts.is_empty()).then(|| format!("requests a certificate for {}", hosts.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{
        Change, InventoryChange, SCHEMA,
        fixtures::{apply, founded, node, volume},
    };

    #[test]
    fn deleting_a_volume_warns_of_the_copy_on_a_returned_node() {
        let mut before = founded();
        let data = Volume { node: Some("a".into()), ..volume("data", &[]) };
        apply(&mut before, [Change::RaiseSchema(SCHEMA), Change::CreateVolume(Box::new(data))]);
        apply(&mut before, ["a", "b"].map(|id| Change::PutNode(Box::new(node(id, 1, 1)))));
        let report = InventoryChange::Report("b".into(), [("data".into(), "data".to_owned())].into());
        apply(&mut before, [Change::Inventory(report)]);

        let mut step = v1::PlannedObject { name: "data".to_owned(), ..Default::default() };
        step.set_kind(v1::ObjectKind::Volume);
        step.set_action(PlanAction::Delete);
        let outcome =
            Outcome { stack: &Stack::DEFAULT, before: &before, after: &founded(), declared: &BTreeSet::new() };
        assert_eq!(outcome.describe(step).warnings, ["removing volume data also deletes its earlier data on node b"]);
    }
}
