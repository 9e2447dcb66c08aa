//! Waits until the cluster says that a new node is ready, and that it reaches the other nodes.

use std::time::{Duration, Instant};

use warren_proto::v1::{self, NodeStatus};

use super::Machine;
use crate::{client::ClientArguments, error::Error, objects::node, output};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a reason must last before it is printed. Most pass by themselves.
const PATIENCE: Duration = Duration::from_secs(3);

/// The most other nodes that an agent pings.
const MAX_PEERS: usize = 512;

/// Returns the machine's node once that works, and prints its conditions as warnings.
pub(crate) async fn wait(machine: &Machine, client: &ClientArguments, timeout: Duration) -> Result<v1::Node, Error> {
    machine.report("waiting for the node");
    let began = Instant::now();
    let (mut id, mut reported) = (String::new(), String::new());
    loop {
        if id.is_empty() {
            // The agent chooses it when it starts.
            id = machine.run("cat /var/lib/warren/agent/node-id || true", &[]).await?;
        }
        let why = match examine(client, &id).await {
            Ok(Ok(node)) => {
                node.conditions.iter().for_each(|condition| output::warn(&condition.message));
                return Ok(node);
            }
            Ok(Err(why)) => why,
            Err(error) if error.is_transient() => error.to_string(),
            Err(error) => return Err(error),
        };
        if began.elapsed() >= timeout {
            return Err(machine.error(format!(
                "it is in the cluster, but does not work after {} s: {why}; mend that, then repeat this command",
                timeout.as_secs()
            )));
        }
        if began.elapsed() >= PATIENCE && why != reported {
            machine.report(&why);
            reported = why;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the machine's manager is a member of Raft and hears from a leader, which proves its port to be open.
pub(crate) async fn wait_for_manager(machine: &Machine, timeout: Duration) -> Result<(), Error> {
    machine.report("waiting for the manager");
    let began = Instant::now();
    loop {
        let printed = machine.warren("cluster info --format json 2>/dev/null || true", &[]).await?;
        let info: v1::GetClusterInfoResponse = serde_json::from_str(&printed).unwrap_or_default();
        if info.leader_id != 0 && info.managers.iter().any(|manager| manager.id == info.manager_id) {
            return Ok(());
        }
        if began.elapsed() >= timeout {
            return Err(machine.error(format!(
                "its manager has no leader after {} s: let the other managers reach its port {}/tcp, then repeat this command",
                timeout.as_secs(),
                machine.survey.api_port()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the node, or why it does not work yet.
async fn examine(client: &ClientArguments, id: &str) -> Result<Result<v1::Node, String>, Error> {
    let nodes = node::list(client).await?;
    let Some(own) = nodes.iter().find(|node| node.id == id && node.status() != NodeStatus::Pending) else {
        return Ok(Err("its agent has not connected; see `journalctl -u warren-agent` there".to_owned()));
    };
    let Some(why) = shortcoming(own, &nodes) else { return Ok(Ok(own.clone())) };

    // After some seconds the leader knows which packets are lost, and what would let them pass.
    let problems = client.problems().await?.list_problems(v1::ListProblemsRequest::default()).await?.into_inner();
    let mut problems = problems.problems.into_iter();
    let broken = problems.find(|problem| problem.kind == "overlay_broken" && problem.name == hostname(own));
    Ok(Err(broken.map_or(why, |problem| format!("{}; {}", problem.message, problem.next_step))))
}

/// Says what a node lacks. Other nodes that are down do not count against it.
fn shortcoming(own: &v1::Node, nodes: &[v1::Node]) -> Option<String> {
    if own.status() != NodeStatus::Ready {
        let blocking = own.conditions.iter().find(|condition| condition.blocks_scheduling);
        return Some(format!("it is not ready: {}", blocking.map_or(&own.status_message, |it| &it.message)));
    }
    let Some(reach) = &own.reach else {
        return Some("its agent does not say which nodes it reaches: it may be older than the managers".to_owned());
    };
    let peers: Vec<_> = nodes.iter().filter(|node| node.id != own.id && !node.subnets.is_empty()).collect();
    if (reach.peers as usize) < peers.len().min(MAX_PEERS) {
        return Some("it has not learned of all other nodes".to_owned());
    }
    let unreached =
        peers.into_iter().filter(|peer| peer.status() != NodeStatus::Down && reach.unreached.contains(&peer.id));
    let unreached: Vec<_> = unreached.map(hostname).collect();
    (!unreached.is_empty()).then(|| format!("it does not reach {} through the overlay", unreached.join(", ")))
}

pub(crate) fn hostname(node: &v1::Node) -> &str {
    node.description.as_ref().map_or("", |description| &description.hostname)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn a_node_works_when_it_has_proved_its_paths_to_all_that_are_up() {
        let node = |id: &str, status: &str, reach: Value| -> v1::Node {
            let description = json!({"hostname": id});
            let fields =
                json!({"id": id, "status": status, "subnets": ["a"], "description": description, "reach": reach});
            from_value(fields).expect("a node")
        };
        let others = [node("up", "NODE_STATUS_READY", Value::Null), node("down", "NODE_STATUS_DOWN", Value::Null)];
        let lacks = |reach| shortcoming(&node("new", "NODE_STATUS_READY", reach), &others);

        assert_eq!(lacks(json!({"peers": 2, "unreached": ["down"]})), None);
        assert_eq!(lacks(json!({"peers": 0})).as_deref(), Some("it has not learned of all other nodes"));
        let unreached = lacks(json!({"peers": 2, "unreached": ["up", "down"]}));
        assert_eq!(unreached.as_deref(), Some("it does not reach up through the overlay"));
        assert!(lacks(Value::Null).is_some());
    }
}
