//! The environment variables of a service.

use std::{collections::BTreeMap, fmt};

use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, Visitor},
};

use crate::{
    invalid::Invalid,
    parse,
    shape::{Shape, shape},
    values::{FromWords, OrWords, Pairs},
};

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub(super) enum Env {
    Map(BTreeMap<String, Option<String>>),
    List(Vec<OrWords<Variable>>),
}

#[derive(Clone, Default)]
pub(super) struct Assignment {
    name: String,
    value: String,
}

shape! {
    pub(super) struct Variable for Assignment {
        name: String => name,
        value: Option<String> => value,
    }
}

impl FromWords for Variable {
    type Parsed = Assignment;
    const EXPECTED: &str = "a map with name and value, or NAME=VALUE";

    fn from_words(words: &str) -> Result<Assignment, String> {
        parse::pair(words).map(|(name, value)| Assignment { name, value })
    }
}

impl Shape for Env {
    type Proto = Pairs;

    fn read(&self) -> Result<Pairs, Invalid> {
        match self {
            Self::Map(map) => Ok(map.iter().map(|(name, it)| (name.clone(), it.clone().unwrap_or_default())).collect()),
            Self::List(list) => {
                list.read()?.into_iter().try_fold(Pairs::new(), |mut env, Assignment { name, value }| {
                    match env.insert(name.clone(), value) {
                        Some(_) => Err(format!("{name:?} is given twice").into()),
                        None => Ok(env),
                    }
                })
            }
        }
    }

    fn write(env: Pairs) -> Option<Self> {
        Some(Self::Map(env.into_iter().map(|(name, value)| (name, Some(value))).collect()))
    }

    fn path(below: &str) -> String {
        Pairs::path(below)
    }
}

impl<'de> Deserialize<'de> for Env {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct MapOrList;

        impl<'de> Visitor<'de> for MapOrList {
            type Value = Env;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map of names to values, or a list of NAME=VALUE or of name and value")
            }

            fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<Env, A::Error> {
                BTreeMap::deserialize(de::value::MapAccessDeserializer::new(map)).map(Env::Map)
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, list: A) -> Result<Env, A::Error> {
                Vec::deserialize(de::value::SeqAccessDeserializer::new(list)).map(Env::List)
            }
        }

        deserializer.deserialize_any(MapOrList)
    }
}
