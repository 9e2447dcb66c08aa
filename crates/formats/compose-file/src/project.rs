//! A project that has been read, and the choice among its services.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use crate::{
    error::{Error, Location, Warning, suggestion},
    node::Node,
    schema::RESOURCES,
};

/// A valid Compose project.
#[derive(Clone, Debug)]
pub struct Project {
    /// Its name: lower-case letters, digits, `-` and `_`.
    pub name: String,
    /// The absolute path of its directory.
    pub directory: PathBuf,
    /// The files that were merged, without those that they include or extend.
    pub files: Vec<PathBuf>,
    /// The active services and what they use, in the long syntax. A key is absent if its value is false, zero or
    /// empty and means the same as no value.
    pub root: Node,
    /// The variables of the shell and of `.env`.
    pub environment: BTreeMap<String, String>,
    /// The services that are not in an active profile, or not selected.
    pub disabled: BTreeMap<String, Node>,
    /// The files of all secrets, also of those that no active service uses.
    pub secret_files: BTreeSet<PathBuf>,
    /// What is valid, but probably not meant.
    pub warnings: Vec<Warning>,
}

impl Project {
    /// Returns the active services, sorted by name.
    pub fn services(&self) -> impl Iterator<Item = (&str, &Node)> {
        self.section("services")
    }

    /// Returns a service, active or not.
    #[must_use]
    pub fn declared(&self, service: &str) -> Option<&Node> {
        self.root.at(&["services", service]).or_else(|| self.disabled.get(service))
    }

    /// Returns the objects below a top-level key such as `volumes`, sorted by name.
    pub fn section<'a>(&'a self, key: &str) -> impl Iterator<Item = (&'a str, &'a Node)> + use<'a> {
        self.root.entries_of(key)
    }

    /// Returns the value of the variable that one of the `secrets` or `configs` names with `environment`, if it is set.
    /// It may come from the `.env` of an included project.
    #[must_use]
    pub fn variable_of(&self, section: &str, name: &str) -> Option<&str> {
        let variable = self.root.at(&[section, name, "environment"])?;
        variable.scope.as_ref()?.get(variable.as_str()?).map(String::as_str)
    }

    /// Returns the profiles of all services, active or not.
    #[must_use]
    pub fn profiles(&self) -> BTreeSet<&str> {
        self.services().map(|(_, service)| service).chain(self.disabled.values()).flat_map(profiles_of).collect()
    }

    /// Disables all but these services and, if asked, those that they depend on. Dependencies on the others are removed,
    /// as is what only the others use. Without names, nothing changes.
    ///
    /// # Errors
    ///
    /// When a name is not that of an active service.
    pub fn select(&mut self, services: &[String], with_dependencies: bool) -> Result<(), Error> {
        if services.is_empty() {
            return Ok(());
        }
        let mut selected = BTreeSet::new();
        let mut pending: Vec<&str> = services.iter().map(String::as_str).collect();
        while let Some(name) = pending.pop() {
            let dependencies = self.service(name, None)?.entries_of("depends_on").map(|(name, _)| name);
            if selected.insert(name.to_owned()) && with_dependencies {
                pending.extend(dependencies.filter(|name| !self.disabled.contains_key(*name)));
            }
        }
        self.disabled.extend(self.root.extract("services", |name, _| !selected.contains(name)));
        for service in self.root.find_mut("services.*") {
            service.extract("depends_on", |name, _| !selected.contains(name));
        }
        self.remove_unused();
        Ok(())
    }

    /// Returns an active service, or an error that points to where it was named.
    pub(crate) fn service(&self, name: &str, named_at: Option<&Location>) -> Result<&Node, Error> {
        self.root.at(&["services", name]).ok_or_else(|| {
            let message = match self.disabled.get(name).and_then(|service| profiles_of(service).next()) {
                Some(profile) => format!("the service `{name}` is not active: add --profile {profile}"),
                None => {
                    format!("there is no service `{name}`{}", suggestion(name, self.services().map(|(name, _)| name)))
                }
            };
            Error::new(named_at, message)
        })
    }

    /// Disables the services that are neither in one of these profiles nor in one that a `named` service needs.
    pub(crate) fn apply_profiles(&mut self, profiles: Vec<String>, named: &[String]) {
        let mut profiles = BTreeSet::from_iter(profiles);
        let named = named.iter().filter_map(|name| self.root.at(&["services", name]));
        let needed: Vec<_> = named.filter(|service| !is_active(service, &profiles)).flat_map(profiles_of).collect();
        profiles.extend(needed.into_iter().map(str::to_owned));
        self.disabled = self.root.extract("services", |_, service| !is_active(service, &profiles));
    }

    /// Removes the top-level objects that no active service uses.
    pub(crate) fn remove_unused(&mut self) {
        let used = self.services().flat_map(|(_, service)| references(service));
        let used: BTreeSet<_> = used.map(|(section, name, _)| (section, name.to_owned())).collect();
        for section in RESOURCES {
            self.root.extract(section, |name, _| !used.contains(&(section, name.to_owned())));
        }
    }
}

/// Lists the top-level objects that a service uses: the section, the name, and the node that names it.
pub(crate) fn references(service: &Node) -> Vec<(&'static str, &str, &Node)> {
    let mut references = Vec::new();
    for section in ["networks", "models"] {
        references.extend(service.entries_of(section).map(|(name, node)| (section, name, node)));
    }
    for section in ["volumes", "secrets", "configs"] {
        let owners = [service].into_iter().chain(service.get("build"));
        let items = owners.flat_map(|owner| owner.items_of(section));
        let items = items.filter(|item| item.str_of("type").is_none_or(|kind| kind == "volume"));
        references.extend(items.filter_map(|item| Some((section, item.str_of("source")?, item))));
    }
    references
}

fn profiles_of(service: &Node) -> impl Iterator<Item = &str> {
    service.items_of("profiles").iter().filter_map(Node::as_str)
}

fn is_active(service: &Node, profiles: &BTreeSet<String>) -> bool {
    !service.has("profiles") || profiles.contains("*") || profiles_of(service).any(|profile| profiles.contains(profile))
}
