//! The ports and networks that the daemons use unless they are told otherwise.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

/// The TCP port of a manager's API.
pub const API_PORT: u16 = 7443;
/// The TCP port of a manager's metrics.
pub const MANAGER_METRICS_PORT: u16 = 9464;
/// The TCP port of an agent's metrics.
pub const AGENT_METRICS_PORT: u16 = 9465;

/// The addresses of containers.
pub const CONTAINER_NETWORK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 128, 0, 0), 10);
/// The virtual addresses of services.
pub const SERVICE_NETWORK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 127, 0, 0), 16);
