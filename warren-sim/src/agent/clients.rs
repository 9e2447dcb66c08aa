//! A simulated agent's part in autoscaling: it routes or holds clients, and reports them.

use warren_proto::v1::{self, agent_message::Message};

use super::Agent;

/// Requests per second of each open connection.
const RATE: f64 = 10.0;

/// What a node does with a new connection.
#[derive(Debug)]
pub(crate) enum Route {
    /// It goes to the container with this id.
    To(String),
    Held,
    Refused,
}

impl Agent {
    /// Tries a connection to the service with this qualified name.
    pub(crate) fn route(&self, service: &str) -> Route {
        let entry = self.inner().services.values().find(|entry| entry.name == service).cloned().unwrap_or_default();
        let serving = Vec::from_iter(entry.serving());
        if entry.holds_all_clients() {
            self.inner().wanted.extend(entry.is_woken_by_clients().then_some(entry.id));
            Route::Held
        } else if serving.is_empty() {
            Route::Refused
        } else {
            Route::To(serving[self.roll(0..serving.len() as u64) as usize].container_id.clone())
        }
    }

    /// Opens or closes a connection of a container. Returns whether it runs on this node.
    pub(crate) fn add_clients(&self, container: &str, change: i32) -> bool {
        let mut inner = self.inner();
        let Some(container) = inner.containers.get_mut(container).filter(|it| it.runs()) else { return false };
        container.clients = container.clients.saturating_add_signed(change);
        container.used_at = self.shared.now();
        true
    }

    /// Returns what is due for the leader's autoscaler.
    pub(super) fn scaling_reports(&self) -> impl Iterator<Item = Message> + use<> {
        let mut inner = self.inner();
        let service_ids = Vec::from_iter(std::mem::take(&mut inner.wanted));
        let is_autoscaled = |id: &str| inner.services.get(id).is_some_and(|service| service.scaling_duty.is_some());
        let reported = inner.containers.iter().filter(|(_, it)| it.runs() && is_autoscaled(&it.slot.0));
        let containers = Vec::from_iter(reported.map(|(id, container)| {
            let now = self.shared.now();
            let used_at = if container.clients > 0 { now } else { container.used_at.max(container.since) };
            v1::ContainerLoad {
                container_id: id.clone(),
                cpu_millis: 0.0,
                requests_per_second: Some(RATE * f64::from(container.clients)),
                idle_for: Some(now.saturating_sub(used_at).into()),
            }
        }));

        let wake =
            (!service_ids.is_empty()).then_some(Message::Wake(v1::WakeRequest { service_ids, ..Default::default() }));
        let load = (!containers.is_empty()).then_some(Message::Load(v1::LoadReport { containers }));
        wake.into_iter().chain(load)
    }
}
