//! The names that the TCP probe gives to the cluster's addresses.

use std::net::IpAddr;

use crate::{
    directory::{self, Tables},
    probes::peers::Owners,
};

/// Returns the virtual addresses of services and the addresses of their containers. Containers in the host's network
/// have none of their own.
pub(super) fn services(tables: &Tables) -> Owners {
    let cluster = tables.addressing.as_ref().map_or(&[][..], |addressing| &addressing.cluster);
    let mut owners = Owners::new();
    for service in tables.services.values() {
        let addresses = service.virtual_addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok());
        let addresses = addresses.chain(service.endpoints.iter().flat_map(directory::addresses));
        let own = addresses.filter(|address| cluster.iter().any(|network| network.contains(address)));
        owners.extend(own.map(|address| (address, service.name.clone())));
    }
    owners
}

#[cfg(test)]
mod tests {
    use warren_proto::v1;

    use super::*;
    use crate::directory::Addressing;

    #[test]
    fn a_service_in_the_host_network_does_not_own_the_address_of_its_node() {
        let endpoint = |address: &str| v1::Endpoint { addresses: vec![address.to_owned()], ..Default::default() };
        let web = v1::ServiceEntry {
            name: "web".to_owned(),
            virtual_addresses: vec!["10.96.0.1".to_owned()],
            endpoints: vec![endpoint("10.128.0.2"), endpoint("192.0.2.1")],
            ..Default::default()
        };
        let addressing = Addressing { cluster: vec!["10.0.0.0/8".parse().expect("valid")], ..Default::default() };
        let tables =
            Tables { addressing: Some(addressing), services: [("1".to_owned(), web)].into(), ..Default::default() };
        let expected = [[10, 96, 0, 1], [10, 128, 0, 2]].map(|address: [u8; 4]| (address.into(), "web".to_owned()));
        assert_eq!(services(&tables), Owners::from(expected));
    }
}
