//! Values of manifests that may be written in several ways.

use std::{collections::BTreeMap, fmt, marker::PhantomData};

use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, Visitor, value::MapAccessDeserializer},
};

use crate::{invalid::Invalid, parse, shape::Shape};

/// Names with values. Like all strings, these are kept as written: `PORT: 80`, `VERSION: 1.10`, `COUNTRY: NO`.
pub(crate) type Pairs = BTreeMap<String, String>;

/// Defines a [`Shape`] that is text with a syntax of its own, by the functions that parse and format it.
macro_rules! scalar {
    ($vis:vis struct $name:ident for $proto:ty, $parse:expr, $format:expr) => {
        #[derive(serde::Deserialize, serde::Serialize, schemars::JsonSchema)]
        #[serde(transparent)]
        $vis struct $name(String);

        impl $crate::shape::Shape for $name {
            type Proto = $proto;

            fn read(&self) -> Result<$proto, $crate::invalid::Invalid> {
                let parse: fn(&str) -> Result<$proto, String> = $parse;
                Ok(parse(&self.0)?)
            }

            fn write(proto: $proto) -> Option<Self> {
                Some(proto).map($format).map(Self)
            }
        }
    };
}

pub(crate) use scalar;

scalar!(pub(crate) struct Duration for pbjson_types::Duration, parse::duration, duration_of);
scalar!(pub(crate) struct Bytes for i64, parse::memory, bytes_of);
scalar!(
    pub(crate) struct UnsignedBytes for u64,
    |text| parse::memory(text).map(i64::unsigned_abs),
    |bytes| bytes_of(bytes.try_into().unwrap_or(i64::MAX))
);

/// A map that can also be written in the short form of the command line: `8080:80`, `on-failure`.
pub(crate) trait FromWords {
    type Parsed;
    /// Describes both forms, for errors.
    const EXPECTED: &str;
    /// Whether the short form may be what YAML reads as a number or a boolean, which loses its spelling.
    const TAKES_ANY_SCALAR: bool = true;

    fn from_words(words: &str) -> Result<Self::Parsed, String>;
}

/// A value in the short form or as a map.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(crate) enum OrWords<T> {
    Words(String),
    Map(T),
}

impl<T: Default> Default for OrWords<T> {
    fn default() -> Self {
        Self::Map(T::default())
    }
}

impl<T: Shape + FromWords<Parsed = <T as Shape>::Proto>> Shape for OrWords<T> {
    type Proto = T::Proto;

    fn read(&self) -> Result<T::Proto, Invalid> {
        match self {
            Self::Words(words) => Ok(T::from_words(words)?),
            Self::Map(map) => map.read(),
        }
    }

    fn write(proto: T::Proto) -> Option<Self> {
        T::write(proto).map(Self::Map)
    }

    fn path(below: &str) -> String {
        T::path(below)
    }
}

// Not derived: serde's untagged enums read values before their type is known, so the mode 0440 would be read as a
// number.
impl<'de, T: Deserialize<'de> + FromWords> Deserialize<'de> for OrWords<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Either<T>(PhantomData<T>);

        fn words<T: FromWords, E: de::Error>(found: de::Unexpected<'_>, text: impl ToString) -> Result<OrWords<T>, E> {
            if T::TAKES_ANY_SCALAR {
                Ok(OrWords::Words(text.to_string()))
            } else {
                Err(E::invalid_type(found, &T::EXPECTED))
            }
        }

        impl<'de, T: Deserialize<'de> + FromWords> Visitor<'de> for Either<T> {
            type Value = OrWords<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(T::EXPECTED)
            }

            fn visit_str<E: de::Error>(self, words: &str) -> Result<OrWords<T>, E> {
                Ok(OrWords::Words(words.to_owned()))
            }

            // YAML 1.1 reads `no` as false.
            fn visit_bool<E: de::Error>(self, truth: bool) -> Result<OrWords<T>, E> {
                words(de::Unexpected::Bool(truth), if truth { "yes" } else { "no" })
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<OrWords<T>, E> {
                words(de::Unexpected::Unsigned(number), number)
            }

            fn visit_i64<E: de::Error>(self, number: i64) -> Result<OrWords<T>, E> {
                words(de::Unexpected::Signed(number), number)
            }

            fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<OrWords<T>, A::Error> {
                T::deserialize(MapAccessDeserializer::new(map)).map(OrWords::Map)
            }
        }

        deserializer.deserialize_any(Either(PhantomData))
    }
}

/// Formats a duration, like `90s` or `500ms`.
fn duration_of(duration: pbjson_types::Duration) -> String {
    let nanos = i128::from(duration.seconds) * 1_000_000_000 + i128::from(duration.nanos);
    match (nanos % 1_000_000_000, nanos % 1_000_000) {
        (0, _) => format!("{}s", nanos / 1_000_000_000),
        (_, 0) => format!("{}ms", nanos / 1_000_000),
        _ => format!("{}s", nanos as f64 / 1e9),
    }
}

/// Formats a number of bytes in the largest unit that represents it exactly.
fn bytes_of(bytes: i64) -> String {
    let units = [(40, "T"), (30, "G"), (20, "M"), (10, "K")];
    let exact = units.iter().find(|(shift, _)| bytes % (1_i64 << shift) == 0);
    exact.map_or_else(|| bytes.to_string(), |(shift, unit)| format!("{}{unit}", bytes >> shift))
}
