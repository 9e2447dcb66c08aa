//! What a project's stack contains. An object is the project's if it has the project's label; no other is ever changed.

use std::collections::{BTreeMap, HashMap, hash_map::Entry};

use tonic::{Code, Status};
use warren_compose::{PROJECT_LABEL, SERVICE_LABEL};
use warren_compose_file::Project;
use warren_proto::v1::{self, ObjectKind, ObjectName, PlanAction, SecretKind, object::Spec};
use warren_spec::Stack;

use crate::{client::ClientArguments, error::Error, objects::secret};

/// Why a service stays that has left the project's files.
pub(super) const ORPHAN: &str = "it is no longer in the project; use --remove-orphans to remove it";
/// Why a service stays that the command does not cover.
pub(super) const UNSELECTED: &str = "it is not selected, or its profile is not active";
/// Label of the job and the volumes of a `compose run`, with the name of their service in the project.
pub(super) const RUN_LABEL: &str = "warren.io/compose-run";

/// The objects of a project's stack.
pub(super) struct Deployed {
    pub(super) project: String,
    pub(super) stack: Stack,
    /// The project as its files have it, if the command has read them only to find the stack.
    pub(super) files: Option<Project>,
    pub(super) origin: Option<v1::StackOrigin>,
    pub(super) objects: Vec<DeployedObject>,
    /// The position of each object.
    by_name: HashMap<ObjectName, usize>,
}

pub(super) struct DeployedObject {
    pub(super) name: ObjectName,
    pub(super) spec: Spec,
    pub(super) labels: BTreeMap<String, String>,
}

// === impl Deployed ===

impl Deployed {
    /// Fetches the stack that the user has selected, or else the one named after the project. It need not exist.
    pub(super) async fn fetch(client: &ClientArguments, project: &str) -> Result<Self, Error> {
        let stack = client.given_stack().cloned().unwrap_or_else(|| warren_compose::stack_name(project));
        let client = client.in_stack(stack.clone());
        let exported =
            match client.stacks().await?.export_stack(v1::ExportStackRequest { stack: stack.to_proto() }).await {
                Err(status) if status.code() == Code::NotFound => v1::ExportStackResponse::default(),
                response => response?.into_inner(),
            };
        let mut objects: Vec<_> =
            exported.objects.into_iter().filter_map(|it| it.spec).map(DeployedObject::new).collect();
        let by_name: HashMap<_, _> = objects.iter().enumerate().map(|(at, object)| (object.name.clone(), at)).collect();
        // An export has only the names of secrets.
        for secret in secret::list(&client, SecretKind::Secret).await? {
            let name = ObjectName::new(ObjectKind::Secret, secret.name);
            if let Some(&at) = by_name.get(&name) {
                objects[at].labels = secret.labels;
            }
        }
        Ok(Self { project: project.to_owned(), stack, files: None, origin: exported.origin, objects, by_name })
    }

    pub(super) fn owns(&self, object: &DeployedObject) -> bool {
        object.labels.get(PROJECT_LABEL) == Some(&self.project)
    }

    /// Returns the project's objects.
    pub(super) fn own(&self) -> impl Iterator<Item = &DeployedObject> {
        self.objects.iter().filter(|object| self.owns(object))
    }

    /// Returns the object that has a name. Services and jobs share their names.
    pub(super) fn get(&self, name: &ObjectName) -> Option<&DeployedObject> {
        let of_kind = |kind| self.by_name.get(&ObjectName::new(kind, &name.name)).map(|&at| &self.objects[at]);
        if runs(name) {
            of_kind(ObjectKind::Service).or_else(|| of_kind(ObjectKind::Job))
        } else {
            of_kind(name.kind())
        }
    }

    /// Returns a service or job by its name in the Compose file.
    pub(super) fn service(&self, service: &str) -> Result<&DeployedObject, Error> {
        let found = self.own().find(|it| runs(&it.name) && it.service() == Some(service));
        found.ok_or_else(|| {
            Status::not_found(format!("project {} has no deployed service {service:?}", self.project)).into()
        })
    }

    /// Returns the names that services of the Compose file have in the stack.
    pub(super) fn names(&self, services: &[String]) -> Result<Vec<String>, Error> {
        services.iter().map(|service| Ok(self.service(service)?.name.name.clone())).collect()
    }

    /// Returns these services and jobs or, without names, those of the active profiles. One that is in the files
    /// need not be deployed.
    pub(super) fn select(&self, services: &[String]) -> Result<Vec<&v1::ServiceSpec>, Error> {
        let is_active = |service: &str| self.files.iter().all(|project| !project.disabled.contains_key(service));
        let find = |service: &String| match self.service(service) {
            Err(_) if self.files.iter().any(|project| declares(project, service)) => None,
            found => Some(found),
        };
        let objects: Vec<_> = match services {
            [] => self.own().filter(|object| object.service().is_some_and(is_active)).collect(),
            named => named.iter().filter_map(find).collect::<Result<_, _>>()?,
        };
        Ok(objects.into_iter().filter_map(DeployedObject::workload).collect())
    }

    /// Returns a service or job by its name in the stack.
    pub(super) fn workload(&self, name: &str) -> Option<&v1::ServiceSpec> {
        self.get(&ObjectName::new(ObjectKind::Service, name))?.workload()
    }

    /// Fails if the stack is another project's. Unless the user has selected it, also fails if it is in other use.
    pub(super) fn check_available(&self, is_selected: bool) -> Result<(), Error> {
        let Self { project, stack, objects, .. } = self;
        let other = objects.iter().filter_map(|it| it.labels.get(PROJECT_LABEL)).find(|other| *other != project);
        let why = match (other, objects.iter().find(|it| runs(&it.name))) {
            (Some(other), _) => format!("belongs to the project {other}: use `-p {other}` if this is that project"),
            _ if is_selected || self.own().next().is_some() => return Ok(()),
            (_, Some(DeployedObject { name, .. })) => {
                format!("has {name}, which is not from a Compose file: use `--stack {stack}` to share the stack")
            }
            _ if stack.is_default() => "is for objects without a stack: use `--stack default` to share it".to_owned(),
            _ => return Ok(()),
        };
        Err(Status::already_exists(format!("stack {stack} {why}, or choose another stack")).into())
    }

    /// Returns the objects that stay, with the reasons: those that are not the project's, those for which `reason` has
    /// one, and all that these use. An object that `is_replaced` keeps nothing.
    pub(super) fn staying(
        &self,
        is_replaced: impl Fn(&ObjectName) -> bool,
        reason: impl Fn(&DeployedObject) -> Option<&'static str>,
    ) -> HashMap<ObjectName, String> {
        let (mut staying, mut users) = (HashMap::new(), Vec::new());
        for object in self.objects.iter().filter(|it| !is_replaced(&it.name)) {
            if let Some(why) = if self.owns(object) { reason(object) } else { Some("the project did not create it") } {
                staying.insert(object.name.clone(), why.to_owned());
                users.push(object);
            }
        }
        while let Some(user) = users.pop() {
            for used in references(&user.spec).iter().filter_map(|name| self.get(name)) {
                if !is_replaced(&used.name)
                    && let Entry::Vacant(entry) = staying.entry(used.name.clone())
                {
                    entry.insert(format!("{} uses it", user.name));
                    users.push(used);
                }
            }
        }
        staying
    }

    /// Returns the lines of a plan for those of the project's objects that stay.
    pub(super) fn kept(&self, staying: &HashMap<ObjectName, String>) -> Vec<v1::PlannedObject> {
        let kept = |object: &DeployedObject| {
            let (effects, ObjectName { kind, name }) = (vec![staying.get(&object.name)?.clone()], object.name.clone());
            Some(v1::PlannedObject { kind, name, effects, action: PlanAction::Keep.into(), ..Default::default() })
        };
        self.own().filter_map(kept).collect()
    }
}

// === impl DeployedObject ===

impl DeployedObject {
    pub(super) fn new(mut spec: Spec) -> Self {
        Self { name: spec.name(), labels: labels_mut(&mut spec).cloned().unwrap_or_default(), spec }
    }

    /// Returns the name in the Compose file of the service that this service, job or ingress was made from.
    pub(super) fn service(&self) -> Option<&str> {
        self.labels.get(SERVICE_LABEL).map(String::as_str)
    }

    pub(super) fn image(&self) -> Option<&str> {
        Some(&self.workload()?.container.as_ref()?.image)
    }

    /// Returns its spec if it is a service or a job.
    pub(super) fn workload(&self) -> Option<&v1::ServiceSpec> {
        if let Spec::Service(service) = &self.spec { Some(service) } else { None }
    }
}

/// Returns whether a project has a service, active or not.
pub(super) fn declares(project: &Project, service: &str) -> bool {
    project.declared(service).is_some()
}

/// Returns whether an object is a service or a job.
pub(super) fn runs(name: &ObjectName) -> bool {
    matches!(name.kind(), ObjectKind::Service | ObjectKind::Job)
}

/// Returns the labels of the kinds of objects that projects create.
pub(super) fn labels_mut(spec: &mut Spec) -> Option<&mut BTreeMap<String, String>> {
    match spec {
        Spec::Service(it) => Some(&mut it.labels),
        Spec::Secret(it) => Some(&mut it.labels),
        Spec::Volume(it) => Some(&mut it.labels),
        Spec::Ingress(it) => Some(&mut it.labels),
        Spec::Certificate(_) | Spec::External(_) => None,
    }
}

/// Returns what an object uses in the ways that a Compose file can express. The manager guards all other references.
pub(super) fn references(spec: &Spec) -> Vec<ObjectName> {
    let mut all = Vec::new();
    match spec {
        Spec::Service(v1::ServiceSpec { container: Some(container), depends_on, .. }) => {
            let volumes = container.mounts.iter().filter(|mount| mount.r#type() == v1::MountType::Volume);
            all.extend(volumes.map(|it| (ObjectKind::Volume, &it.source)));
            all.extend(container.secrets.iter().map(|it| (ObjectKind::Secret, &it.source)));
            all.extend(container.configs.iter().map(|it| (ObjectKind::Config, &it.source)));
            all.extend(depends_on.iter().map(|it| (ObjectKind::Service, &it.name)));
            all.push((ObjectKind::Secret, &container.registry_secret));
        }
        Spec::Ingress(ingress) => {
            let backends = ingress.rules.iter().flat_map(|rule| &rule.paths).flat_map(|path| &path.backend);
            all.extend(backends.map(|it| (ObjectKind::Service, &it.service_name)));
            all.extend(ingress.tls.iter().map(|tls| (ObjectKind::Secret, &tls.secret_name)));
            all.push((ObjectKind::Secret, &ingress.basic_auth_secret));
        }
        _ => {}
    }
    all.into_iter().filter(|(_, name)| !name.is_empty()).map(|(kind, name)| ObjectName::new(kind, name)).collect()
}
