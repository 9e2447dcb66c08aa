//! Reads the documents of a file.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;
use warren_proto::v1::{self, ObjectKind, SecretKind, object::Spec as Object};

use crate::{
    data::{CertificateSpec, SecretSpec, VolumeSpec},
    head::{Head, Identity, spec},
    ingress::IngressSpec,
    invalid::{self, Invalid, Source},
    scan,
    service::{JobSpec, ServiceSpec},
    shape::{Shape, to_value},
    values::Pairs,
};

/// A parsed document.
#[derive(Clone, Debug)]
pub struct Document<E = Vec<Invalid>> {
    /// Kind and name for messages, like `service web`; empty if they cannot be read.
    pub which: String,
    /// The object that it is about, also if its spec is invalid.
    pub identity: Option<Identity>,
    /// The object, or all errors that are found, at most 20.
    pub object: Result<Object, E>,
}

/// Splits a file into its documents, each with the number of lines before it. Empty documents are left out.
pub fn documents(text: &str) -> impl Iterator<Item = (u64, String)> {
    // Some editors write a byte order mark.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut lines = (0..).zip(text.lines()).peekable();
    let all = std::iter::from_fn(move || {
        let (lines_before, first) = lines.next()?;
        let mut document = format!("{}\n", after_marker(first).unwrap_or(first));
        while let Some((_, line)) = lines.next_if(|(_, line)| after_marker(line).is_none()) {
            document.extend([line, "\n"]);
        }
        Some((lines_before, document))
    });
    // Comments and directives alone are not a document: a directive applies to the next one.
    let says_nothing =
        |line: &str| line.trim().is_empty() || line.trim_start().starts_with('#') || line.starts_with('%');
    all.filter(move |(_, document)| !document.lines().all(says_nothing))
}

/// If a line separates documents, returns the text after its marker, which belongs to the next one.
fn after_marker(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("---").or_else(|| line.strip_prefix("..."))?.trim_end();
    (rest.is_empty() || rest.starts_with([' ', '\t'])).then_some(rest)
}

/// Reads which object a document is about. Its spec need not be complete, but a misspelt `external` is an error.
pub fn identity(source: &Source) -> Result<Identity, Invalid> {
    fn is_external<T: DeserializeOwned + Serialize>(source: &Source) -> Result<bool, Invalid> {
        Ok(json!(spec::<Option<T>>(source)?)["external"] == true)
    }

    scan::check(&source.text)?;
    let identity = Head::of(source)?.identity()?;
    let external = match identity.name.kind() {
        ObjectKind::Volume => is_external::<VolumeSpec>(source)?,
        ObjectKind::Certificate => is_external::<CertificateSpec>(source)?,
        ObjectKind::Secret | ObjectKind::Config => is_external::<SecretSpec>(source)?,
        ObjectKind::Service | ObjectKind::Job | ObjectKind::Ingress | ObjectKind::Unspecified => false,
    };
    Ok(Identity { external, ..identity })
}

/// Parses a document.
#[must_use]
pub fn read(source: &Source) -> Document {
    if let Err(invalid) = scan::check(&source.text) {
        return Document { which: String::new(), identity: None, object: Err(vec![invalid]) };
    }
    let Document { which, identity, object } = parse(source);
    Document { which, identity, object: object.map_err(|first| all_errors(source, first)) }
}

/// Returns the errors of a document, given the first.
fn all_errors(source: &Source, mut next: Invalid) -> Vec<Invalid> {
    /// Maximum number of reported errors.
    const MOST: usize = 20;
    // An invisible character is the cause if the error goes away without it.
    for (cause, text) in scan::respaced(&source.text) {
        if parse(&Source { text, ..source.clone() }).object.err().as_ref() != Some(&next) {
            return vec![cause];
        }
    }
    let (mut invalid, mut rest) = (Vec::new(), source.clone());
    loop {
        // To find more errors, the invalid field is removed and the rest is parsed again. For a missing field, the map
        // that lacks it is removed; nothing useful is left if that is the document, `metadata` or `spec`.
        let is_all = next.is_missing && next.path.matches('.').count() < 2;
        let shorter = invalid::without(&rest, &next).filter(|_| !is_all);
        invalid.push(next);
        let is_left = |rest: &Source| documents(&rest.text).next().is_some();
        let Some(shorter) = shorter.filter(|rest| invalid.len() < MOST && is_left(rest)) else { break };
        let Err(another) = parse(&shorter).object else { break };
        // A field that was removed above is not reported as missing, nor what contained it as empty.
        let follows = |known: &Invalid| match known.path.strip_prefix(another.path.as_str()) {
            Some("") => another.is_missing,
            Some(rest) => rest.starts_with(['.', '[']),
            None => known.path.is_empty() && another.is_missing,
        };
        if invalid.iter().any(follows) {
            break;
        }
        (next, rest) = (another, shorter);
    }
    invalid
}

/// Parses a document up to its first error.
fn parse(source: &Source) -> Document<Invalid> {
    let (mut which, mut identity) = (String::new(), None);
    let object = Head::of(source).and_then(|head| {
        which = format!("{} {}", head.kind.to_lowercase(), head.metadata.name);
        let identity = identity.insert(head.identity()?);
        let object = object(source, &identity.name, head.metadata.labels.unwrap_or_default())?;
        identity.external = object.is_none();
        Ok(object.unwrap_or_else(|| Object::External(identity.name.clone())))
    });
    Document { which, identity, object: object.map_err(|invalid| invalid.located(source)) }
}

/// Parses the spec of an object; `None` if it is external.
fn object(source: &Source, name: &v1::ObjectName, labels: Pairs) -> Result<Option<Object>, Invalid> {
    let (kind, name) = (name.kind(), name.name.clone());
    Ok(match kind {
        ObjectKind::Service => {
            Some(Object::Service(v1::ServiceSpec { name, labels, ..proto::<ServiceSpec>(spec(source)?)? }))
        }
        ObjectKind::Job => Some(Object::Service(v1::ServiceSpec { name, labels, ..proto::<JobSpec>(spec(source)?)? })),
        ObjectKind::Ingress => {
            Some(Object::Ingress(v1::IngressSpec { name, labels, ..proto::<IngressSpec>(spec(source)?)? }))
        }
        ObjectKind::Volume => unless_external(spec::<Option<VolumeSpec>>(source)?.unwrap_or_default(), &labels)?
            .map(|volume| Object::Volume(v1::CreateVolumeRequest { name, labels, ..volume })),
        ObjectKind::Certificate => unless_external::<CertificateSpec>(spec(source)?, &labels)?
            .map(|spec| Object::Certificate(v1::TlsCertificateSpec { name, labels, ..spec })),
        ObjectKind::Secret | ObjectKind::Config | ObjectKind::Unspecified => {
            let kind = if kind == ObjectKind::Config { SecretKind::Config } else { SecretKind::Secret }.into();
            unless_external::<SecretSpec>(spec(source)?, &labels)?
                .map(|secret| Object::Secret(v1::CreateSecretRequest { kind, name, labels, ..secret }))
        }
    })
}

fn proto<T: Shape>(spec: T) -> Result<T::Proto, Invalid> {
    spec.read().map_err(|invalid| invalid.below("spec"))
}

fn unless_external<T: Shape + Serialize>(spec: T, labels: &Pairs) -> Result<Option<T::Proto>, Invalid> {
    match to_value(&spec) {
        fields if fields["external"] != true => proto(spec).map(Some),
        fields if fields == json!({"external": true}) && labels.is_empty() => Ok(None),
        _ => Err(Invalid::new("spec.external", "cannot be combined with labels or other fields of the spec")),
    }
}

#[cfg(test)]
mod tests {
    use super::{Object, Source, documents, read};

    #[test]
    fn every_yaml_document_of_a_file_is_read() {
        let texts = |text: &str| documents(text).map(|(_, text)| text.trim().to_owned()).collect::<Vec<_>>();
        assert_eq!(texts("a: 1\n---\nb: 2\n"), ["a: 1", "b: 2"]);
        assert_eq!(texts("--- {a: 1}\n--- {b: 2}\n---\nc: 3"), ["{a: 1}", "{b: 2}", "c: 3"]);
        assert_eq!(texts("---\ta: 1\n...\n--- # only words\nb: 2"), ["a: 1", "# only words\nb: 2"]);
        assert_eq!(texts("a: |\n  --- inside\n  ----\n----x"), ["a: |\n  --- inside\n  ----\n----x"]);
        assert_eq!(texts("# nothing\n---\n\n--- \n"), Vec::<String>::new());
        assert_eq!(texts("\u{feff}# words\n---\na: 1"), ["a: 1"]);
        assert_eq!(texts("%YAML 1.1\n---\na: 1"), ["a: 1"]);
        assert_eq!(texts("a: 1\n...\nb: 2"), ["a: 1", "b: 2"]);
        // Each document has the number of lines before it.
        assert_eq!(documents("a: 1\n--- {b: 2}\n").nth(1).expect("a second document").0, 1);
    }

    /// Without its only field, the document is empty, which is no error of its own.
    #[test]
    fn a_document_with_one_unknown_field_has_one_error() {
        let source = Source { file: "-".into(), lines_before: 0, text: "# a comment\nfoo: 1\n".to_owned() };
        let invalid = read(&source).object.expect_err("an unknown field");
        assert_eq!(invalid.iter().map(|invalid| invalid.path.as_str()).collect::<Vec<_>>(), ["foo"], "{invalid:?}");
    }

    #[test]
    fn the_service_of_a_path_can_be_written_as_in_kubernetes() {
        let parsed = |path: &str| {
            let spec = format!("{{rules: [{{paths: [{{path: /, {path}}}]}}]}}");
            let text = format!("apiVersion: warren.io/v1\nkind: Ingress\nmetadata: {{name: shop}}\nspec: {spec}\n");
            match read(&Source { file: "-".into(), lines_before: 0, text }).object {
                Ok(Object::Ingress(spec)) => Ok(spec),
                Ok(other) => panic!("not an ingress: {other:?}"),
                Err(invalid) => Err(format!("{}: {}", invalid[0].path, invalid[0].why)),
            }
        };
        let expected = parsed("serviceName: web, servicePort: 80").expect("valid");
        for path in [
            "service: web, port: 80",
            "backend: {service: web, port: 80}",
            "backend: {serviceName: web, servicePort: 80}",
            "backend: {service: {name: web, port: {number: 80}}}",
        ] {
            assert_eq!(parsed(path).as_ref(), Ok(&expected), "{path}");
        }
        let several = parsed("backends: [{serviceName: web, servicePort: 80}]").expect("valid");
        assert_eq!(several, parsed("backends: [{service: web, port: 80}]").expect("valid"));
        for (path, why) in [
            ("backend: {service: web}", "must have one port"),
            ("backend: {service: {name: web, port: {number: 80}}, port: 81}", "must have one port"),
            ("backend: {service: web, port: 80}, port: 80", "is not allowed together"),
            ("backend: {service: {name: web, port: {name: http}}}", "unknown field `name`"),
        ] {
            let message = parsed(path).expect_err(path);
            assert!(message.starts_with("spec.rules[0].paths[0].backend") && message.contains(why), "{message}");
        }
    }

    #[test]
    fn a_certificate_has_hosts_or_is_given_in_pem() {
        let parsed = |spec: &str| {
            let text = format!("apiVersion: warren.io/v1\nkind: Certificate\nmetadata: {{name: shop}}\nspec: {spec}\n");
            let super::Document { which, object: parsed, .. } =
                read(&Source { file: "-".into(), lines_before: 0, text });
            assert_eq!(which, "certificate shop");
            match parsed {
                Ok(Object::Certificate(spec)) => spec,
                other => panic!("not a certificate: {other:?}"),
            }
        };
        let requested = parsed("{hosts: [a.example, b.example], email: admin@a.example}");
        assert_eq!((requested.hosts.len(), requested.email.as_str()), (2, "admin@a.example"));
        let own = parsed("\n  certificate: |\n    -----BEGIN\n  privateKey: |\n    -----KEY");
        assert_eq!(
            (own.certificate.as_slice(), own.private_key.as_slice()),
            (&b"-----BEGIN\n"[..], &b"-----KEY\n"[..])
        );
    }
}
