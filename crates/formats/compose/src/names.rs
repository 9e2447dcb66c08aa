//! Maps Compose's names and paths to those that Warren allows. Deployed volumes are found by these names: a change here
//! detaches them.

use std::{collections::BTreeMap, path::Path};

use sha2::{Digest as _, Sha256};
use warren_compose_file::Project;
pub use warren_spec::PROJECT_LABEL;
use warren_spec::Stack;

/// Label of services, jobs and ingresses with the name of their service in the project.
pub const SERVICE_LABEL: &str = "warren.io/compose-service";
/// Label that `compose pull` gives a service whose tag names another image by now, until the next `up` deploys that.
pub const PULLED_LABEL: &str = "warren.io/compose-pulled";

/// Leaves room in a DNS label for the slot, like `-100000`.
const MAX_SERVICE: usize = 56;
/// With its hash and `-certificate`, a name still fits into that of a secret.
const MAX_STEM: usize = 43;

/// Returns the stack of a project.
#[must_use]
pub fn stack_name(project_name: &str) -> Stack {
    let stack = |name: &str| name.parse().ok().filter(|_| !name.is_empty());
    let name = stack(&project_name.replace('_', "-")).or_else(|| stack(&hashed(project_name, project_name)));
    name.expect("a hashed name is a DNS label")
}

/// Returns Warren's name for each service. Those of inactive profiles count, so that a profile renames nothing.
pub(crate) fn service_names(project: &Project) -> BTreeMap<String, String> {
    let disabled = project.disabled.keys().map(String::as_str);
    let all = project.services().map(|(name, _)| name).chain(disabled);
    let wanted: Vec<_> = all.map(|name| (name, slug(name))).collect();
    let mut claims = BTreeMap::<&str, usize>::new();
    for (_, slug) in &wanted {
        *claims.entry(slug).or_default() += 1;
    }
    let names = wanted.iter().map(|(name, slug)| {
        let resolves = slug != "localhost" && !slug.bytes().all(|byte| byte.is_ascii_digit());
        let is_container = warren_spec::slot(slug).is_some_and(|(service, _)| claims.contains_key(service));
        let is_own = name == slug || claims[slug.as_str()] == 1;
        let is_usable = resolves && !is_container && is_own && slug.len() <= MAX_SERVICE;
        ((*name).to_owned(), if is_usable { slug.clone() } else { hashed(name, name) })
    });
    names.collect()
}

/// Returns the name of a volume, secret or config.
pub(crate) fn object(name: &str) -> String {
    if warren_spec::secret_name(name) { name.to_owned() } else { hashed(name, name) }
}

/// Returns the name of a service's ingress.
pub(crate) fn ingress(name: &str) -> String {
    if name.len() <= MAX_STEM { name.to_owned() } else { hashed(name, name) }
}

/// Returns a DNS label that resembles `readable`, and differs for each `identity`.
pub(crate) fn hashed(readable: &str, identity: &str) -> String {
    let hash = format!("{:x}", Sha256::digest(identity));
    let mut stem = slug(readable);
    stem.truncate(MAX_STEM);
    format!("{}-{}", if stem.is_empty() { "project" } else { &stem }, &hash[..8])
}

fn slug(name: &str) -> String {
    name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-").trim_matches('-').to_owned()
}

/// Makes a path absolute, without `.`, `..` and repeated or trailing slashes.
pub(crate) fn clean_path(path: &str) -> String {
    warren_spec::from_root(path).display().to_string()
}

/// Whether one of two clean paths is, or contains, the other.
pub(crate) fn overlap(one: &str, other: &str) -> bool {
    Path::new(one).starts_with(other) || Path::new(other).starts_with(one)
}
