//! Services and containers for tests.

use warren_proto::v1::{self, ContainerState, RestartCondition};

pub(crate) fn service(desired: u32, condition: RestartCondition) -> v1::Service {
    let restart = v1::RestartPolicy { condition: condition.into(), ..Default::default() };
    v1::Service {
        spec: Some(v1::ServiceSpec { restart: Some(restart), ..Default::default() }),
        status: Some(v1::ServiceStatus { desired, ..Default::default() }),
        revision: 2,
        ..Default::default()
    }
}

/// A container: its slot, revision and state.
pub(crate) fn one((slot, revision, state): (u32, u64, ContainerState)) -> v1::Container {
    let status = v1::ContainerStatus { state: state.into(), ..Default::default() };
    v1::Container {
        id: format!("{slot}-{revision}-{}", state as i32),
        service_name: "web".to_owned(),
        slot,
        revision,
        desired_state: ContainerState::Running.into(),
        status: Some(status),
        ..Default::default()
    }
}
