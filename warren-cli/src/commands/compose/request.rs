//! Fits a translated project into its stack as one `Apply`, and explains the manager's answer. It does no I/O.
//!
//! The request prunes, so that what has left the project goes in the same transaction. All that must stay as it is is
//! named as external.

use std::collections::{HashMap, HashSet};

use tonic::{Code, Status};
use warren_compose::{Note, PROJECT_LABEL, Translation};
use warren_compose_file::Project;
use warren_manifest::changes_in_manifest;
use warren_proto::{
    details::Details,
    v1::{self, ObjectKind, ObjectName, object::Spec},
};

use super::{
    deployed::{Deployed, DeployedObject, ORPHAN, UNSELECTED, labels_mut, references},
    policy,
};
use crate::{content::manifests::sources::refusal, error::Error};

/// Which deployed services a command may change.
#[derive(Clone, Copy, Default)]
pub(super) struct Scope<'a> {
    pub(super) remove_orphans: bool,
    /// Unless it is empty, only these are updated, although the translation has their dependencies too.
    pub(super) only: &'a [String],
    /// Whether objects are only created, and none is updated.
    pub(super) only_creates: bool,
}

/// The objects of an `Apply`.
pub(super) struct ProjectRequest {
    /// Its objects keep their positions, by which the manager names them in errors.
    pub(super) translation: Translation,
    staying: HashMap<ObjectName, String>,
    kept: Vec<v1::PlannedObject>,
    notes: HashMap<ObjectName, Vec<String>>,
}

// === impl Scope ===

impl Scope<'_> {
    pub(super) fn excludes(self, service: &str) -> bool {
        self.only_creates || (!self.only.is_empty() && !self.only.iter().any(|named| named == service))
    }
}

// === impl ProjectRequest ===

impl ProjectRequest {
    /// Fails if the translation has refusals, or would overwrite objects that are not the project's.
    pub(super) fn new(
        mut translation: Translation,
        project: &Project,
        deployed: &Deployed,
        scope: Scope<'_>,
    ) -> Result<Self, Error> {
        let mut errors: Vec<_> = translation.refusals.iter().map(ToString::to_string).collect();
        let is_excluded = |known: &DeployedObject| known.service().is_some_and(|service| scope.excludes(service));
        let included = specs(&translation).filter(|spec| !deployed.get(&spec.name()).is_some_and(is_excluded));
        let used: HashSet<_> = included.flat_map(references).collect();
        let (mut replaced, mut taken) = (HashSet::new(), Vec::new());
        for (at, spec) in translation.objects.iter_mut().filter_map(|it| it.spec.as_mut()).enumerate() {
            if let Some(labels) = labels_mut(spec) {
                labels.insert(PROJECT_LABEL.to_owned(), deployed.project.clone());
            }
            let Some(known) = deployed.get(&spec.name()) else { continue };
            let name = known.name.clone();
            let is_unused = !scope.only.is_empty() && known.service().is_none() && !used.contains(&name);
            if scope.only_creates || is_excluded(known) || is_unused {
                *spec = Spec::External(name);
                continue;
            }
            replaced.insert(name.clone());
            if deployed.owns(known) || matches!(spec, Spec::External(_)) {
                continue;
            }
            // As with Docker, a volume can be filled before the first `up`.
            if name.kind() == ObjectKind::Volume {
                let text = "the project did not create it: it is used as it is, and `down -v` leaves it".to_owned();
                translation.notes.push(Note { object: name.clone(), text });
                *spec = Spec::External(name);
            } else {
                taken.push((at, name));
            }
        }
        errors.extend(taken.into_iter().map(|(at, name)| {
            let why = format!(
                "stack {} already has {name}, which the project did not create: remove it, or rename one",
                deployed.stack
            );
            located(&translation, &format!("objects[{at}]"), &why)
        }));
        if !errors.is_empty() {
            return Err(refusal(errors, 0));
        }

        let reason = |object: &DeployedObject| match object.service()? {
            service if project.disabled.contains_key(service) => Some(UNSELECTED),
            service if project.root.at(&["services", service]).is_some() => {
                scope.excludes(service).then_some(UNSELECTED)
            }
            _ => (!scope.remove_orphans).then_some(ORPHAN),
        };
        let staying = deployed.staying(|name| replaced.contains(name), reason);
        let named: HashSet<_> = specs(&translation).map(Spec::name).collect();
        let others = deployed.objects.iter().filter(|it| staying.contains_key(&it.name) && !named.contains(&it.name));
        translation.objects.extend(others.map(|it| v1::Object { spec: Some(Spec::External(it.name.clone())) }));
        translation.stack = deployed.stack.clone();
        let mut notes = HashMap::<_, Vec<_>>::new();
        for Note { object, text } in translation.notes.drain(..) {
            notes.entry(object).or_default().push(text);
        }
        Ok(Self { translation, kept: deployed.kept(&staying), staying, notes })
    }

    /// Returns the services and jobs that it creates or updates.
    pub(super) fn services(&self) -> impl Iterator<Item = &v1::ServiceSpec> {
        specs(&self.translation).filter_map(|spec| if let Spec::Service(service) = spec { Some(service) } else { None })
    }

    pub(super) fn to_proto(&self) -> v1::ApplyRequest {
        let Translation { stack, objects, resolve_images, .. } = &self.translation;
        let applied: HashSet<_> = self.services().map(|service| &service.name).collect();
        let is_applied = |name: &&String| applied.contains(name);
        v1::ApplyRequest {
            stack: stack.to_proto(),
            objects: objects.clone(),
            resolve_images: resolve_images.iter().filter(is_applied).cloned().collect(),
            prune: true,
            start_ended: true,
            ..Default::default()
        }
    }

    /// Returns the objects that stay although their service has left the project.
    pub(super) fn orphans(&self) -> impl Iterator<Item = ObjectName> {
        self.kept.iter().filter(|it| it.effects == [ORPHAN]).map(|it| ObjectName::new(it.kind(), &it.name))
    }

    /// Converts the manager's error: violations are shown at their keys in the Compose file.
    pub(super) fn refused(&self, status: Status) -> Error {
        let Details { violations, omitted, .. } = Details::of(&status);
        if status.code() != Code::InvalidArgument || violations.is_empty() {
            return status.into();
        }
        let error =
            refusal(violations.iter().map(|it| located(&self.translation, &it.field, &it.why)).collect(), omitted);
        if violations.iter().any(|violation| violation.cause == v1::Cause::NotAllowed) {
            return Error::Usage(format!("{error}\n{}", policy::advice(specs(&self.translation))));
        }
        error
    }

    /// Returns the translation's notes on an object of a plan.
    pub(super) fn notes(&self, planned: &v1::PlannedObject) -> Vec<String> {
        let name = ObjectName::new(planned.kind(), &planned.name);
        self.notes.get(&name).cloned().unwrap_or_default()
    }

    /// Adds the notes to the manager's plan, and why objects stay. Those that do not concern the project are left out.
    pub(super) fn explain(&self, mut plan: v1::Plan) -> v1::Plan {
        let specs: HashMap<_, _> = specs(&self.translation).map(|spec| (spec.name(), spec)).collect();
        plan.objects.retain(|it| !self.staying.contains_key(&ObjectName::new(it.kind(), &it.name)));
        for planned in &mut plan.objects {
            if let Some(spec) = specs.get(&ObjectName::new(planned.kind(), &planned.name)) {
                planned.changes = changes_in_manifest(&planned.changes, spec);
            }
            planned.effects.extend(self.notes(planned));
        }
        plan.objects.extend_from_slice(&self.kept);
        plan
    }
}

pub(super) fn specs(translation: &Translation) -> impl Iterator<Item = &Spec> {
    translation.objects.iter().filter_map(|object| object.spec.as_ref())
}

/// Prefixes a message with the file, line and key that a field of the request comes from.
fn located(translation: &Translation, field: &str, why: &str) -> String {
    translation.locate(field).map_or_else(|| format!("{field}: {why}"), |origin| format!("{origin}: {why}"))
}
