//! Which services and containers use secrets and volumes.

use std::{collections::BTreeSet, sync::Arc};

use warren_proto::v1;
use warren_spec::{PROJECT_LABEL, Stack};

use super::{
    Container, EARLIER_REVISIONS_USE, INGRESSES, SCHEMA_17, SCHEMA_18, Secret, Service, State, Trigger, Volume,
    needed_volumes, secret_mounts, secret_mounts_mut,
};

/// Lets a service's mounts of a secret or config take its current value again.
fn unpin(service: &mut Service, secret: &Secret) {
    let is_pinned =
        |kind, mount: &v1::SecretMount| kind == secret.kind && mount.source == secret.name && mount.version != 0;
    // Revisions share a container spec until it is changed.
    if secret_mounts(&service.spec.container).any(|(kind, mount)| is_pinned(kind, mount)) {
        let mounts = secret_mounts_mut(Arc::make_mut(&mut service.spec.container));
        mounts.filter(|(kind, mount)| is_pinned(*kind, mount)).for_each(|(_, mount)| mount.version = 0);
    }
}

impl State {
    /// Returns the names of a stack's services whose container spec matches, or that still run a container with such a
    /// spec. Containers of deleted services do not count: their nodes keep their files and volumes until they end.
    pub(super) fn users(&self, stack: &Stack, uses: impl Fn(&v1::ContainerSpec) -> bool) -> Vec<String> {
        let of_spec = self.services.values().filter(|it| it.stack == *stack && uses(&it.spec.container));
        let mut users: BTreeSet<String> = of_spec.map(|service| service.spec.name.clone()).collect();
        if self.schema() >= EARLIER_REVISIONS_USE {
            let runs = |container: &&Arc<Container>| {
                !container.status.state.is_terminal() && self.service(&container.service).is_some()
            };
            let of_containers =
                self.containers().filter(|it| it.stack() == stack && uses(&it.revision.spec)).filter(runs);
            users.extend(of_containers.map(|container| container.service_name.clone()));
        }
        users.into_iter().collect()
    }

    /// Returns the services that mount a secret or config, and ask for this action when its value changes.
    pub fn services_mounting(&self, secret: &Secret, action: v1::OnUpdate) -> impl Iterator<Item = &Arc<Service>> {
        self.services().filter(move |service| {
            let container = &service.spec.container;
            let mounts = if secret.kind == v1::SecretKind::Config { &container.configs } else { &container.secrets };
            service.stack == secret.stack
                && mounts.iter().any(|it| it.source == secret.name && it.on_update() == action)
        })
    }

    /// Returns the services whose containers are replaced when a secret or config changes. Jobs with the restart
    /// condition `Never` are left alone: they would run a second time.
    pub fn services_restarted_by(&self, secret: &Secret) -> impl Iterator<Item = &Arc<Service>> {
        // Earlier versions renew jobs too, and all managers must do the same.
        self.services_mounting(secret, v1::OnUpdate::Restart)
            .filter(|service| !service.spec.runs_once() || self.schema() < INGRESSES)
    }

    /// Gives a new revision to the services that a changed secret or config restarts. It takes the place of an unused
    /// one from the same transaction, so that a rollback does not return to a revision that never ran.
    pub(super) fn renew_containers_with(&mut self, secret: &Secret) {
        let services: Vec<_> = self.services_restarted_by(secret).map(|service| Service::clone(service)).collect();
        for mut service in services {
            unpin(&mut service, secret);
            let key = (service.id.clone(), service.generation);
            let is_new = self.revisions.get(&key).is_some_and(|current| current.made_at == self.revision);
            if is_new && !self.users.contains_key(&key) && self.schema() >= SCHEMA_17 {
                self.revisions.remove(&key);
            } else {
                service.generation += 1;
            }
            self.insert_revision(&service, self.revision);
            let is_next = service.generation != key.1;
            self.services.put(service, self.revision);
            if is_next {
                self.open_deployment(&key.0, key.1, Trigger::Value { is_renewal: secret.is_issued() });
            }
            self.prune_revisions(&key.0);
        }
    }

    /// Records which anonymous volumes a Compose service begins to mount. After `up -V` and a rollback, nothing else
    /// tells which of them a removed service had last.
    pub(super) fn record_attachments(&mut self, before: Option<&Service>, service: &Service) {
        let Some(project) = service.spec.labels.get(PROJECT_LABEL).filter(|_| self.schema() >= SCHEMA_18) else {
            return;
        };
        let had: Vec<_> = before.iter().flat_map(|before| needed_volumes(&before.spec.container)).collect();
        let attached: Vec<_> = self
            .volumes_of(&service.stack, &service.spec.container)
            .filter(|volume| volume.exclusive && volume.labels.get(PROJECT_LABEL) == Some(project))
            .filter(|volume| !had.contains(&volume.name.as_str()))
            .map(|volume| Volume { attached: Some(self.revision), ..Volume::clone(volume) })
            .collect();
        // With their versions, on which a transfer relies.
        attached.into_iter().for_each(|volume| self.volumes.insert(Arc::new(volume)));
    }

    /// Returns the names of the services that use a volume.
    pub fn users_of_volume(&self, volume: &Volume) -> Vec<String> {
        self.users(&volume.stack, |spec| needed_volumes(spec).any(|name| name == volume.name))
    }

    /// Returns the volumes that a container mounts and that exist.
    pub fn mounted_volumes<'a>(&'a self, container: &'a Container) -> impl Iterator<Item = &'a Arc<Volume>> {
        self.volumes_of(container.stack(), &container.revision.spec)
    }

    /// Whether a container that is assigned to a node and has not ended uses the volume.
    #[must_use]
    pub fn is_held(&self, volume: &Volume) -> bool {
        self.holders(volume).next().is_some()
    }

    pub(crate) fn holders<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = &'a Arc<Container>> {
        self.containers.values().filter(|container| {
            container.holds_resources()
                && *container.stack() == volume.stack
                && needed_volumes(&container.revision.spec).any(|name| name == volume.name)
        })
    }
}
