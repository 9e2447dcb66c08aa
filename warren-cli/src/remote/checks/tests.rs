use serde_json::{from_value, json};

use super::*;

/// What survey.sh prints on a new Debian 13.
const BARE: &str = "
warren:time 1000
warren:system Linux
warren:kernel 6.12.48+deb13-cloud-amd64
warren:architecture x86_64
warren:hostname debian
warren:has apt-get
warren:has systemd
warren:has btf
warren:has cgroup2
warren:disk /dev/vda1 20000000 1000000 19000000 5% /
warren:tcp    0: 00000000:0016 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1
warren:route Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT
warren:route ens3\t00000000\t0100000A\t0003\t0\t0\t100\t00000000\t0\t0\t0
warren:route ens3\t0000000A\t00000000\t0001\t0\t0\t100\t000000FF\t0\t0\t0
";

/// The first value of a name counts, so `other` lines override those of a bare machine.
fn faults(other: &str, expected: &Expectations<'_>) -> Vec<String> {
    check(&Survey::parse(&format!("{other}\n{BARE}"), 998, 1003).expect("a survey"), expected).faults
}

const FIRST: Expectations<'_> = Expectations { is_manager: true, cluster: None };
const ON_GOOGLE_CLOUD: &str = "warren:route ens4 0100800A 00000000 0005 0 0 100 FFFFFFFF 0 0 0";
const OVERLAY_PORT_IN_USE: &str = "warren:udp 1: 0:CA6C";
const API_PORT_IN_USE: &str = "warren:tcp 0: 00000000000000000000000000000000:1D13 00:0000 0A";

#[test]
fn all_faults_of_a_machine_are_named_at_once() {
    assert_eq!(faults("", &FIRST), [""; 0]);
    let lines = ["warren:kernel 5.4.0-200", "warren:time 900", API_PORT_IN_USE, OVERLAY_PORT_IN_USE, ON_GOOGLE_CLOUD];
    assert_eq!(
        faults(&lines.join("\n"), &FIRST),
        [
            "its kernel 5.4.0-200 is older than 5.10",
            "its clock is 98 s behind this computer's: synchronise both, as with `timedatectl set-ntp true`",
            "port 7443/tcp is in use, and is needed for the manager's API",
            "its network 10.128.0.1/32 on ens4 lies in the cluster's 10.128.0.0/10: set another `container_network` in \
             its /etc/warren/manager.toml",
        ]
    );
}

#[test]
fn the_settings_on_the_machine_count() {
    let settings =
        "warren:manager-settings container_network = '10.64.0.0/11'\nwarren:manager-settings listen.addr = '[::]:7000'";
    assert_eq!(faults(&[settings, ON_GOOGLE_CLOUD, API_PORT_IN_USE].join("\n"), &FIRST), [""; 0]);
}

#[test]
fn a_cluster_in_another_data_directory_is_left_alone() {
    for sign in ["warren:agent-settings data_dir = '/srv/warren'", "warren:has cluster"] {
        assert_eq!(faults(sign, &FIRST), ["Warren has a data directory of its own there: set the machine up by hand"]);
    }
}

#[test]
fn a_new_node_must_fit_the_others() {
    let info = from_value(
        json!({"managers": [{"address": "192.0.2.1:7443"}], "networks": ["10.0.0.0/8"], "overlay": "OVERLAY_WIREGUARD"}),
    );
    let nodes = [from_value(json!({"description": {"hostname": "debian"}})).expect("a node")];
    let expected = Expectations { is_manager: false, cluster: Some((&info.expect("valid"), &nodes)) };
    let faults = faults(&[API_PORT_IN_USE, OVERLAY_PORT_IN_USE].join("\n"), &expected);
    assert_eq!(
        Vec::from_iter(faults.iter().filter_map(|fault| fault.split(':').next())),
        [
            "port 51820/udp is in use, and is needed for the overlay",
            "its network 10.0.0.0/8 on ens3 lies in the cluster's 10.0.0.0/8",
            "it reaches no manager",
            "the cluster has a node debian already",
        ]
    );
}
