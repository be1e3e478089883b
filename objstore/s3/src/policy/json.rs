//! JSON as policies use it. A repeated name is an error, because a common parser would silently drop one of two conditions.

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;

/// The policy, its statements, one statement, its conditions, one operator and a list of values.
const DEPTH_MAX: usize = 6;

#[derive(Debug, Clone, PartialEq, serde::Serialize)]
#[serde(untagged)]
pub enum Json {
    /// A string, a number or a boolean.
    Text(String),
    List(Vec<Json>),
    Object(BTreeMap<String, Json>),
}

impl Json {
    pub fn parse(text: &str) -> Result<Json, String> {
        Self::parse_wrapped(text, 0)
    }

    /// For a policy that lies inside up to `wrappers` other objects.
    pub fn parse_wrapped(text: &str, wrappers: usize) -> Result<Json, String> {
        let mut reader = serde_json::Deserializer::from_str(text.trim_start_matches('\u{feff}'));
        Depth(DEPTH_MAX + wrappers)
            .deserialize(&mut reader)
            .and_then(|json| reader.end().map(|()| json))
            .map_err(|e| format!("it is not valid JSON: {e}"))
    }

    /// Sorts every list, and removes its repeated items. Neither changes what a policy means.
    pub fn sorted(self) -> Json {
        match self {
            Json::Text(_) => self,
            Json::List(items) => {
                let by_text: BTreeMap<_, _> = items.into_iter().map(Json::sorted).map(|item| (item.to_string(), item)).collect();
                Json::List(by_text.into_values().collect())
            }
            Json::Object(members) => Json::Object(members.into_iter().map(|(name, value)| (name, value.sorted())).collect()),
        }
    }

    /// A single value counts as a list of one.
    pub fn into_list(self) -> Vec<Json> {
        match self {
            Json::List(items) => items,
            other => vec![other],
        }
    }

    pub fn into_text(self, what: &str) -> Result<String, String> {
        if let Json::Text(text) = self { Ok(text) } else { Err(format!("{what} must be a string")) }
    }

    pub fn into_texts(self, what: &str) -> Result<Vec<String>, String> {
        let texts: Vec<String> = self.into_list().into_iter().map(|item| item.into_text(what)).collect::<Result<_, _>>()?;
        if texts.is_empty() { Err(format!("{what} is an empty list")) } else { Ok(texts) }
    }

    pub fn into_object(self, what: &str) -> Result<BTreeMap<String, Json>, String> {
        if let Json::Object(members) = self { Ok(members) } else { Err(format!("{what} must be an object")) }
    }
}

impl<'de> serde::Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Json, D::Error> {
        Depth(DEPTH_MAX).deserialize(deserializer)
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

/// Removes the white space outside of strings.
pub fn without_white_space(text: &str) -> String {
    let (mut in_string, mut is_escaped) = (false, false);
    let is_kept = |c: &char| {
        in_string ^= *c == '"' && !is_escaped;
        is_escaped = in_string && *c == '\\' && !is_escaped;
        in_string || !c.is_ascii_whitespace()
    };
    text.chars().filter(is_kept).collect()
}

/// The levels that are left.
#[derive(Clone, Copy)]
struct Depth(usize);

impl Depth {
    fn deeper<E: Error>(self) -> Result<Depth, E> {
        if self.0 > 0 { Ok(Depth(self.0 - 1)) } else { Err(E::custom(format!("more than {DEPTH_MAX} levels of nesting"))) }
    }
}

impl<'de> DeserializeSeed<'de> for Depth {
    type Value = Json;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Json, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Depth {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, a list or an object")
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::Text(value.into()))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Text(value.to_string()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json, E> {
        Ok(Json::Text(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json, E> {
        Ok(Json::Text(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Json, E> {
        Ok(Json::Text(value.to_string()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Json, A::Error> {
        let (inner, mut items) = (self.deeper::<A::Error>()?, Vec::new());
        while let Some(item) = list.next_element_seed(inner)? {
            items.push(item);
        }
        Ok(Json::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Json, A::Error> {
        let (inner, mut members) = (self.deeper::<A::Error>()?, BTreeMap::new());
        while let Some(name) = map.next_key::<String>()? {
            if members.contains_key(&name) {
                return Err(A::Error::custom(format!("{name:?} is given twice")));
            }
            members.insert(name, map.next_value_seed(inner)?);
        }
        Ok(Json::Object(members))
    }
}
