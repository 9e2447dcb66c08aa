//! Manifests: converts YAML documents to API requests, and services to manifests.
//!
//! An unknown key is an error that names its path, so that misspelt keys are not silently ignored.

mod head;
mod ingress;
mod invalid;
pub mod parse;
mod places;
mod scan;
mod shapes;
#[cfg(test)]
mod spellings;
mod warnings;
mod write;

pub use invalid::{Invalid, Source, camel_case, path_in_manifest};
pub use shapes::path_of_port;
pub use warnings::{stray_bytes, warnings};
pub use write::{manifest_of, manifest_of_ingress, time};

use serde::{Deserialize, de::DeserializeOwned};
use warren_proto::v1::{self, SecretKind};

use head::Head;
use ingress::IngressSpec;
use shapes::{CertificateSpec, SecretSpec, ServiceSpec, VolumeSpec};

/// An object to apply.
#[derive(Clone, Debug)]
pub enum Object {
    /// A service.
    Service(Box<v1::ServiceSpec>),
    /// A secret or config. The request's `request_id` is not set yet.
    Secret(v1::CreateSecretRequest),
    /// A volume. The request's `request_id` is not set yet.
    Volume(v1::CreateVolumeRequest),
    /// An ingress.
    Ingress(Box<v1::IngressSpec>),
    /// A certificate.
    Certificate(v1::TlsCertificateSpec),
}

impl Object {
    /// Returns the object's kind and name, like `service web`.
    #[must_use]
    pub fn name(&self) -> String {
        match self {
            Self::Service(spec) => format!("service {}", spec.name),
            Self::Secret(request) => format!("{} {}", kind_word(request.kind), request.name),
            Self::Volume(request) => format!("volume {}", request.name),
            Self::Ingress(spec) => format!("ingress {}", spec.name),
            Self::Certificate(spec) => format!("certificate {}", spec.name),
        }
    }
}

/// Returns the name of a secret's kind: `secret` or `config`.
#[must_use]
pub fn kind_word(kind: i32) -> &'static str {
    if kind == i32::from(SecretKind::Config) { "config" } else { "secret" }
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

/// Parses a document. Returns its kind and name, like `service web`, and the object or its errors.
///
/// # Errors
///
/// All errors that are found, at most 20, each with its path in the document if known.
pub fn object(source: &Source) -> (String, Result<Object, Vec<Invalid>>) {
    /// Maximum number of reported errors.
    const MOST: usize = 20;
    if let Err(invalid) = scan::check(&source.text) {
        return (String::new(), Err(vec![invalid]));
    }
    let (which, object) = parse_object(source);
    let mut next = match object {
        Ok(object) => return (which, Ok(object)),
        Err(first) => first,
    };
    // An invisible character is the cause if the error goes away without it.
    for (cause, text) in scan::respaced(&source.text) {
        if parse_object(&Source { text, ..source.clone() }).1.err().as_ref() != Some(&next) {
            return (which, Err(vec![cause]));
        }
    }
    let (mut invalid, mut rest) = (Vec::new(), source.clone());
    loop {
        // To find more errors, the invalid field is removed and the rest is parsed again. For a missing field, the map
        // that lacks it is removed; nothing useful is left if that is the document, `metadata` or `spec`.
        let is_all = next.why == invalid::MISSING && next.path.matches('.').count() < 2;
        let shorter = invalid::without(&rest, &next).filter(|_| !is_all);
        invalid.push(next);
        let is_left = |rest: &Source| documents(&rest.text).next().is_some();
        let Some(shorter) = shorter.filter(|rest| invalid.len() < MOST && is_left(rest)) else { break };
        let Err(another) = parse_object(&shorter).1 else { break };
        // A field that was removed above is not reported as missing, nor what contained it as empty.
        let follows = |known: &Invalid| match known.path.strip_prefix(another.path.as_str()) {
            Some("") => another.why == invalid::MISSING,
            Some(rest) => rest.starts_with(['.', '[']),
            None => known.path.is_empty() && another.why == invalid::MISSING,
        };
        if invalid.iter().any(follows) {
            break;
        }
        (next, rest) = (another, shorter);
    }
    (which, Err(invalid))
}

/// Parses a document. Returns its kind and name, and the object or the first error.
fn parse_object(source: &Source) -> (String, Result<Object, Invalid>) {
    let Head { api_version, kind, metadata } = match Head::of(source) {
        Ok(head) => head,
        Err(invalid) => return (String::new(), Err(invalid)),
    };
    let which = format!("{} {}", kind.to_lowercase(), metadata.name);
    if !matches!(api_version.as_str(), "warren.io/v1" | "v1") {
        let why = format!("{api_version:?} is not warren.io/v1");
        return (which, Err(Invalid::new("apiVersion", why)));
    }
    let (name, labels) = (metadata.name, metadata.labels);
    let object = match kind.to_ascii_lowercase().as_str() {
        "service" => {
            spec::<ServiceSpec>(source).and_then(|spec| Ok(Object::Service(Box::new(spec.into_proto(name, labels)?))))
        }
        word @ ("secret" | "config") => spec::<SecretSpec>(source).and_then(|spec| {
            let kind = if word == "secret" { SecretKind::Secret } else { SecretKind::Config };
            let (data, request_id) = (spec.value()?, String::new());
            Ok(Object::Secret(v1::CreateSecretRequest { kind: kind.into(), name, labels, data, request_id }))
        }),
        "volume" => spec::<Option<VolumeSpec>>(source)
            .map(|spec| Object::Volume(spec.unwrap_or_default().into_proto(name, labels))),
        "ingress" => spec::<IngressSpec>(source).and_then(|mut spec| {
            spec.flatten_backends()?;
            Ok(Object::Ingress(Box::new(spec.into_proto(name, labels))))
        }),
        "certificate" => spec::<CertificateSpec>(source).map(|spec| Object::Certificate(spec.into_proto(name, labels))),
        _ => {
            let why = format!("{kind:?} is not a kind: use Service, Secret, Config, Volume, Ingress or Certificate");
            Err(Invalid::new("kind", why))
        }
    };
    (which, object)
}

/// Parses the spec of a document.
fn spec<T: DeserializeOwned>(source: &Source) -> Result<T, Invalid> {
    #[derive(Deserialize)]
    struct Document<T> {
        spec: T,
    }

    invalid::parse(source).map(|document: Document<T>| document.spec)
}

#[cfg(test)]
mod tests {
    use super::{Object, Source, documents, object, path_in_manifest};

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
        let invalid = object(&source).1.expect_err("an unknown field");
        assert_eq!(invalid.iter().map(|invalid| invalid.path.as_str()).collect::<Vec<_>>(), ["foo"], "{invalid:?}");
    }

    #[test]
    fn the_service_of_a_path_can_be_written_as_in_kubernetes() {
        let parsed = |path: &str| {
            let spec = format!("{{rules: [{{paths: [{{path: /, {path}}}]}}]}}");
            let text = format!("apiVersion: warren.io/v1\nkind: Ingress\nmetadata: {{name: shop}}\nspec: {spec}\n");
            match object(&Source { file: "-".into(), lines_before: 0, text }).1 {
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
            let (which, parsed) = object(&Source { file: "-".into(), lines_before: 0, text });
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
        let path = path_in_manifest("spec.private_key", "is missing", &Object::Certificate(own));
        assert_eq!(path, "spec.privateKey");
    }
}
