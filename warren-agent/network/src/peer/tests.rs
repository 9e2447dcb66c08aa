use super::*;
use crate::directory::Addressing;

const MANAGER: &str = "203.0.113.1";

/// The tables of node `own`. Node N has the subnet 10.128.N.0/24, and is given as `ADDRESS` or `ADDRESS behind PUBLIC`.
fn tables(own: usize, manager: &str, nodes: &[&str]) -> Tables {
    let node = |(at, place): (usize, &&str)| {
        let (address, public_address) = place.split_once(" behind ").unwrap_or((place, ""));
        let entry = NodeEntry {
            id: at.to_string(),
            address: address.to_owned(),
            public_address: public_address.to_owned(),
            subnets: vec![format!("10.128.{at}.0/24")],
            passes_nat: true,
            ..Default::default()
        };
        (at.to_string(), entry)
    };
    Tables {
        addressing: Some(Addressing { node_id: own.to_string(), ..Addressing::default() }),
        nodes: nodes.iter().enumerate().map(node).collect(),
        managers: [format!("{manager}:7443").parse().expect("an address")].into(),
        ..Tables::default()
    }
}

/// Describes each peer as its address and the nodes that it leads to.
fn ways(tables: &Tables, unreached: &[&str]) -> Vec<String> {
    let describe = |peer: Peer| {
        let nodes = peer.subnets.iter().map(|subnet| subnet.to_string().split('.').nth(2).expect("IPv4").to_owned());
        let address = peer.address.map_or("back".to_owned(), |address| address.to_string());
        format!("{address}: {}", Vec::from_iter(nodes).join(" "))
    };
    let unreached = unreached.iter().map(ToString::to_string).collect();
    peers(tables, Overlay::WireGuard, &unreached).into_iter().map(describe).collect()
}

#[test]
fn nodes_behind_different_nats_meet_at_a_manager_or_the_next_node_that_answers() {
    let nodes = ["203.0.113.2", MANAGER, "192.168.1.2 behind 198.51.100.1", "192.168.1.2 behind 198.51.100.2"];
    let of = |own, unreached| ways(&tables(own, MANAGER, &nodes), unreached);
    assert_eq!(of(1, &[]), ["203.0.113.2: 0", "back: 2", "back: 3"]);
    assert_eq!(of(2, &[]), ["203.0.113.2: 0", "203.0.113.1: 1 3"]);
    assert_eq!(of(3, &[]), ["203.0.113.2: 0", "203.0.113.1: 1 2"]);
    assert_eq!(of(2, &["1", "3"]), ["203.0.113.2: 0 3", "203.0.113.1: 1"]);
}

#[test]
fn nodes_of_one_network_need_no_relay() {
    let nodes = [MANAGER, "192.168.1.2 behind 198.51.100.1", "192.168.1.3 behind 198.51.100.1"];
    assert_eq!(ways(&tables(1, MANAGER, &nodes), &[]), ["203.0.113.1: 0", "192.168.1.3: 2"]);
    let nodes = ["192.168.1.1", "192.168.1.2", "192.168.1.3"];
    assert_eq!(ways(&tables(1, "192.168.1.1", &nodes), &[]), ["192.168.1.1: 0", "192.168.1.3: 2"]);
}

#[test]
fn a_manager_in_a_cloud_is_reached_at_its_public_address_and_leads_to_its_neighbours() {
    let nodes = ["172.31.0.1", "172.31.0.2", "192.168.1.2 behind 198.51.100.1"];
    let mut outside = tables(2, "172.31.0.1", &nodes);
    outside.public_managers.insert("172.31.0.1".parse().expect("an address"), MANAGER.parse().expect("an address"));
    assert_eq!(ways(&outside, &[]), ["203.0.113.1: 0 1"]);
    assert_eq!(ways(&tables(1, "172.31.0.1", &nodes), &[]), ["172.31.0.1: 0 2"]);
}

#[test]
fn without_a_relay_both_try_the_public_address() {
    let nodes = ["192.168.1.2 behind 198.51.100.1", "192.168.1.2 behind 198.51.100.2"];
    assert_eq!(ways(&tables(0, MANAGER, &nodes), &[]), ["198.51.100.2: 1"]);
}

#[test]
fn a_neighbour_that_is_not_upgraded_yet_stays_a_peer() {
    let mut tables = tables(1, MANAGER, &[MANAGER, "192.168.1.2 behind 198.51.100.1", "192.168.1.3"]);
    tables.nodes.get_mut("2").expect("a node").passes_nat = false;
    assert_eq!(ways(&tables, &[]), ["203.0.113.1: 0", "192.168.1.3: 2"]);
}
