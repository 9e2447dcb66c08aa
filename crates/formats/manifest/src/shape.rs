//! Shapes: the types that say how manifests write the messages of the API.
//!
//! A field's line in `shape!` is all that manifests know of it. It gives the parser, the writer, the JSON Schema, and
//! the field's path in errors and plans.

use std::{collections::BTreeMap, num::NonZeroU32};

use serde::Serialize;
use serde_json::Value;

use crate::invalid::Invalid;

/// How manifests write a value of the API.
pub(crate) trait Shape: Sized {
    type Proto: Clone;
    /// What a missing field means, if that is not the zero value of `Proto`.
    const DEFAULT: Option<Self> = None;

    /// Converts to the API's value. The path of an error begins below this value, like `.ports[0]`.
    fn read(&self) -> Result<Self::Proto, Invalid>;

    /// Converts from the API's value; `None` if manifests leave it out.
    fn write(proto: Self::Proto) -> Option<Self>;

    /// Converts a path below the API's value, like `[0].host_port`, to the manifest's.
    fn path(below: &str) -> String {
        below.to_owned()
    }
}

/// The fields of a shape that do not correspond to one field of its message each. Runs after the others are converted.
pub(crate) trait Irregular: Shape {
    /// Paths of the API with those of the manifest. The first prefix that matches replaces the whole path.
    const PATHS: &[(&str, &str)] = &[];

    fn read_rest(&self, proto: &mut Self::Proto) -> Result<(), Invalid>;
    fn write_rest(&mut self, _proto: Self::Proto) {}
}

/// A field of a shape, for a message's field of the type `P`. It is required unless it is an `Option`.
pub(crate) trait Field<P> {
    fn read_into(&self, proto: &mut P) -> Result<(), Invalid>;
    fn write_from(&mut self, proto: &P);
}

/// A field of a message that holds a `T`. It is unset if it is `None` or, if it cannot be, has its zero value.
pub(crate) trait Presence<T>: From<T> {
    fn value(&self) -> Option<&T>;
}

/// Finds paths below a field, whether it is required or not.
pub(crate) trait FieldPath {
    fn field_path(below: &str) -> String;
}

/// Defines a map of a manifest and, with `for MESSAGE`, its [`Shape`].
///
/// A field is `name | "alias": Type => field.of.the.message`, and its doc comment is what editors show. Fields without
/// an arrow are left to [`Irregular`], which is then named after the message.
macro_rules! shape {
    ($(#[$meta:meta])* $vis:vis struct $name:ident {
        $($(#[$field_meta:meta])* $field_vis:vis $field:ident $(| $alias:literal)?: $type:ty,)+
    }) => {
        $(#[$meta])*
        #[derive(Default, serde::Deserialize, serde::Serialize, schemars::JsonSchema)]
        #[serde(rename_all = "camelCase", deny_unknown_fields)]
        $vis struct $name {$(
            $(#[$field_meta])*
            $(#[serde(alias = $alias)] #[schemars(extend("alias" = $alias))])?
            $field_vis $field: $type,
        )+}
    };
    ($(#[$meta:meta])* $vis:vis struct $name:ident for $proto:ty $(, $irregular:ident)? {
        $($(#[$field_meta:meta])* $field:ident $(| $alias:literal)?: $type:ty $(=> $($step:ident).+)?,)+
    }) => {
        shape! { $(#[$meta])* $vis struct $name { $($(#[$field_meta])* $field $(| $alias)?: $type,)+ } }

        impl $crate::shape::Shape for $name {
            type Proto = $proto;

            fn read(&self) -> Result<$proto, $crate::invalid::Invalid> {
                let mut proto = <$proto>::default();
                $($(
                    $crate::shape::Field::read_into(&self.$field, shape!(@field proto, $($step)+))
                        .map_err(|invalid| invalid.below(&shape!(@key $field)))?;
                )?)+
                $($irregular::read_rest(self, &mut proto)?;)?
                Ok(proto)
            }

            fn write(mut proto: $proto) -> Option<Self> {
                let mut shape = Self::default();
                $($($crate::shape::Field::write_from(&mut shape.$field, shape!(@field proto, $($step)+));)?)+
                $($irregular::write_rest(&mut shape, proto);)?
                Some(shape)
            }

            fn path(below: &str) -> String {
                use $crate::shape::{FieldPath, camel_case, strip_path};
                $(if let Some(path) = <Self as $irregular>::PATHS.iter().find(|it| strip_path(below, it.0).is_some()) {
                    return path.1.to_owned();
                })?
                $($(if let Some(rest) = strip_path(below, concat!($(".", stringify!($step)),+)) {
                    return shape!(@key $field) + &<$type>::field_path(rest);
                })?)+
                camel_case(below)
            }
        }
    };
    (@key $field:ident) => { $crate::shape::camel_case(concat!(".", stringify!($field))) };
    (@field $message:expr, $last:ident) => { &mut $message.$last };
    (@field $message:expr, $next:ident $($rest:ident)+) => {
        shape!(@field $message.$next.get_or_insert_default(), $($rest)+)
    };
}

/// Defines the words for the values of an enum of the API, as `Value = "word" | "alias"`. The `default` is what a
/// missing field means, and is not written.
macro_rules! keywords {
    ($vis:vis enum $name:ident for $proto:ty $(, default $default:ident)? {
        $($value:ident = $word:literal $(| $alias:literal)*),+ $(,)?
    }) => {
        #[derive(PartialEq, serde::Deserialize, serde::Serialize)]
        $vis enum $name {
            $(#[serde(rename = $word $(, alias = $alias)*)] $value,)+
        }

        impl schemars::JsonSchema for $name {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::json_schema!({"enum": [$($word $(, $alias)*),+]})
            }
        }

        impl $crate::shape::Shape for $name {
            type Proto = i32;
            $(const DEFAULT: Option<Self> = Some(Self::$default);)?

            fn read(&self) -> Result<i32, $crate::invalid::Invalid> {
                Ok(match self { $(Self::$value => <$proto>::$value.into(),)+ })
            }

            fn write(proto: i32) -> Option<Self> {
                let word = [$(Self::$value),+].into_iter().find(|word| word.read() == Ok(proto));
                if word == Self::DEFAULT { None } else { word }
            }
        }
    };
}

/// Implements [`Shape`] for types that are their API's value, or convert to it without loss.
macro_rules! plain {
    ($($type:ty => $proto:ty),+) => {$(
        impl Shape for $type {
            type Proto = $proto;

            fn read(&self) -> Result<$proto, Invalid> {
                Ok(self.to_owned().into())
            }

            fn write(proto: $proto) -> Option<Self> {
                proto.try_into().ok()
            }
        }
    )+};
}

pub(crate) use {keywords, shape};

plain!(bool => bool, i64 => i64, u32 => u32, NonZeroU32 => u32, String => String);

impl<T: Shape> Shape for Vec<T> {
    type Proto = Vec<T::Proto>;

    fn read(&self) -> Result<Self::Proto, Invalid> {
        self.iter().enumerate().map(|(i, item)| item.read().map_err(|it| it.below(&format!("[{i}]")))).collect()
    }

    fn write(proto: Self::Proto) -> Option<Self> {
        Some(proto.into_iter().filter_map(T::write).collect())
    }

    fn path(below: &str) -> String {
        split_index(below).map(|(i, rest)| format!("[{i}]{}", T::path(rest))).unwrap_or_default()
    }
}

impl<T: Shape> Shape for BTreeMap<String, T> {
    type Proto = BTreeMap<String, T::Proto>;

    fn read(&self) -> Result<Self::Proto, Invalid> {
        let read = |key: &str, value: &T| value.read().map_err(|it| it.below(&format!(".{key}")));
        self.iter().map(|(key, value)| Ok((key.clone(), read(key, value)?))).collect()
    }

    fn write(proto: Self::Proto) -> Option<Self> {
        Some(proto.into_iter().filter_map(|(key, value)| Some((key, T::write(value)?))).collect())
    }

    fn path(below: &str) -> String {
        let entry = below.strip_prefix("[\"").and_then(|rest| rest.rsplit_once("\"]"));
        entry.map_or_else(|| below.to_owned(), |(key, rest)| format!(".{key}{}", T::path(rest)))
    }
}

impl<T: Shape + Default> Field<T::Proto> for T {
    fn read_into(&self, proto: &mut T::Proto) -> Result<(), Invalid> {
        self.read().map(|value| *proto = value)
    }

    fn write_from(&mut self, proto: &T::Proto) {
        *self = T::write(proto.clone()).unwrap_or_default();
    }
}

impl<T: Shape, P: Presence<T::Proto>> Field<P> for Option<T> {
    fn read_into(&self, proto: &mut P) -> Result<(), Invalid> {
        if let Some(value) = self.as_ref().or(T::DEFAULT.as_ref()) {
            *proto = value.read()?.into();
        }
        Ok(())
    }

    fn write_from(&mut self, proto: &P) {
        *self = proto.value().cloned().and_then(T::write);
    }
}

impl<T: Default + PartialEq> Presence<T> for T {
    fn value(&self) -> Option<&T> {
        (*self != T::default()).then_some(self)
    }
}

impl<T> Presence<T> for Option<T> {
    fn value(&self) -> Option<&T> {
        self.as_ref()
    }
}

impl<T: Shape> FieldPath for T {
    fn field_path(below: &str) -> String {
        T::path(below)
    }
}

impl<T: Shape> FieldPath for Option<T> {
    fn field_path(below: &str) -> String {
        T::path(below)
    }
}

/// Reads an irregular field, whose path is like `.lease`.
pub(crate) fn read_at<T: Shape>(path: &str, field: &Option<T>) -> Result<Option<T::Proto>, Invalid> {
    field.as_ref().map(T::read).transpose().map_err(|invalid| invalid.below(path))
}

/// Leaves out a map that has no fields.
pub(crate) fn omit_empty<T: Serialize>(field: &mut Option<T>) {
    field.take_if(|map| to_value(map) == serde_json::json!({}));
}

/// Returns a shape as JSON, without the fields that are not set.
pub(crate) fn to_value(shape: impl Serialize) -> Value {
    fn without_nulls(value: Value) -> Value {
        match value {
            Value::Array(items) => items.into_iter().map(without_nulls).collect(),
            Value::Object(map) => {
                map.into_iter().filter(|(_, it)| !it.is_null()).map(|(key, it)| (key, without_nulls(it))).collect()
            }
            scalar => scalar,
        }
    }
    without_nulls(serde_json::json!(shape))
}

/// Returns the rest of a path that is `ancestor` or below it.
pub(crate) fn strip_path<'a>(path: &'a str, ancestor: &str) -> Option<&'a str> {
    path.strip_prefix(ancestor).filter(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// Splits a path like `[3].name`.
pub(crate) fn split_index(path: &str) -> Option<(usize, &str)> {
    let (index, rest) = path.strip_prefix('[')?.split_once(']')?;
    Some((index.parse().ok()?, rest))
}

/// Converts a name or path in snake case to camel case.
#[must_use]
pub fn camel_case(path: &str) -> String {
    let mut capital = false;
    let letters = path.chars().filter_map(|c| {
        if c == '_' {
            capital = true;
            return None;
        }
        Some(if std::mem::take(&mut capital) { c.to_ascii_uppercase() } else { c })
    });
    letters.collect()
}
