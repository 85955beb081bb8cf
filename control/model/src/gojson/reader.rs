//! A deserializer that converts JSON values as Go does.
use super::{MAX_UNKNOWN, Step, format_path, tree::Json};
use serde::{
    de::{
        DeserializeSeed, Deserializer, EnumAccess, Error as _, IntoDeserializer, MapAccess,
        SeqAccess, Unexpected, VariantAccess, Visitor,
    },
    forward_to_deserialize_any,
};
use serde_json::Error;
use std::{cell::RefCell, vec};

/// Present path of the reader, and unknown keys.
#[derive(Default)]
pub(super) struct ReadContext {
    path: RefCell<Vec<Step>>,
    unknown: RefCell<Vec<String>>,
}

impl ReadContext {
    /// After an error: the path of the value that could not be read.
    pub(super) fn path(&self) -> Vec<Step> {
        self.path.borrow().clone()
    }

    pub(super) fn into_unknown(self) -> Vec<String> {
        self.unknown.into_inner()
    }

    fn depth(&self) -> usize {
        self.path.borrow().len()
    }

    /// Whether the present value belongs to one of these keys.
    fn is_one_of(&self, keys: &[&str]) -> bool {
        match self.path.borrow().last() {
            Some(Step::Key(key)) => find(keys, key).is_some(),
            _ => false,
        }
    }

    /// Whether Docker compares the present word to the letter, as it does in a container's
    /// `HostConfig`. Policies of authorization plugins rely on that.
    fn is_exact(&self) -> bool {
        let is_host = |step: &Step| matches!(step, Step::Key(key) if same_key("HostConfig", key));
        self.path.borrow().first().is_some_and(is_host) && !self.is_one_of(&["Isolation"])
    }

    /// Sets the path to the value at `depth`, and one step into it.
    fn set_path(&self, depth: usize, step: Option<Step>) {
        let mut path = self.path.borrow_mut();
        path.truncate(depth);
        path.extend(step);
    }

    fn note_unknown(&self, key: &str) {
        let mut unknown = self.unknown.borrow_mut();
        if unknown.len() < MAX_UNKNOWN {
            let mut path = self.path();
            path.push(Step::Key(key.to_owned()));
            unknown.push(format_path(&path));
        }
    }
}

/// Lists of words for which Docker accepts a single word, too.
const WORD_LISTS: [&str; 5] = ["Cmd", "Entrypoint", "Shell", "CapAdd", "CapDrop"];

/// Words that Docker accepts and that its published specification lacks: type, word, and the
/// variant with the same effect.
const OTHER_WORDS: [(&str, &str, &str); 2] = [
    ("MountType", "", "bind"),
    // A rollback is never rolled back: it is paused.
    ("ServiceSpecRollbackConfigFailureActionEnum", "rollback", "pause"),
];

/// Docker's refusals of words that a type does not have: type, text before the word, text after it.
const REFUSALS: [(&str, &str, &str); 1] = [(
    "RestartPolicyNameEnum",
    "invalid restart policy: unknown policy '",
    "'; use one of 'no', 'always', 'on-failure', or 'unless-stopped'",
)];

pub(super) struct Reader<'n> {
    json: Json,
    context: &'n ReadContext,
}

impl<'n> Reader<'n> {
    pub(super) fn new(json: Json, context: &'n ReadContext) -> Reader<'n> {
        Reader { json, context }
    }

    fn refuse<'de, V: Visitor<'de>>(&self, visitor: &V) -> Error {
        let found = match &self.json {
            Json::Null => Unexpected::Unit,
            Json::Bool(b) => Unexpected::Bool(*b),
            Json::Unsigned(n) => Unexpected::Unsigned(*n),
            Json::Signed(n) => Unexpected::Signed(*n),
            Json::Float(n) => Unexpected::Float(*n),
            Json::Text(text) => Unexpected::Str(text),
            Json::List(_) => Unexpected::Seq,
            Json::Object(_) => Unexpected::Map,
        };
        Error::invalid_type(found, visitor)
    }
}

/// The zero value of a type, for `null`.
macro_rules! null_is {
    ($($method:ident $visit:ident $zero:expr;)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self.json {
                Json::Null => visitor.$visit($zero),
                _ => self.deserialize_any(visitor),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for Reader<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.json {
            Json::Null => visitor.visit_unit(),
            Json::Bool(b) => visitor.visit_bool(b),
            Json::Unsigned(n) => visitor.visit_u64(n),
            Json::Signed(n) => visitor.visit_i64(n),
            Json::Float(n) => visitor.visit_f64(n),
            Json::Text(text) => visitor.visit_string(text),
            Json::List(items) => visitor.visit_seq(List::new(items, self.context)),
            Json::Object(entries) => visitor.visit_map(Object::new(entries, self.context, &[])),
        }
    }

    null_is! {
        deserialize_bool visit_bool false;
        deserialize_i8 visit_i64 0;
        deserialize_i16 visit_i64 0;
        deserialize_i32 visit_i64 0;
        deserialize_i64 visit_i64 0;
        deserialize_u8 visit_u64 0;
        deserialize_u16 visit_u64 0;
        deserialize_u32 visit_u64 0;
        deserialize_u64 visit_u64 0;
        deserialize_f32 visit_f64 0.0;
        deserialize_f64 visit_f64 0.0;
        deserialize_str visit_str "";
        deserialize_string visit_str "";
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.json {
            Json::Null => visitor.visit_seq(List::new(Vec::new(), self.context)),
            Json::Text(_) if self.context.is_one_of(&WORD_LISTS) => {
                visitor.visit_seq(List::new(vec![self.json], self.context))
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.json {
            Json::Null => visitor.visit_map(Object::new(Vec::new(), self.context, &[])),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.json {
            Json::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.json {
            Json::Null => visitor.visit_map(Object::new(Vec::new(), self.context, fields)),
            Json::Object(entries) => visitor.visit_map(Object::new(
                match_fields(entries, fields, self.context)?,
                self.context,
                fields,
            )),
            // For example types that are serialised as a string.
            _ => Err(self.refuse(&visitor)),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (word, content) = match self.json {
            Json::Null => (String::new(), None),
            Json::Text(word) => (word, None),
            Json::Object(mut entries) if entries.len() == 1 => {
                let (word, content) = entries.remove(0);
                (word, Some(content))
            }
            _ => return Err(self.refuse(&visitor)),
        };
        let exact = self.context.is_exact();
        let same = |other: &str| !exact && other.eq_ignore_ascii_case(&word);
        let word = match OTHER_WORDS.iter().find(|(of, other, _)| *of == name && same(other)) {
            Some((_, _, meant)) => (*meant).to_owned(),
            None => word,
        };
        let variant = match find(variants, &word).filter(|at| !exact || variants[*at] == word) {
            Some(at) => variants[at].to_owned(),
            None => match REFUSALS.iter().find(|(of, ..)| *of == name) {
                Some((_, before, after)) => {
                    return Err(Error::custom(format_args!("{before}{word}{after}")));
                }
                None => word,
            },
        };
        match content {
            None => visitor.visit_enum(variant.into_deserializer()),
            Some(content) => {
                visitor.visit_enum(Variant { variant, content: Reader::new(content, self.context) })
            }
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        i128 u128 char bytes byte_buf unit unit_struct tuple tuple_struct identifier
    }
}

/// Index of the exact name, else of the name that differs only in case.
fn find(names: &[&str], wanted: &str) -> Option<usize> {
    let exact = names.iter().position(|name| *name == wanted);
    exact.or_else(|| names.iter().position(|name| same_key(name, wanted)))
}

/// Compares as Go does, for which the long s and the Kelvin sign are cases of `s` and `k`.
fn same_key(name: &str, key: &str) -> bool {
    let fold = |c: char| match c {
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        other => other.to_ascii_lowercase(),
    };
    name.chars().map(fold).eq(key.chars().map(fold))
}

/// Entries that match a field, one for each field. The other keys are recorded as unknown.
fn match_fields(
    entries: Vec<(String, Json)>,
    fields: &[&str],
    context: &ReadContext,
) -> Result<Vec<(String, Json)>, Error> {
    let mut slots: Vec<Option<(String, Json)>> = fields.iter().map(|_| None).collect();
    for (key, value) in entries {
        match find(fields, &key) {
            Some(at) => slots[at] = Some((key, merge(slots[at].take(), value)?)),
            None => context.note_unknown(&key),
        }
    }
    Ok(slots.into_iter().flatten().collect())
}

/// Merges two values of one key: the later one wins; two objects are combined. Refuses the cases in
/// which Go keeps parts of the earlier value, depending on the field's type there: an authorization
/// plugin would judge another request than the one that runs.
fn merge(earlier: Option<(String, Json)>, later: Json) -> Result<Json, Error> {
    let is_plain = |item: &Json| !matches!(item, Json::Null | Json::Object(_) | Json::List(_));
    match (earlier, later) {
        (None | Some((_, Json::Null)), later) => Ok(later),
        (Some((_, Json::Object(mut all))), Json::Object(more)) => {
            all.extend(more);
            Ok(Json::Object(all))
        }
        (_, Json::List(items)) if items.iter().all(is_plain) => Ok(Json::List(items)),
        (Some((key, _)), Json::Null | Json::List(_)) => {
            Err(Error::custom(format_args!("the field {key} is given twice")))
        }
        (_, later) => Ok(later),
    }
}

struct List<'n> {
    items: std::iter::Enumerate<vec::IntoIter<Json>>,
    context: &'n ReadContext,
    depth: usize,
}

impl<'n> List<'n> {
    fn new(items: Vec<Json>, context: &'n ReadContext) -> List<'n> {
        List { items: items.into_iter().enumerate(), context, depth: context.depth() }
    }
}

impl<'de> SeqAccess<'de> for List<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some((index, json)) = self.items.next() else {
            self.context.set_path(self.depth, None);
            return Ok(None);
        };
        self.context.set_path(self.depth, Some(Step::Index(index)));
        seed.deserialize(Reader::new(json, self.context)).map(Some)
    }
}

/// Entries of a map, or of a structure with the keys replaced by the names of its fields.
struct Object<'n> {
    entries: vec::IntoIter<(String, Json)>,
    value: Option<Json>,
    context: &'n ReadContext,
    depth: usize,
    fields: &'static [&'static str],
}

impl<'n> Object<'n> {
    fn new(
        entries: Vec<(String, Json)>,
        context: &'n ReadContext,
        fields: &'static [&'static str],
    ) -> Object<'n> {
        let depth = context.depth();
        Object { entries: entries.into_iter(), value: None, context, depth, fields }
    }
}

impl<'de> MapAccess<'de> for Object<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some((key, value)) = self.entries.next() else {
            self.context.set_path(self.depth, None);
            return Ok(None);
        };
        self.value = Some(value);
        let name = find(self.fields, &key).map_or(key.clone(), |at| self.fields[at].to_owned());
        self.context.set_path(self.depth, Some(Step::Key(key)));
        seed.deserialize(name.into_deserializer()).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let json = self.value.take().unwrap_or(Json::Null);
        seed.deserialize(Reader::new(json, self.context))
    }
}

/// An enumeration's variant with its content.
struct Variant<'n> {
    variant: String,
    content: Reader<'n>,
}

impl<'de, 'n> EnumAccess<'de> for Variant<'n> {
    type Error = Error;
    type Variant = Reader<'n>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Reader<'n>), Error> {
        let word = seed.deserialize(self.variant.into_deserializer())?;
        Ok((word, self.content))
    }
}

impl<'de> VariantAccess<'de> for Reader<'_> {
    type Error = Error;

    /// In Go such a value is a string, and never an object.
    fn unit_variant(self) -> Result<(), Error> {
        Err(Error::invalid_type(Unexpected::Map, &"a string"))
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_struct("", fields, visitor)
    }
}
