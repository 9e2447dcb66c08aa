//! CPU and memory, of nodes and containers.

use serde::{Deserialize, Serialize};
use warren_proto::v1;

/// Resource reservations and limits of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// Reserved for the container on its node.
    pub reservations: Amounts,
    /// Enforced limits; zero means unlimited.
    pub limits: Amounts,
}

/// CPU and memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amounts {
    /// CPU, in thousandths of a core.
    pub cpu_millis: u64,
    /// Memory, in bytes.
    pub memory_bytes: u64,
}

impl From<v1::Resources> for Resources {
    fn from(v1::Resources { reservations, limits }: v1::Resources) -> Self {
        Self { reservations: reservations.unwrap_or_default().into(), limits: limits.unwrap_or_default().into() }
    }
}

impl From<Resources> for v1::Resources {
    fn from(resources: Resources) -> Self {
        Self { reservations: Some(resources.reservations.into()), limits: Some(resources.limits.into()) }
    }
}

impl From<v1::ResourceAmounts> for Amounts {
    fn from(v1::ResourceAmounts { cpu_millis, memory_bytes }: v1::ResourceAmounts) -> Self {
        Self { cpu_millis: cpu_millis.try_into().unwrap_or(0), memory_bytes: memory_bytes.try_into().unwrap_or(0) }
    }
}

impl From<Amounts> for v1::ResourceAmounts {
    fn from(amounts: Amounts) -> Self {
        let signed = |amount: u64| amount.try_into().unwrap_or(i64::MAX);
        Self { cpu_millis: signed(amounts.cpu_millis), memory_bytes: signed(amounts.memory_bytes) }
    }
}
