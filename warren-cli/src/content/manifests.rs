//! The objects of one `apply`, and their errors with files and lines.

pub(crate) mod sources;

use std::collections::{HashMap, hash_map::Entry};

use tonic::{Code, Status};
use warren_manifest::{Document, Invalid, Object, Source, referent, warnings};
use warren_proto::{
    details::{Details, Violation},
    v1::{self, Cause, ObjectName},
};
use warren_spec::Stack;

use crate::{error::Error, output};
use sources::{common_stack, refusal};

/// Parsed documents.
#[derive(Default)]
pub(crate) struct Manifests {
    pub(crate) stack: Stack,
    objects: Vec<(Source, Object)>,
    /// Positions in `objects`.
    index: HashMap<ObjectName, usize>,
    /// Errors of the documents that are not among `objects`.
    errors: Vec<String>,
    /// Names of the objects that could not be parsed.
    unparsed: Vec<String>,
}

impl Manifests {
    /// Parses all documents, and collects their errors. Fails only if they are not of one stack.
    pub(crate) fn parse(sources: Vec<Source>, given: Option<&Stack>) -> Result<Self, Error> {
        let documents: Vec<_> = sources.iter().map(warren_manifest::read).collect();
        let identities =
            sources.iter().zip(&documents).filter_map(|(source, it)| Some((source, it.identity.as_ref()?)));
        let mut parsed = Self { stack: common_stack(identities, given)?, ..Self::default() };
        for (source, Document { which, identity, object }) in sources.into_iter().zip(documents) {
            match object {
                Ok(object) => parsed.add(source, object),
                Err(invalid) => {
                    parsed.errors.extend(invalid.iter().map(|invalid| invalid.shown(&source, &which)));
                    parsed.unparsed.extend(identity.map(|identity| identity.name.name));
                }
            }
        }
        Ok(parsed)
    }

    fn add(&mut self, source: Source, object: Object) {
        match self.index.entry(object.name()) {
            Entry::Occupied(known) => {
                let invalid = Invalid::new("metadata.name", "is given twice");
                self.errors.push(invalid.shown(&source, &known.key().to_string()));
            }
            Entry::Vacant(free) => {
                free.insert(self.objects.len());
                self.objects.push((source, object));
            }
        }
    }

    pub(crate) fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Returns the objects in the order of the files.
    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.objects.iter().map(|(_, object)| object)
    }

    pub(crate) fn get(&self, name: &ObjectName) -> Option<&Object> {
        self.index.get(name).map(|&at| &self.objects[at].1)
    }

    pub(crate) fn request(&self) -> v1::ApplyRequest {
        let objects = self.objects().map(|object| v1::Object { spec: Some(object.clone()) }).collect();
        v1::ApplyRequest { stack: self.stack.to_proto(), objects, ..Default::default() }
    }

    /// Warns of what is valid, but probably a mistake.
    pub(crate) fn warn(&self) {
        for (source, object) in &self.objects {
            for warning in warnings(source, object) {
                output::warn(&warning.shown(source, &object.name().to_string()));
            }
        }
    }

    /// Converts the manager's error about [`Self::request`].
    pub(crate) fn refused(&self, status: Status) -> Error {
        let Details { violations, omitted, .. } = Details::of(&status);
        let names_fields = status.code() == Code::InvalidArgument && !violations.is_empty();
        if names_fields || self.has_errors() { self.invalid(&violations, omitted) } else { status.into() }
    }

    /// Returns the documents' own errors, and those that the manager has found in [`Self::request`].
    pub(crate) fn invalid(&self, violations: &[Violation], omitted: usize) -> Error {
        let found = violations.iter().filter_map(|violation| self.shown(violation));
        refusal(self.errors.iter().cloned().chain(found).collect(), omitted)
    }

    /// Formats a violation; `None` if it only follows from an error of another document.
    fn shown(&self, violation: &Violation) -> Option<String> {
        let Some(((source, object), field)) = self.locate(&violation.field) else {
            return (!self.has_errors()).then(|| format!("{}: {}", violation.field, violation.why));
        };
        let is_unparsed = |referent: ObjectName| self.unparsed.contains(&referent.name);
        if violation.cause == Cause::UnknownReference && referent(field, object).is_some_and(is_unparsed) {
            return None;
        }
        let violation = Violation { field: field.to_owned(), ..violation.clone() };
        Some(warren_manifest::refused(&violation, object, source).shown(source, &object.name().to_string()))
    }

    /// Splits a path like `objects[2].spec.name` into the object and the path within it.
    fn locate<'a>(&self, path: &'a str) -> Option<(&(Source, Object), &'a str)> {
        let (index, field) = path.strip_prefix("objects[")?.split_once(']')?;
        Some((self.objects.get(index.parse::<usize>().ok()?)?, field.trim_start_matches('.')))
    }
}
