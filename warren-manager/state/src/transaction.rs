//! Transactions: lists of changes that are applied completely or not at all.

use serde::{Deserialize, Serialize};

use super::{Change, DRAINING, OLDEST_WRITTEN_SCHEMA, Origin, REQUESTS, Rejection, Service, State, events::EventDraft};

/// A list of changes that are applied atomically, as one log entry.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Transaction {
    /// Actor and time of the request; `None` for changes of the control loops.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// Chosen by the client: a repeated request with the same id is applied only once.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub request_id: String,
    /// The changes, in order.
    pub changes: Vec<Change>,
}

impl Transaction {
    /// Returns the schema to which the transaction raises the cluster's; 0 if it does not. Only managers that can read
    /// that schema may read the transaction.
    pub fn raises_schema_to(&self) -> u32 {
        let raised = |change: &Change| if let Change::RaiseSchema(schema) = change { *schema } else { 0 };
        self.changes.iter().map(raised).max().unwrap_or(0)
    }

    /// Returns the first schema whose log may contain the transaction.
    pub(super) fn since(&self) -> u32 {
        // Earlier versions check a service's ports before they apply the services that follow it.
        let together = if self.services().nth(1).is_some() { DRAINING } else { OLDEST_WRITTEN_SCHEMA };
        self.changes.iter().map(Change::since).fold(together, u32::max)
    }

    /// The services that it writes.
    fn services(&self) -> impl Iterator<Item = &Service> {
        self.changes.iter().filter_map(|change| match change {
            Change::PutService { service, .. } => Some(&**service),
            _ => None,
        })
    }
}

/// The revision that a transaction created, or why it was rejected.
pub type Reply = Result<u64, Rejection>;

impl State {
    /// Whether the transaction with this request id was applied, as far back as requests are kept.
    #[must_use]
    pub fn is_applied(&self, request_id: &str) -> bool {
        self.applied_at(request_id).is_some()
    }

    /// Returns the revision that the transaction with this request id has created.
    pub fn applied_at(&self, request_id: &str) -> Option<u64> {
        self.replies.get(request_id)?.as_ref().ok().copied()
    }

    /// Applies a transaction at `index` of the log.
    pub fn apply(&mut self, index: u64, transaction: &Transaction) -> Reply {
        if let Some(reply) = self.replies.get(&transaction.request_id) {
            return reply.clone();
        }
        // Work on a clone, which is cheap, so that a transaction that fails halfway changes nothing.
        let mut next = self.clone();
        next.revision = index;
        let reply = transaction.changes.iter().try_for_each(|change| {
            next.at = transaction.origin.as_ref().map(|origin| origin.at).unwrap_or_default();
            let draft = next.change(change)?;
            next.record_change(draft, transaction.origin.as_ref())
        });
        // Checked after all changes, because a port or host may move from one object to another.
        let reply = reply.and_then(|()| {
            let check_dependants = |id| self.service(id).map_or(Ok(()), |former| next.check_dependants(former));
            transaction.changes.iter().try_for_each(|change| match change {
                Change::PutService { service, .. } | Change::RestoreService { service } => {
                    next.check_ports(service)?;
                    next.check_image(service)?;
                    next.check_dependencies(service)?;
                    check_dependants(&service.id)
                }
                Change::DeleteService { id, .. } => check_dependants(id),
                Change::PutIngress { ingress, .. } => next.check_hosts(ingress),
                _ => Ok(()),
            })
        });
        let reply = reply.map(|()| index);
        if reply.is_ok() {
            if transaction.changes.iter().any(|change| change.deleted_object().is_some()) {
                next.prune_stack_histories();
            }
            next.prune_values(self);
            *self = next;
        }
        if !transaction.request_id.is_empty() {
            self.revision = index;
            self.replies.insert(transaction.request_id.clone(), reply.clone());
            self.requests.insert(index, transaction.request_id.clone());
            while self.requests.len() > REQUESTS {
                if let Some((oldest, request)) = self.requests.get_min().cloned() {
                    self.requests.remove(&oldest);
                    self.replies.remove(&request);
                }
            }
        }
        reply
    }

    /// Applies a change to a scratch copy of the state, without checking published ports: see [`Self::check_ports`].
    ///
    /// # Errors
    ///
    /// When the change is rejected; the state is then unchanged.
    pub fn preview(&mut self, change: &Change) -> Result<(), Rejection> {
        let mut next = self.clone();
        next.revision += 1;
        next.change(change)?;
        next.emitted.clear();
        *self = next;
        Ok(())
    }

    /// Applies a change, and returns its description for an event. Container changes are frequent and have no events
    /// here; watchers receive them through [`Self::changes_since`].
    fn change(&mut self, change: &Change) -> Result<Option<EventDraft>, Rejection> {
        let draft = match change {
            Change::CreateCluster(cluster) => self.create_cluster(cluster),
            Change::RaiseSchema(schema) => return Ok(self.raise_schema(*schema)),
            Change::SetOverlay(overlay) => self.set_overlay(*overlay)?,
            Change::SetLock(lock) => self.set_lock(lock.as_ref())?,
            Change::BeginRotation(new) => self.begin_rotation(new)?,
            Change::AdvanceRotation { from } => self.advance_rotation(*from)?,
            Change::AdmitManager(manager) => self.admit_manager(manager)?,
            Change::SetManager { id, voter } => self.set_manager(*id, *voter)?,
            Change::RenameManager { id, hostname } => self.rename_manager(*id, hostname)?,
            Change::EnrollNode { id } => return self.enroll_node(id).map(|()| None),
            Change::RemoveManager { id } => self.remove_manager(*id)?,
            Change::AdmitNode { id, hostname } => self.admit_node(id, hostname)?,
            Change::PutToken(token) => self.put_token(token),
            Change::RevokeTokens { role } => self.revoke_tokens(*role),
            Change::CreateOperator(operator) => self.create_operator(operator)?,
            Change::AdmitOperator { id, hash } => self.admit_operator(id, hash)?,
            Change::UpdateOperator { id, from, to, expires_at } => self.update_operator(id, from, to, *expires_at)?,
            Change::DeleteOperator { id } => self.delete_operator(id)?,
            Change::PutService { service, expected } => self.put_service(service, *expected)?,
            Change::DeleteService { id, expected, ports_stay } => self.delete_service(id, *expected, *ports_stay)?,
            Change::RollBack(rollback) => self.roll_back(rollback)?,
            Change::RestoreService { service } => self.restore_service(service)?,
            Change::Stack(stack, change) => return self.change_stack(stack, change),
            Change::RebalanceService { id, moved } => self.rebalance(id, moved)?,
            Change::Scale(step) => return self.scale(step).map(|()| None),
            Change::Job(id, change) => return self.change_job(id, change).map(|()| None),
            Change::PutSecret { secret, expected } => self.put_secret(secret, *expected)?,
            Change::DeleteSecret { id } => self.delete_secret(id)?,
            Change::CreateVolume(volume) => self.create_volume(volume)?,
            Change::DeleteVolume { id, force } => self.delete_volume(id, *force)?,
            Change::TransferVolume { id, version, step } => return self.transfer_volume(id, *version, step),
            Change::DiscardCopies(stack, ids) => {
                self.discard_copies(stack, ids);
                return Ok(None);
            }
            Change::Inventory(change) => return self.change_inventory(change),
            Change::PutIngress { ingress, expected } => self.put_ingress(ingress, *expected)?,
            Change::DeleteIngress { id } => self.delete_ingress(id)?,
            Change::PutCertificate { certificate, secret, expected } => {
                self.put_certificate(certificate, secret.as_deref(), *expected)?
            }
            Change::DeleteCertificate { id } => self.delete_certificate(id)?,
            Change::Backup(change) => return self.change_backups(change),
            Change::Incident(change) => {
                self.change_incident(change);
                return Ok(None);
            }
            Change::Notifier(change) => return self.change_notifier(change),
            Change::Session(change) => return self.change_sessions(change),
            Change::Image(change) => return self.change_images(change),
            Change::MarkApplied(ids) => {
                self.mark_applied(ids);
                return Ok(None);
            }
            Change::PutNode(node) => self.put_node(node)?,
            Change::SetNode { id, availability, labels } => self.set_node(id, *availability, labels)?,
            Change::SetNodeDown { id, is_down } => {
                self.set_node_down(id, *is_down);
                return Ok(None);
            }
            Change::SetAgentSchema { id, schema } => {
                self.set_agent_schema(id, *schema);
                return Ok(None);
            }
            Change::SetStackSupport { id, supports_stacks } => {
                self.set_stack_support(id, *supports_stacks);
                return Ok(None);
            }
            Change::DeleteNode { id } => self.delete_node(id)?,
            Change::CreateContainer(container) => {
                return self.create_container((**container).clone()).map(|()| None);
            }
            Change::Create(new) => return self.create(new, new.generation).map(|()| None),
            Change::CreateEarlier { container, revision } => return self.create(container, *revision).map(|()| None),
            Change::MoveDeployment { from, to, at } => return self.move_deployment(from, to, *at).map(|()| None),
            Change::During(stage, change) => {
                self.check_stage(stage)?;
                return self.change(change);
            }
            Change::SetIngressCertification { id, certification } => {
                self.certify_ingress(id, certification);
                return Ok(None);
            }
            Change::SetCertification { id, certification } => {
                self.set_certification(id, certification);
                return Ok(None);
            }
            Change::ConfirmTrust { member, digest } => {
                self.certify(member, digest);
                return Ok(None);
            }
            Change::Assign { id, node, at } => {
                self.assign(id, node, *at);
                return Ok(None);
            }
            Change::Refuse { id, message, at } => {
                self.refuse(id, message, *at);
                return Ok(None);
            }
            Change::Drain { id } => {
                self.want_drained(id);
                return Ok(None);
            }
            Change::Remove { id } => {
                self.want_removed(id);
                return Ok(None);
            }
            Change::RemoveUnready { id } => {
                if self.container(id).is_some_and(|container| !container.status.serves()) {
                    self.want_removed(id);
                }
                return Ok(None);
            }
            Change::Observe { id, node, status } => {
                self.observe(id, node, status);
                return Ok(None);
            }
            Change::DeleteContainer { id } => {
                self.delete_container(id);
                return Ok(None);
            }
        };
        if let Some(id) = change.deleted_object() {
            self.applied.remove(id);
        }
        Ok(Some(draft))
    }
}
