//! Confines the changes of a deployer to its stacks, and keeps it from gaining access to a node.
//!
//! The store checks each transaction of a deployer here before it is proposed, whichever method has made it. All changes
//! are judged against the state before the transaction, so that none can prepare the way for the next. The checks do no
//! I/O, and are not part of the state machine. Reads are confined by `lookup`.

mod claims;
mod denial;
pub(crate) mod images;
mod node_access;
mod protected;
mod temporary;

use std::{cell::LazyCell, collections::BTreeMap};

use warren_proto::v1::{BackupMount, SecretKind};
use warren_spec::Stack;

pub(crate) use self::{
    denial::{Denial, check_stack},
    protected::Protected,
    temporary::check_permanent,
};
use crate::{
    caller::Caller,
    ids::{SecretId, ServiceId},
    state::{
        ACME_ACCOUNT, BackupChange, Change, Grant, Ingress, Mode, MountChange, OperatorRole, Record, Secret, Service,
        ServiceSpec, SessionChange, StackChange, State, TlsCertificate, TransferStep, Volume, needed_secrets, stack_of,
    },
};

/// Returns the grant of the current task's caller; `None` for admins, members and the manager's own tasks.
pub(crate) fn current() -> Option<Grant> {
    Caller::current().map(|caller| caller.grant).filter(|grant| !grant.is_admin())
}

/// Checks that the current task's caller may make these changes.
pub(crate) fn check(state: &State, changes: &[Change]) -> Result<(), Denial> {
    let ui_stack = LazyCell::new(|| state.ui_ingress().map(|ingress| &ingress.stack));
    let changes_ui = |change: &Change| match change {
        Change::PutIngress { ingress, .. } => ingress.spec.ui_host().is_some(),
        Change::Stack(stack, _) => Some(stack) == *ui_stack,
        _ => false,
    };
    if Caller::is_current_a_page() && changes.iter().any(changes_ui) {
        return Err(Denial::new("the web UI cannot change its own stack: use the command line"));
    }
    let Some(grant) = current() else { return temporary::check(state, changes) };
    let review = |grant: &Grant| {
        let mut review = Review { grant, state, protected: BTreeMap::new() };
        changes.iter().try_for_each(|change| review.change(change))
    };

    // Who could replace the UI's ingress, or mount its certificate, could take the sessions of admins.
    let mut without_ui = grant.clone();
    if let Some(stack) = *ui_stack {
        without_ui.stacks.remove(stack);
    }
    review(&without_ui).or_else(|_| {
        // Any other reason is told first, in terms of the caller's whole grant.
        review(&grant)?;
        Err(Denial::needs_admin("change the stack of the web UI".to_owned()))
    })
}

/// Returns what is protected from the current task's caller in a stack: nothing, for an admin.
pub(crate) fn protected<'a>(state: &'a State, stack: &Stack) -> Protected<'a> {
    current().map(|_| Protected::of(state, stack)).unwrap_or_default()
}

/// Checks that the current task's caller may read or replace a mount, in a stack that it has access to.
pub(crate) fn check_mount(state: &State, mount: &BackupMount) -> Result<(), Denial> {
    if mount.host_path && current().is_some() {
        return Err(Denial::needs_admin("restore a host path".to_owned()));
    }
    let stack = mount.stack.parse().unwrap_or_default();
    let mut services = mount.replicas.iter().filter_map(|replica| state.service_named(&stack, &replica.service));
    services.try_for_each(|service| protected(state, &stack).check_service(&service.id, "restore its project files"))
}

/// Returns the denial of a field that gives access to a node; `None` if the current task's caller may set such fields.
pub(crate) fn deny_node_access(field: &str) -> Option<Denial> {
    current().map(|_| Denial::node_access(field))
}

/// Checks that the current task's caller may use a host in a stack.
pub(crate) fn check_host(state: &State, stack: &Stack, host: &str) -> Result<(), Denial> {
    current().map_or(Ok(()), |_| claims::check_host(state, stack, host))
}

/// Checks that a secret is its stack's own, and not the one that the cluster keeps in `default`.
pub(crate) fn check_own_secret(stack: &Stack, kind: SecretKind, name: &str) -> Result<(), Denial> {
    if stack.is_default() && (kind, name) == (SecretKind::Secret, ACME_ACCOUNT) {
        return Err(Denial::needs_admin(format!("use or change secret {name:?}, the cluster's ACME account")));
    }
    Ok(())
}

/// The check of one transaction. Ids that the state lacks pass: either the transaction creates the object, which is
/// checked then, or the change has no effect.
struct Review<'a> {
    grant: &'a Grant,
    state: &'a State,
    /// Of the stacks that the changes so far have touched.
    protected: BTreeMap<Stack, Protected<'a>>,
}

impl<'a> Review<'a> {
    fn change(&mut self, change: &Change) -> Result<(), Denial> {
        let state = self.state;
        match change {
            // The token in the request authorizes these, whichever certificate comes with it.
            Change::AdmitManager(_) | Change::AdmitNode { .. } | Change::AdmitOperator { .. } => Ok(()),
            // A proof opens a session, a link has the grant of its owner, and the method decides whose session ends.
            Change::Session(SessionChange::Open { .. } | SessionChange::End(_)) => Ok(()),
            // Every member confirms for itself.
            Change::ConfirmTrust { .. } => Ok(()),
            _ if self.grant.role < OperatorRole::Deployer => Err(Denial::new("a viewer may not make changes")),

            Change::PutService { service, .. } | Change::RestoreService { service } => {
                self.service(service, &service.spec)
            }
            Change::RollBack(rollback) => {
                match state.service(&rollback.service).zip(state.kept_revision(&rollback.service, rollback.to)) {
                    Some((service, to)) => self.service(service, &state.rolled_back_spec(service, to)),
                    None => Ok(()),
                }
            }
            Change::DeleteService { id, .. } => self.delete_service(id),
            Change::RebalanceService { id, .. } | Change::Job(id, _) => self.owns::<Service>(id),
            Change::Scale(step) => self.owns::<Service>(&step.service),
            Change::MoveDeployment { to, .. } => self.owns::<Service>(&to.service),
            Change::Drain { id } | Change::Remove { id } => {
                state.container(id).map_or(Ok(()), |it| check_stack(self.grant, it.stack()))
            }

            Change::PutSecret { secret, .. } => self.value(&secret.stack, secret.kind, &secret.name),
            Change::DeleteSecret { id } | Change::Stack(_, StackChange::Retire(id)) => self.delete_value(id),
            Change::Stack(stack, StackChange::RestoreValue { kind, name, .. }) => self.value(stack, *kind, name),
            Change::Stack(
                stack,
                StackChange::Record(_)
                | StackChange::Forget
                | StackChange::SetOrigin(_)
                | StackChange::SetSource(_)
                | StackChange::SetFetchError(_),
            ) => check_stack(self.grant, stack),
            Change::MarkApplied(ids) => ids.iter().try_for_each(|id| self.owns_object(id)),

            Change::Backup(BackupChange::Mounts(MountChange::Abandon(key))) => check_stack(self.grant, &stack_of(key)),
            Change::DiscardCopies(stack, _) => check_stack(self.grant, stack),
            Change::CreateVolume(volume) => self.create_volume(volume),
            Change::DeleteVolume { id, force } => {
                Volume::table(state).get(id).map_or(Ok(()), |volume| self.delete_volume(volume, *force))
            }
            Change::TransferVolume { id, step: TransferStep::Lock(_), .. } => {
                Volume::table(state).get(id).map_or(Ok(()), |volume| self.enter(&volume.stack)?.check_volume(volume))
            }
            Change::TransferVolume { id, .. } => self.owns::<Volume>(id),

            Change::PutIngress { ingress, .. } => self.ingress(ingress),
            Change::SetIngressCertification { id, .. } | Change::DeleteIngress { id } => self.owns::<Ingress>(id),
            Change::PutCertificate { certificate, .. } => {
                self.value(&certificate.stack, SecretKind::Secret, &certificate.name)?;
                claims::check_certificate(state, certificate).map_err(|denial| denial.at(certificate.label()))
            }
            Change::SetCertification { id, .. } => self.owns::<TlsCertificate>(id),
            Change::DeleteCertificate { id } => self.delete_value(&id.as_str().into()),
            Change::Image(change) => images::check_change(self.grant, state, change),

            Change::CreateCluster(_)
            | Change::RaiseSchema(_)
            | Change::SetOverlay(_)
            | Change::SetLock(_)
            | Change::BeginRotation(_)
            | Change::AdvanceRotation { .. }
            | Change::UpdateOperator { .. }
            | Change::SetManager { .. }
            | Change::RenameManager { .. }
            | Change::RemoveManager { .. }
            | Change::EnrollNode { .. }
            | Change::PutToken(_)
            | Change::RevokeTokens { .. }
            | Change::CreateOperator(_)
            | Change::DeleteOperator { .. }
            | Change::PutNode(_)
            | Change::SetNode { .. }
            | Change::SetNodeDown { .. }
            | Change::SetStackSupport { .. }
            | Change::SetAgentSchema { .. }
            | Change::DeleteNode { .. }
            | Change::Inventory(_)
            | Change::Backup(_)
            | Change::Notifier(_)
            | Change::Session(_)
            | Change::Incident(_)
            | Change::CreateContainer(_)
            | Change::Create(_)
            | Change::CreateEarlier { .. }
            | Change::During(..)
            | Change::Assign { .. }
            | Change::Refuse { .. }
            | Change::RemoveUnready { .. }
            | Change::Observe { .. }
            | Change::DeleteContainer { .. } => Err(Denial::needs_admin("change the cluster")),
        }
    }

    /// Checks that a stack is the caller's, and returns what is protected in it.
    fn enter(&mut self, stack: &Stack) -> Result<&Protected<'a>, Denial> {
        check_stack(self.grant, stack)?;
        Ok(self.protected.entry(stack.clone()).or_insert_with(|| Protected::of(self.state, stack)))
    }

    fn owns<R: Record>(&self, id: &R::Id) -> Result<(), Denial> {
        R::table(self.state).get(id).map_or(Ok(()), |record| check_stack(self.grant, record.stack()))
    }

    fn owns_object(&self, id: &str) -> Result<(), Denial> {
        self.owns::<Service>(&id.into())?;
        self.owns::<Secret>(&id.into())?;
        self.owns::<Volume>(&id.into())?;
        self.owns::<Ingress>(&id.into())?;
        self.owns::<TlsCertificate>(&id.into())
    }

    /// Checks that a service may have this spec.
    fn service(&mut self, service: &Service, spec: &ServiceSpec) -> Result<(), Denial> {
        let (grant, state, stack) = (self.grant, self.state, &service.stack);
        let protected = self.enter(stack)?;
        let before = state.service(&service.id).map(|known| &known.spec);
        if before.is_some_and(|before| is_at_most_scaled(before, spec)) {
            return Ok(());
        }
        let check = || {
            protected.check_service(&service.id, "change more than its replicas")?;
            protected.check_apart(spec)?;
            if let Some(field) = node_access::find(state, stack, &spec.container) {
                return Err(Denial::node_access(&field));
            }
            needed_secrets(&spec.container).try_for_each(|(kind, name)| check_own_secret(stack, kind, name))?;
            images::check_spec(grant, spec, before)?;
            claims::check_service(state, stack, spec, before)
        };
        check().map_err(|denial| denial.at(service.label()))
    }

    fn delete_service(&mut self, id: &ServiceId) -> Result<(), Denial> {
        let Some(service) = self.state.service(id) else { return Ok(()) };
        self.enter(&service.stack)?.check_service(id, "delete it").map_err(|denial| denial.at(service.label()))
    }

    /// Checks that a secret, config or certificate of this name may be written.
    fn value(&mut self, stack: &Stack, kind: SecretKind, name: &str) -> Result<(), Denial> {
        self.enter(stack)?.check_value(kind, name)?;
        check_own_secret(stack, kind, name)
    }

    /// A certificate has the id of its secret, which may not exist yet.
    fn delete_value(&mut self, id: &SecretId) -> Result<(), Denial> {
        self.owns::<TlsCertificate>(&id.as_str().into())?;
        self.state.secret(id).map_or(Ok(()), |secret| self.value(&secret.stack, secret.kind, &secret.name))
    }

    fn create_volume(&mut self, volume: &Volume) -> Result<(), Denial> {
        let Volume {
            stack,
            options,
            id: _,
            version: _,
            name: _,
            labels: _,
            created_at: _,
            node: _,
            exclusive: _,
            transfers: _,
            attached: _,
        } = volume;
        self.enter(stack)?.check_volume(volume)?;
        if !options.is_empty() {
            return Err(Denial::needs_admin("choose what a node mounts").at("driver_options").at(volume.label()));
        }
        Ok(())
    }

    fn delete_volume(&mut self, volume: &Volume, force: bool) -> Result<(), Denial> {
        self.enter(&volume.stack)?.check_volume(volume)?;
        // Its users would mount whatever an admin creates under its name later.
        if force && !self.state.users_of_volume(volume).is_empty() {
            return Err(Denial::needs_admin("delete it while it is in use").at(volume.label()));
        }
        Ok(())
    }

    fn ingress(&mut self, ingress: &Ingress) -> Result<(), Denial> {
        check_stack(self.grant, &ingress.stack)?;
        ingress.secrets().try_for_each(|name| check_own_secret(&ingress.stack, SecretKind::Secret, name))?;
        // The manager will write the issued certificate to this secret.
        if let Some(tls) = ingress.spec.tls.as_ref().filter(|tls| tls.auto_issue)
            && self.state.ingress(&ingress.id).is_none_or(|known| !known.has_certificate_of(ingress))
        {
            self.value(&ingress.stack, SecretKind::Secret, &tls.secret_name)?;
        }
        claims::check_ingress(self.state, ingress).map_err(|denial| denial.at(ingress.label()))
    }
}

/// Whether two specs differ in nothing but how many containers they run.
fn is_at_most_scaled(before: &ServiceSpec, after: &ServiceSpec) -> bool {
    let mut scaled = before.clone();
    scaled.stopped = after.stopped;
    if matches!((before.mode, after.mode), (Mode::Replicated(_), Mode::Replicated(_))) {
        scaled.mode = after.mode;
    }
    scaled.is_equivalent(after)
}
