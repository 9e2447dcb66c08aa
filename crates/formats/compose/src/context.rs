//! The inputs of a translation, and what it has produced so far.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    path::PathBuf,
};

use warren_compose_file::{Node, Project};
use warren_proto::v1::{self, object::Spec};

use crate::{
    deployed::Deployed,
    facts::{Facts, Needs},
    field::{Field, Journal},
    names::{self, PROJECT_LABEL, SERVICE_LABEL},
    relations::{self, PathUsage, Relations},
    report::{Note, Origin, Translation},
};

/// A project that is being translated.
pub(crate) struct Context<'a> {
    pub(crate) project: &'a Project,
    pub(crate) facts: &'a Facts,
    pub(crate) deployed: Deployed<'a>,
    pub(crate) relations: Relations<'a>,
    pub(crate) root: Field<'a>,
    /// The facts that have been asked for.
    pub(crate) needs: Needs,
    pub(crate) output: Translation,
    service_names: BTreeMap<String, String>,
    /// The values of `service_names`.
    taken_names: BTreeSet<String>,
    /// Where the output has the objects of each name.
    positions: HashMap<v1::ObjectName, Vec<usize>>,
    noted: HashSet<Note>,
    /// What has been worked out about the project's paths.
    pub(crate) path_usage: HashMap<PathBuf, PathUsage>,
    /// The keys of the volumes that get each name.
    pub(crate) volume_keys: HashMap<String, Vec<&'a str>>,
    /// The services so far that have each alias, with their networks.
    pub(crate) aliases: HashMap<String, Vec<(String, Vec<String>)>>,
}

/// A service that is being translated.
pub(crate) struct Draft<'a> {
    /// Its name in the project.
    pub(crate) name: &'a str,
    pub(crate) source: Field<'a>,
    /// Without its container.
    pub(crate) spec: v1::ServiceSpec,
    pub(crate) container: v1::ContainerSpec,
    /// Whether the image only stands in for one that has yet to be built.
    pub(crate) is_unbuilt: bool,
    /// Whether it keeps its deployed image from a registry, whose tag may name another one by now.
    pub(crate) keeps_image: bool,
    pub(crate) notes: Vec<String>,
    pub(crate) origins: Vec<(String, Origin)>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(project: &'a Project, facts: &'a Facts, journal: &'a Journal) -> Self {
        let service_names = names::service_names(project);
        let mut context = Self {
            project,
            facts,
            deployed: Deployed::new(&facts.deployed),
            relations: Relations::default(),
            root: Field::root(&project.root, journal),
            needs: Needs { withheld: project.secret_files.clone(), ..Needs::default() },
            output: Translation { stack: names::stack_name(&project.name), ..Default::default() },
            taken_names: service_names.values().cloned().collect(),
            service_names,
            positions: HashMap::new(),
            noted: HashSet::new(),
            path_usage: HashMap::new(),
            volume_keys: HashMap::new(),
            aliases: HashMap::new(),
        };
        for (name, service) in Vec::from_iter(context.all_services()) {
            context.relations.add(project, name, &service);
        }
        for (key, definition) in context.root.entries("volumes") {
            let name = context.defined_name(key, &definition);
            context.volume_keys.entry(name).or_default().push(key);
        }
        context
    }

    pub(crate) fn draft(&self, name: &'a str, source: Field<'a>) -> Draft<'a> {
        let spec = v1::ServiceSpec { name: self.service_name(name), labels: self.labels(name), ..Default::default() };
        let (container, notes, origins) = Default::default();
        Draft { name, source, spec, container, is_unbuilt: false, keeps_image: false, notes, origins }
    }

    /// Returns Warren's name for a service of the project.
    pub(crate) fn service_name(&self, name: &str) -> String {
        self.service_names.get(name).map_or(name, String::as_str).to_owned()
    }

    /// Returns the repository of the image that a service builds.
    pub(crate) fn repository(&self, service: &str) -> String {
        format!("localhost/{}-{}", self.output.stack, self.service_name(service))
    }

    /// Whether Warren has this name for a service of the project.
    pub(crate) fn is_service_name(&self, name: &str) -> bool {
        self.taken_names.contains(name)
    }

    /// Returns the labels of the objects that are made for a service.
    pub(crate) fn labels(&self, service: &str) -> BTreeMap<String, String> {
        [(PROJECT_LABEL.to_owned(), self.project.name.clone()), (SERVICE_LABEL.to_owned(), service.to_owned())].into()
    }

    /// Returns all services, including disabled ones: which are selected must not change how one is translated.
    pub(crate) fn all_services(&self) -> impl Iterator<Item = (&'a str, Field<'a>)> {
        let disabled = self.project.disabled.iter().map(|(name, node)| (name.as_str(), node));
        let all = self.project.services().chain(disabled);
        all.map(|(name, node)| (name, self.root.child(&format!("services.{name}"), node)))
    }

    pub(crate) fn service(&self, name: &str) -> Option<Field<'a>> {
        let node = self.project.root.at(&["services", name]).or_else(|| self.project.disabled.get(name))?;
        Some(self.root.child(&format!("services.{name}"), node))
    }

    /// Returns the top-level definition that `user` refers to.
    pub(crate) fn definition(&self, section: &str, name: &str, user: &Field<'_>) -> Option<Field<'a>> {
        let definition = self.root.get(section).and_then(|all| all.entry(name));
        user.require(definition, &format!("{name:?} is not defined: add it to the top-level key {section}"))
    }

    /// Returns the `name` of a definition, or its key if that is only Compose's default: a stack needs no prefix.
    pub(crate) fn defined_name(&self, key: &str, definition: &Field<'_>) -> String {
        let is_chosen =
            |name: &String| definition.node.flag("external") || *name != format!("{}_{key}", self.project.name);
        definition.text("name").filter(is_chosen).unwrap_or_else(|| key.to_owned())
    }

    /// Whether a path belongs to the project, as opposed to a machine.
    pub(crate) fn is_project_path(&self, path: &Node) -> bool {
        relations::is_project_path(self.project, path)
    }

    /// Adds an object, unless it is there already. `origins` are those of its fields.
    pub(crate) fn add(&mut self, spec: Spec, source: &Field<'_>, origins: Vec<(String, Origin)>) {
        let namesakes = self.positions.entry(spec.name()).or_default();
        let object = v1::Object { spec: Some(spec) };
        if namesakes.iter().any(|&position| self.output.objects[position] == object) {
            return;
        }
        namesakes.push(self.output.objects.len());
        let path = format!("objects[{}]", self.output.objects.len());
        self.output.origins.extend(origins.into_iter().map(|(field, origin)| (format!("{path}.{field}"), origin)));
        self.output.origins.insert(path, source.origin());
        self.output.objects.push(object);
    }

    pub(crate) fn note(&mut self, kind: v1::ObjectKind, name: &str, text: String) {
        let note = Note { object: v1::ObjectName::new(kind, name), text };
        if self.noted.insert(note.clone()) {
            self.output.notes.push(note);
        }
    }
}

impl Draft<'_> {
    /// Records where a field of the spec, like `ports[0]`, comes from.
    pub(crate) fn trace(&mut self, field: &str, source: &Field<'_>) {
        self.origins.push((format!("spec.{field}"), source.origin()));
    }

    pub(crate) fn is_job(&self) -> bool {
        self.spec.job.is_some()
    }

    pub(crate) fn has_own_network(&self) -> bool {
        !matches!(self.container.network(), v1::NetworkMode::Host | v1::NetworkMode::None)
    }

    pub(crate) fn has_several_containers(&self) -> bool {
        // The fields of `x-warren` are set last, and an invalid one is refused then.
        let max = self.source.peek("x-warren.autoscale.max").map(|max| max.node);
        let max = max.and_then(|max| max.as_i64().or_else(|| max.as_str()?.parse().ok()));
        match self.spec.mode {
            Some(v1::service_spec::Mode::Replicated(it)) => max.unwrap_or(it.replicas) > 1,
            Some(v1::service_spec::Mode::Global(_)) => true,
            None => false,
        }
    }
}

/// Returns the origins of an object's fields, given the key below `source` from which each is translated.
pub(crate) fn origins(source: &Field<'_>, keys: &[(&str, &str)]) -> Vec<(String, Origin)> {
    keys.iter().filter_map(|(field, key)| Some(((*field).to_owned(), source.peek(key)?.origin()))).collect()
}
