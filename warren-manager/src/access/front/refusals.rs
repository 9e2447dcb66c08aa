//! What a caller is told when it is not a member, or its role is too low for a method.

use tonic::Status;
use warren_pki::Role;

use crate::{
    caller::session_ended,
    state::{OperatorRole, SESSION_PREFIX},
};

/// Refuses a certificate whose owner is not in the state.
pub(super) fn not_a_member(role: Role, id: &str) -> Status {
    const WHY: &str = "is not a member of this cluster, or was removed from it";
    Status::permission_denied(match role {
        Role::Admin if id.starts_with(SESSION_PREFIX) => return session_ended(),
        // The certificates of viewers and deployers say `admin` too.
        Role::Admin => format!("the operator of this login {WHY}: ask an admin for a new token"),
        Role::Manager | Role::Worker => format!("{role}/{id} {WHY}"),
    })
}

/// Refuses an operator the method with this path.
pub(super) fn needs_role(own: OperatorRole, needed: OperatorRole, path: &str) -> Status {
    let action = action(path).unwrap_or("do this");
    Status::permission_denied(format!("the role {own} may not {action}: it needs the role {needed}"))
}

/// Describes a method that viewers may not call. The words must fit every command that uses the method.
fn action(path: &str) -> Option<&'static str> {
    Some(match path.strip_prefix("/warren.v1.")?.split_once('/')? {
        ("Backups", "StartBackup" | "RestoreBackup") => "start or restore backups",
        ("Backups", "CancelBackup") => "cancel backups or restores",
        ("Backups", _) => "enable, disable or check backups",
        ("Blobs", "ReadBlob") => "download pushed images or project files",
        ("Blobs", _) | ("Images", "PutImage") => "push images or project files",
        ("Certificates", _) => "create, change or remove certificates",
        ("Cluster", "Backup") => "back up the cluster",
        ("Cluster", "GenerateJoinToken" | "ListJoinTokens" | "RevokeJoinTokens") => "list or manage join tokens",
        ("Cluster", "GetUnlockKey" | "SetLock") | ("Lock", _) => "manage or use the unlock key",
        ("Cluster", "RemoveManager" | "UpdateManager") => "change or remove managers",
        ("Cluster", "RotateAuthority") => "rotate the CA",
        ("Cluster", "UpdateCluster") => "change the cluster's settings",
        ("Containers", "ListUnmovableContainers") | ("Nodes", _) => "change, drain or remove nodes",
        ("Deployments", "RestartContainers" | "RestartService") => "restart services",
        ("Deployments", "RollbackService") => "roll back services",
        ("Deployments", "ScaleService") => "scale services",
        ("Deployments", "SteerDeployment") => "pause, resume, promote or abort deployments",
        ("Exec", _) => "run commands in containers, copy their files or send them signals",
        ("Images", "DeleteImage") => "remove images",
        ("Images", "InspectImage") => "look up images to deploy",
        ("Incidents", _) => "remove incidents",
        ("Ingresses", _) => "create, change or remove ingresses",
        ("Jobs", _) => "run, stop or remove jobs",
        ("Notifiers", _) => "list or manage notifiers",
        ("Operators", _) => "list or manage operators",
        ("Secrets", _) => "create, change or remove secrets and configs",
        ("Services", _) | ("Deployments", "UpdateServiceImage") => "create, change or remove services",
        ("SignIn", _) => "manage sessions, the shared web UI or single sign-on",
        ("Stacks", "Apply") => "apply changes, even in a dry run",
        ("Stacks", "DeleteObjects" | "DeleteStack") => "remove stacks or their objects",
        ("Stacks", "RollbackStack") => "roll back stacks",
        ("Volumes", "AdoptVolume") => "adopt volumes",
        ("Volumes", _) => "create or remove volumes",
        ("VolumeTransfers", _) => "back up, restore or move volumes",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use warren_proto::Method;

    use super::*;

    #[test]
    fn every_method_that_needs_a_role_is_described() {
        for method in Method::ALL {
            if OperatorRole::from_proto(method.role) > Some(OperatorRole::Viewer) {
                assert!(action(method.path).is_some(), "{}", method.path);
            }
        }
        let refusal = needs_role(OperatorRole::Viewer, OperatorRole::Deployer, "/warren.v1.Deployments/ScaleService");
        assert_eq!(refusal.message(), "the role viewer may not scale services: it needs the role deployer");
    }

    #[test]
    fn a_removed_operator_is_not_called_an_admin() {
        assert!(not_a_member(Role::Admin, "o").message().starts_with("the operator of this login is not a member"));
        assert!(not_a_member(Role::Worker, "n").message().starts_with("worker/n is not a member"));
    }
}
