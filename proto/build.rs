//! Generates the messages, their canonical JSON form, gRPC clients and servers, and what the options in the `.proto`
//! files say: access rules, redaction for viewers, and reflection on specs.

use std::{collections::BTreeMap, env, error::Error, fmt::Write as _, fs, path::PathBuf};

use heck::{ToKebabCase as _, ToSnakeCase as _, ToUpperCamelCase as _};
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor, Value,
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Directory of the `.proto` files.
const DIRECTORY: &str = "warren/v1";
/// Messages that implement `fields::Reflect`, as do all within them.
const SPECS: [&str; 3] = ["ServiceSpec", "IngressSpec", "TLSCertificateSpec"];
/// The gRPC services with the actions of pages, whose responses have specs.
const ACTED_ON_BY_PAGES: [&str; 5] = ["Containers", "Deployments", "Jobs", "Nodes", "Stacks"];
/// The message that has values of specs as text. Its implementation of `Redact` is not generated.
const DIFFERENCE: &str = "FieldChange";

fn main() -> Result<()> {
    println!("cargo:rerun-if-changed=warren");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let files = fs::read_dir(DIRECTORY)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    let mut files: Vec<_> = files.into_iter().filter(|path| path.extension().is_some_and(|is| is == "proto")).collect();
    files.sort();
    let mut config = tonic_prost_build::Config::new();
    let parsed = config.file_descriptor_set_path(out.join("descriptors.bin")).load_fds(&files, &["."])?;
    // Unlike `parsed`, the file has the custom options.
    let descriptors = fs::read(out.join("descriptors.bin"))?;
    let pool = DescriptorPool::decode(descriptors.as_slice())?;
    let is_confidential = |message: &MessageDescriptor| message.fields().any(|it| flag(&it.options(), "confidential"));
    let confidential: Vec<_> = pool.all_messages().filter(is_confidential).collect();
    config.enable_type_names().skip_debug(confidential.iter().map(|message| format!(".{}", message.full_name())));
    fs::write(out.join("confidential.rs"), confidential.iter().map(debug_without_fields).collect::<String>())?;
    fs::write(out.join("methods.rs"), methods(&pool)?)?;
    fs::write(out.join("reflect.rs"), reflection(&pool)?)?;
    fs::write(out.join("keep_later.rs"), keeping_later_fields(&pool)?)?;
    fs::write(out.join("redact.rs"), redaction(&pool)?)?;
    tonic_prost_build::configure()
        .compile_well_known_types(true)
        .extern_path(".google.protobuf", "::pbjson_types")
        .btree_map(".")
        .compile_fds_with_config(parsed, config)?;
    pbjson_build::Builder::new().register_descriptors(&descriptors)?.btree_map(["."]).build(&[".warren.v1"])?;
    Ok(())
}

/// Returns the value of one of Warren's options, if it is set.
fn option(options: &DynamicMessage, name: &str) -> Option<Value> {
    options.extensions().find(|(extension, _)| extension.name() == name).map(|(_, value)| value.clone())
}

fn flag(options: &DynamicMessage, name: &str) -> bool {
    option(options, name) == Some(Value::Bool(true))
}

/// Returns the Rust name of the enum value that a method's option has, unless it is unspecified.
fn variant(method: &MethodDescriptor, name: &str) -> Option<String> {
    let number = option(&method.options(), name)?.as_enum_number().filter(|number| *number != 0)?;
    let kind = method.parent_pool().get_extension_by_name(&format!("warren.v1.{name}"))?.kind();
    let kind = kind.as_enum()?;
    Some(kind.get_value(number)?.name().to_upper_camel_case().replacen(kind.name(), "", 1))
}

/// Returns the schema that the option `name` of a field or of an enum's value must state.
fn schema(options: &DynamicMessage, name: &str, of: &str) -> Result<u32> {
    let stated = option(options, name).and_then(|value| value.as_u32());
    Ok(stated.ok_or_else(|| format!("{of} does not say from which schema it exists: `[({name}) = ...]`"))?)
}

/// Returns the Rust code of an implementation of `Debug` that prints only the message's name.
fn debug_without_fields(message: &MessageDescriptor) -> String {
    let name = message.name().to_upper_camel_case();
    format!(
        "impl std::fmt::Debug for {name} {{
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {{
                f.debug_struct({name:?}).finish_non_exhaustive()
            }}
        }}\n"
    )
}

/// Returns the Rust code of an array of all methods, sorted by path.
fn methods(pool: &DescriptorPool) -> Result<String> {
    let mut methods = BTreeMap::new();
    for service in pool.services() {
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            let Some(access) = variant(&method, "access") else {
                return Err(format!("{path} does not say who may call it: `option (access) = ACCESS_...;`").into());
            };
            let role = variant(&method, "role");
            if role.is_some() != matches!(access.as_str(), "Operators" | "Members") {
                return Err(
                    format!("{path} needs `option (role)` if, and only if, it is for operators or members").into()
                );
            }
            let role = role.as_deref().unwrap_or("Unspecified");
            let redact = redacted_response(&method).map_or("None".to_owned(), |response| {
                format!("Some(redaction::redact_encoded::<v1::{}>)", response.name().to_upper_camel_case())
            });
            let local = flag(&method.options(), "local");
            let is_unary = !method.is_client_streaming() && !method.is_server_streaming();
            let has_id = method.input().get_field_by_name("request_id").is_some();
            let repeatable = is_unary && (has_id || flag(&method.options(), "repeatable"));
            let has_differences = has_differences(&method.output());
            let handling = format!(
                "redact: {redact}, has_differences: {has_differences}, local: {local}, repeatable: {repeatable}"
            );
            let callers = format!("access: v1::Access::{access}, role: v1::OperatorRole::{role}");
            let code = format!("Method {{ path: {path:?}, {callers}, {handling} }},\n");
            methods.insert(path, code);
        }
    }
    Ok(format!("[{}]", methods.into_values().collect::<String>()))
}

/// Returns the Rust code of all implementations of `Reflect`.
fn reflection(pool: &DescriptorPool) -> Result<String> {
    let mut pending: Vec<_> = pool.all_messages().filter(|message| SPECS.contains(&message.name())).collect();
    let mut implementations = BTreeMap::new();
    while let Some(message) = pending.pop() {
        let (mut fields, mut names) = (String::new(), String::new());
        for field in message.fields() {
            let (name, options) = (field.name(), field.options());
            let since = schema(&options, "since", field.full_name())?;
            let [replaces, hidden] = ["replaces_containers", "confidential"].map(|name| flag(&options, name));
            let stated = format!("since: {since}, replaces_containers: {replaces}, confidential: {hidden}");
            writeln!(fields, "(&Field {{ name: {name:?}, {stated} }}, {}),", field_value(&field)?)?;
            if flag(&options, "qualified") {
                writeln!(names, "{}.for_each(&mut *_visit);", items(&field, true))?;
            }
            if let Some(inner) = own_message(&field) {
                writeln!(names, "{}.for_each(|it| it.visit_names(_visit));", items(&field, true))?;
                pending.push(inner);
            }
        }
        let name = message.name().to_upper_camel_case();
        let code = format!(
            "impl Reflect for v1::{name} {{
                fn reflect(&self) -> Value<'_> {{ Value::Message(vec![{fields}]) }}
                fn visit_names(&mut self, _visit: &mut dyn FnMut(&mut String)) {{ {names} }}
            }}\n"
        );
        implementations.insert(name, code);
    }
    Ok(implementations.into_values().collect())
}

/// Returns the Rust code of the implementations of `KeepLater`, for a service's spec and all messages within it.
fn keeping_later_fields(pool: &DescriptorPool) -> Result<String> {
    let mut pending: Vec<_> = pool.get_message_by_name("warren.v1.ServiceSpec").into_iter().collect();
    let mut implementations = BTreeMap::new();
    while let Some(message) = pending.pop() {
        let mut steps = String::new();
        for field in message.fields() {
            let since = schema(&field.options(), "since", field.full_name())?;
            writeln!(steps, "{}", copy_from_before(&field, since))?;
            if let Some(inner) = own_message(&field)
                && newest_within(&inner)? > since
            {
                writeln!(steps, "{}", keep_within(&field, &inner)?)?;
                pending.push(inner);
            }
        }
        let name = message.name().to_upper_camel_case();
        let signature = "fn keep_later(&mut self, before: &Self, schema: u32)";
        implementations
            .insert(name.clone(), format!("impl KeepLater for v1::{name} {{ {signature} {{ {steps} }} }}\n"));
    }
    Ok(implementations.into_values().collect())
}

/// Returns the schema of a message's newest field, at any depth.
fn newest_within(message: &MessageDescriptor) -> Result<u32> {
    message.fields().try_fold(0, |newest, field| {
        let within = own_message(&field).map_or(Ok(0), |inner| newest_within(&inner))?;
        Ok(schema(&field.options(), "since", field.full_name())?.max(within).max(newest))
    })
}

/// Returns the Rust code that gives a field the value that it has in `before`, if `schema` is earlier than `since`.
fn copy_from_before(field: &FieldDescriptor, since: u32) -> String {
    let oneof = field.containing_oneof().filter(|oneof| !oneof.is_synthetic());
    let name = oneof.as_ref().map_or(field.name(), |oneof| oneof.name());
    let mut condition = format!("schema < {since}");
    if oneof.is_some() {
        // A client that has set another member of the oneof means to replace this one.
        condition += &format!(" && self.r#{name}.is_none() && {}.next().is_some()", items_of("before", field, false));
    }
    format!("if {condition} {{ self.r#{name}.clone_from(&before.r#{name}); }}")
}

/// Returns the Rust code that calls `keep_later` for each message in a field that has a counterpart in `before`.
fn keep_within(field: &FieldDescriptor, inner: &MessageDescriptor) -> Result<String> {
    let name = field.name();
    let (pattern, sent, counterpart) = if field.is_map() {
        ("(key, item)", format!("&mut self.r#{name}"), format!("before.r#{name}.get(key)"))
    } else if field.is_list() {
        let keys = inner.fields().filter(|field| flag(&field.options(), "item_key"));
        let comparisons: Vec<_> = keys.map(|key| format!("known.r#{0} == item.r#{0}", key.name())).collect();
        if comparisons.is_empty() {
            let (list, item) = (field.full_name(), inner.full_name());
            return Err(format!("{item} has a field that is later than {list}, and none with `(item_key)`").into());
        }
        ("item", items(field, true), format!("before.r#{name}.iter().find(|known| {})", comparisons.join(" && ")))
    } else {
        ("item", items(field, true), format!("{}.next()", items_of("before", field, false)))
    };
    Ok(format!(
        "for {pattern} in {sent} {{ if let Some(known) = {counterpart} {{ item.keep_later(known, schema); }} }}"
    ))
}

fn is_sensitive(field: &FieldDescriptor) -> bool {
    ["sensitive", "confidential"].iter().any(|name| flag(&field.options(), name))
}

/// Returns the paths, as names of fields, from a message to all that is redacted within it.
fn sensitive_paths(message: &MessageDescriptor) -> Vec<Vec<String>> {
    let of_field = |field: FieldDescriptor| {
        let within = match item_kind(&field) {
            _ if is_sensitive(&field) => vec![Vec::new()],
            Kind::Message(inner) if inner != *message => sensitive_paths(&inner),
            _ => Vec::new(),
        };
        within.into_iter().map(move |path| [vec![field.name().to_owned()], path].concat())
    };
    if message.name() == DIFFERENCE { vec![Vec::new()] } else { message.fields().flat_map(of_field).collect() }
}

/// Whether a message says, at any depth, how a spec has changed.
fn has_differences(message: &MessageDescriptor) -> bool {
    let mut within = message.fields().filter_map(|field| own_message(&field)).filter(|inner| inner != message);
    message.name() == DIFFERENCE || within.any(|inner| has_differences(&inner))
}

/// Returns the type of a method's response, if it needs redaction: for viewers, for the pages of the shared web UI, or because
/// it has differences.
fn redacted_response(method: &MethodDescriptor) -> Option<MessageDescriptor> {
    let response = method.output();
    let is_shown = variant(method, "role")? == "Viewer" || ACTED_ON_BY_PAGES.contains(&method.parent_service().name());
    let is_own_secret = flag(&method.options(), "own_secret");
    ((is_shown || has_differences(&response)) && !is_own_secret && !sensitive_paths(&response).is_empty())
        .then_some(response)
}

/// Returns the Rust code of the implementations of `Redact`, and of the paths of the sensitive fields of specs.
fn redaction(pool: &DescriptorPool) -> Result<String> {
    let mut pending = Vec::new();
    for service in pool.services() {
        pending.extend(service.methods().filter_map(|method| redacted_response(&method)));
    }
    let mut implementations = BTreeMap::new();
    while let Some(message) = pending.pop() {
        let mut steps = String::new();
        for field in message.fields() {
            let name = field.name();
            match item_kind(&field) {
                _ if is_sensitive(&field) && field.is_map() => {
                    let except = option(&field.options(), "except_keys");
                    let except: Vec<_> =
                        except.iter().filter_map(Value::as_str).flat_map(str::split_whitespace).collect();
                    writeln!(steps, "redact_map(&mut self.r#{name}, &{except:?});")?;
                }
                _ if is_sensitive(&field) => writeln!(steps, "self.r#{name}.redact();")?,
                Kind::Message(inner) if !sensitive_paths(&inner).is_empty() => {
                    writeln!(steps, "{}.for_each(Redact::redact);", items(&field, true))?;
                    pending.extend((inner.name() != DIFFERENCE).then_some(inner));
                }
                _ => {}
            }
        }
        let name = message.name().to_upper_camel_case();
        let code = format!("impl Redact for v1::{name} {{ fn redact(&mut self) {{ {steps} }} }}\n");
        implementations.insert(name, code);
    }
    let mut code: String = implementations.into_values().collect();
    let specs = pool.all_messages().filter(|message| SPECS.contains(&message.name()));
    let paths = specs.flat_map(|spec| sensitive_paths(&spec)).map(|path| [vec!["spec".to_owned()], path].concat());
    let paths: Vec<_> = paths.map(|path| format!("&{path:?}")).collect();
    writeln!(code, "const SENSITIVE_PATHS: &[&[&str]] = &[{}];", paths.join(", "))?;
    Ok(code)
}

/// Returns the type of a field's items: for a map, that of its values.
fn item_kind(field: &FieldDescriptor) -> Kind {
    match field.kind() {
        Kind::Message(entry) if field.is_map() => entry.map_entry_value_field().kind(),
        kind => kind,
    }
}

/// Returns the type of a field's items if it is one of Warren's messages.
fn own_message(field: &FieldDescriptor) -> Option<MessageDescriptor> {
    item_kind(field).as_message().filter(|inner| inner.package_name() == "warren.v1").cloned()
}

/// Returns the Rust code of an iterator over references to a field's items, of which it may have none, one or many.
fn items(field: &FieldDescriptor, are_mutable: bool) -> String {
    items_of("self", field, are_mutable)
}

/// Like [`items`], for the message in the variable `of`.
fn items_of(of: &str, field: &FieldDescriptor, are_mutable: bool) -> String {
    let (name, (suffix, borrow)) = (field.name(), if are_mutable { ("_mut", "&mut") } else { ("", "&") });
    match field.containing_oneof().filter(|oneof| !oneof.is_synthetic()) {
        Some(oneof) => {
            let (module, oneof) = (field.parent_message().name().to_snake_case(), oneof.name());
            let variant = format!("v1::{module}::{}::{}", oneof.to_upper_camel_case(), name.to_upper_camel_case());
            format!("(match {borrow} {of}.r#{oneof} {{ Some({variant}(it)) => Some(it), _ => None }}).into_iter()")
        }
        None if field.is_map() => format!("{of}.r#{name}.values{suffix}()"),
        None if field.is_list() || field.supports_presence() => format!("{of}.r#{name}.iter{suffix}()"),
        None => format!("std::iter::once({borrow} {of}.r#{name})"),
    }
}

/// Returns the Rust code of a field's `fields::Value`.
fn field_value(field: &FieldDescriptor) -> Result<String> {
    let convert = match item_kind(field) {
        Kind::String => "|it| Value::Text(it)".to_owned(),
        Kind::Bytes => "|it| Value::Bytes(it)".to_owned(),
        Kind::Bool => "|it| Value::Bool(*it)".to_owned(),
        Kind::Message(inner) if inner.full_name() == "google.protobuf.Duration" => "Value::Duration".to_owned(),
        Kind::Message(_) => "Reflect::reflect".to_owned(),
        Kind::Enum(kind) => {
            let mut arms = String::new();
            for value in kind.values().filter(|value| value.number() != 0) {
                let since = schema(&value.options(), "value_since", value.full_name())?;
                let name = value.name().to_kebab_case().replacen(&(kind.name().to_kebab_case() + "-"), "", 1);
                write!(arms, "{} => Value::Enum {{ name: {name:?}, since: {since} }},", value.number())?;
            }
            format!("|it| match *it {{ 0 => Value::Unset, {arms} unknown => Value::Number(unknown.into()) }}")
        }
        _ => "|it| Value::Number((*it).into())".to_owned(),
    };
    let values = format!("{}.map({convert})", items(field, false));
    let value = if field.is_map() {
        format!("Value::Map(self.r#{}.keys().zip({values}).collect())", field.name())
    } else if field.is_list() {
        format!("Value::List({values}.collect())")
    } else {
        format!("{values}.next().unwrap_or(Value::Unset)")
    };
    Ok(if field.supports_presence() { value } else { value + ".without_presence()" })
}
