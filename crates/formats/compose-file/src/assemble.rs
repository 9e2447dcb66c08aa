//! Merges the documents of a project into one tree, following `include` and `extends`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    env_files,
    error::{Error, Location, Within as _, suggestion},
    node::{Node, Value, Variables},
    paths::{self, Base},
    reader::{MAX_DEPTH, NODE_BYTES, Reader},
    schema::{EXTENDS, INCLUDE, PROJECT, RESOURCES, SERVICE},
    template, yaml,
};

/// Assembles one project. An included one has its own directory and variables, and so its own assembler.
pub(crate) struct Assembler<'a> {
    pub(crate) base: Base<'a>,
    pub(crate) variables: Arc<Variables>,
    /// The files whose `include` led here, outermost first.
    pub(crate) includers: &'a [&'a Path],
    pub(crate) reader: &'a mut Reader,
}

/// The interpolated documents of the files that `extends` has named.
type Templates = BTreeMap<PathBuf, Vec<Node>>;

impl Assembler<'_> {
    /// Returns the merged documents, in the long syntax and with absolute paths.
    pub(crate) fn assemble(mut self, documents: Vec<Node>, location: &Location) -> Result<Node, Error> {
        let mut root = Node::new(Value::EMPTY_MAP, location.clone());
        let mut templates = Templates::new();
        for mut document in documents {
            template::interpolate_tree(&mut document, &self.variables, self.reader)?;
            PROJECT.expand(&mut document, self.reader)?;
            let mut document = self.with_includes(document)?;
            self.extend_services(&mut document, &mut templates)?;
            PROJECT.merge(&mut root, document);
        }
        root.clear_tags();
        self.base.resolve_project(&mut root, self.reader)?;
        self.bind_variables(&mut root)?;
        Ok(root)
    }

    /// Binds what uses variables without interpolation to those of this project.
    fn bind_variables(&mut self, root: &mut Node) -> Result<(), Error> {
        for service in root.find_mut("services.*") {
            env_files::pass_through(service, "environment", &self.variables, self.reader)?;
        }
        for pattern in ["services.*.env_file.*", "secrets.*.environment", "configs.*.environment"] {
            for node in root.find_mut(pattern) {
                node.scope.get_or_insert_with(|| Arc::clone(&self.variables));
            }
        }
        Ok(())
    }

    /// Merges a document over the projects that it includes, and each of those over the ones after it.
    fn with_includes(&mut self, mut document: Node) -> Result<Node, Error> {
        let Some(mut includes) = document.remove("include") else { return Ok(document) };
        INCLUDE.convert(&mut includes).within("include")?;
        for include in includes.items() {
            let mut project = self.include(include)?;
            let mut merged = document.here(Value::EMPTY_MAP);
            for section in RESOURCES.into_iter().chain(["services"]) {
                if let Some(objects) = project.remove(section) {
                    merged.insert(section, objects);
                }
            }
            PROJECT.merge(&mut merged, document);
            document = merged;
        }
        Ok(document)
    }

    fn include(&mut self, include: &Node) -> Result<Node, Error> {
        let location = &include.location;
        let includers = [self.includers, &[&*location.file]].concat();
        if includers.len() > MAX_DEPTH {
            return Err(include.error(format!("`include` is nested more than {MAX_DEPTH} levels deep")));
        }
        let outer = self.base.directory;
        let local_paths = |key| -> Result<Vec<PathBuf>, Error> {
            include.items_of(key).iter().map(|path| local_path(outer, path).within("include")).collect()
        };

        let files = local_paths("path")?;
        let mut documents = Vec::new();
        for file in &files {
            let source = self.reader.read(file, Some(location)).within("include")?;
            if includers.contains(&&*source.name) {
                let chain: Vec<_> = includers.iter().map(|file| file.to_string_lossy()).collect();
                let (chain, again) = (chain.join(" -> "), source.name.display());
                return Err(include.error(format!("files include each other in a cycle: {chain} -> {again}")));
            }
            documents.extend(yaml::parse(&source, self.reader)?);
        }
        let directory = match (include.str_of("project_directory").filter(|path| !path.is_empty()), files.first()) {
            (Some(directory), _) => paths::join(outer, directory),
            (None, Some(file)) => paths::parent(file),
            (None, None) => outer.to_owned(),
        };

        let bytes = self.variables.iter().map(|(name, value)| NODE_BYTES + name.len() + value.len());
        self.reader.charge(bytes.sum(), location)?;
        let mut variables = Variables::clone(&self.variables);
        let named = local_paths("env_file")?;
        let files = if named.is_empty() { env_files::default_in(&directory) } else { named };
        env_files::add_variables(&files, Some(location), &mut variables, self.reader)?;

        let inner = Assembler {
            base: Base { directory: &directory, home: self.base.home },
            variables: Arc::new(variables),
            includers: &includers,
            reader: self.reader,
        };
        inner.assemble(documents, location)
    }

    fn extend_services(&mut self, document: &mut Node, templates: &mut Templates) -> Result<(), Error> {
        let mut extended = BTreeMap::new();
        for (name, service) in document.entries_of("services").filter(|(_, service)| service.get("extends").is_some()) {
            extended.insert(name.to_owned(), self.extend(name, service.clone(), document, templates)?);
        }
        for (name, service) in document.entries_of_mut("services") {
            if let Some(extended) = extended.remove(name) {
                service.value = extended.value;
            }
        }
        Ok(())
    }

    /// Merges a service of `document` over the chain of services that it extends.
    fn extend(
        &mut self,
        name: &str,
        mut service: Node,
        document: &Node,
        templates: &mut Templates,
    ) -> Result<Node, Error> {
        // The service at the end of the chain, and its file unless that is `document`.
        let (mut name, mut file) = (name.to_owned(), None::<PathBuf>);
        let (mut visited, mut heirs) = (Vec::new(), Vec::new());
        while let Some(mut extends) = service.remove("extends").filter(|extends| !extends.is_null()) {
            let key = format!("services.{name}.extends");
            EXTENDS.convert(&mut extends).within(&key)?;
            visited.push((name, file.clone()));
            name = extends.str_of("service").unwrap_or_default().to_owned();
            if let Some(path) = extends.get("file") {
                let directory = file.as_deref().and_then(Path::parent).unwrap_or(self.base.directory);
                let path = local_path(directory, path).within(&key)?;
                if !templates.contains_key(&path) {
                    templates.insert(path.clone(), self.read_template(&path, &extends.location, &key)?);
                }
                file = Some(path);
            }
            if visited.contains(&(name.clone(), file.clone())) {
                let chain = visited.into_iter().map(|(name, _)| name).collect::<Vec<_>>().join(" -> ");
                return Err(extends.error(format!("services extend each other in a cycle: {chain} -> {name}")));
            }
            if visited.len() > MAX_DEPTH {
                return Err(extends.error(format!("`extends` is nested more than {MAX_DEPTH} levels deep")));
            }
            let documents = file.as_ref().map_or(std::slice::from_ref(document), |file| &templates[file]);
            heirs.push(service);
            service = self.copy_service(&name, documents, &extends.location, &key)?;
            if let Some(directory) = file.as_deref().and_then(Path::parent) {
                Base { directory, home: self.base.home }.resolve_service(&mut service, self.reader)?;
            }
        }
        for heir in heirs.into_iter().rev() {
            service.clear_tags();
            SERVICE.merge(&mut service, Node { tag: None, ..heir });
        }
        Ok(service)
    }

    fn read_template(&mut self, path: &Path, location: &Location, key: &str) -> Result<Vec<Node>, Error> {
        let source = self.reader.read(path, Some(location)).within(key)?;
        let mut documents = yaml::parse(&source, self.reader)?;
        for document in &mut documents {
            template::interpolate_tree(document, &self.variables, self.reader)?;
        }
        Ok(documents)
    }

    /// Returns the expanded service that the `extends` at `key` names. The rest of its file need not be valid.
    fn copy_service(&mut self, name: &str, documents: &[Node], location: &Location, key: &str) -> Result<Node, Error> {
        let sections = || documents.iter().filter_map(|document| document.get("services"));
        if !sections().any(|services| services.has(name)) {
            let hint = suggestion(name, sections().flat_map(Node::entries).map(|(name, _)| name));
            return Err(location.error(format!("the file has no service `{name}`{hint}"))).within(key);
        }
        let mut service = Node::new(Value::EMPTY_MAP, location.clone());
        for part in sections().filter_map(|services| services.get(name)) {
            let mut part = self.reader.copy(part, location)?;
            SERVICE.expand(&mut part, self.reader).within(name).within("services")?;
            SERVICE.merge(&mut service, part);
        }
        Ok(service)
    }
}

fn local_path(directory: &Path, path: &Node) -> Result<PathBuf, Error> {
    let text = path.require_str()?;
    if paths::is_remote(text) {
        return Err(path.error("files in Git repositories and registries are not supported: use a local copy"));
    }
    Ok(paths::join(directory, text))
}
