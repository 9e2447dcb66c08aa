//! What the pages of the web UI may call. Gateways forward nothing else, and managers allow a page's session nothing else.

use crate::{Method, v1::OperatorRole};

/// What the id in a session's certificate begins with, which tells it from an operator's.
pub const SESSION_PREFIX: &str = "session-";

/// The path of the only action of admins. Of a node, a page may change only the availability.
pub const UPDATE_NODE: &str = "/warren.v1.Nodes/UpdateNode";

/// The only changes that pages can make, also for an admin. None gives a service a spec that it has not had.
const ACTIONS: [&str; 7] = [
    "/warren.v1.Deployments/RestartService",
    "/warren.v1.Deployments/RollbackService",
    "/warren.v1.Deployments/ScaleService",
    "/warren.v1.Deployments/SteerDeployment",
    "/warren.v1.Jobs/StartJob",
    "/warren.v1.Stacks/RollbackStack",
    UPDATE_NODE,
];

/// The only read that needs a higher role than a viewer's: what a drain would stop.
const DRAIN_PREVIEW: &str = "/warren.v1.Containers/ListUnmovableContainers";

/// Methods of viewers that are no reads. With most, a page could get a credential that outlives its session.
const CREDENTIALS: [&str; 3] =
    ["/warren.v1.Cluster/ConfirmAuthorities", "/warren.v1.Cluster/RequestCertificate", "/warren.v1.SignIn/"];

/// Reads that have the values of configs, which are often as good as secrets. No page needs them.
const VALUES: [&str; 2] = ["/warren.v1.Secrets/", "/warren.v1.Stacks/ExportStack"];

impl Method {
    /// Whether it changes nothing, and is for pages.
    #[must_use]
    pub fn is_page_read(&self) -> bool {
        let is_withheld = CREDENTIALS.iter().chain(&VALUES).any(|path| self.path.starts_with(path));
        self.path == DRAIN_PREVIEW || (self.role == OperatorRole::Viewer && !is_withheld)
    }

    /// Whether a page may call it, given the role.
    #[must_use]
    pub fn is_for_pages(&self) -> bool {
        self.is_page_read() || ACTIONS.contains(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_actions_change_anything() {
        for path in ACTIONS {
            let role = if path == UPDATE_NODE { OperatorRole::Admin } else { OperatorRole::Deployer };
            assert_eq!(Method::of(path).map(|method| method.role), Some(role), "{path}");
        }
        for Method { path, .. } in Method::ALL.iter().filter(|method| method.is_page_read()) {
            let verbs = ["/Get", "/List", "/Stream", "/Watch", "/Compare"];
            assert!(verbs.iter().any(|verb| path.contains(verb)), "is {path} safe to forward and to retry?");
        }
    }
}
