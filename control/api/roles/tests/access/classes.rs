//! Fails for a field or a label of which nobody has said whether a deployer may use it.
use serde::{
    Deserialize,
    de::{
        Deserializer, IntoDeserializer, Visitor,
        value::{Error, MapDeserializer, SeqDeserializer},
    },
    forward_to_deserialize_any,
};
use shoal_model::docker;
use shoal_roles::FIELDS;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    iter::{empty, once},
};

type Objects = RefCell<BTreeMap<String, BTreeSet<&'static str>>>;

/// Gives a type some value, and notes the fields of each struct that it asks for.
struct Probe<'a>(String, &'a Objects);

impl IntoDeserializer<'_> for Probe<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.1.borrow_mut().insert(self.0.clone(), fields.iter().copied().collect());
        let values = fields.iter().map(|name| (*name, Probe(format!("{}.{name}", self.0), self.1)));
        visitor.visit_map(MapDeserializer::new(values))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(variants[0].into_deserializer())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(SeqDeserializer::new(once(self)))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(MapDeserializer::new(empty::<(&str, &str)>()))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str("")
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(false)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u64(0)
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str bytes byte_buf unit unit_struct newtype_struct
        tuple tuple_struct identifier ignored_any
    }
}

#[test]
fn each_field_of_a_service_and_a_network_is_allowed_or_refused() {
    let objects = Objects::default();
    docker::ServiceSpec::deserialize(Probe("Service".into(), &objects)).unwrap();
    docker::NetworkCreateRequest::deserialize(Probe("Network".into(), &objects)).unwrap();
    let mut objects = objects.into_inner();
    for (path, _, refused) in FIELDS {
        for refused in refused.split_whitespace().map(|field| format!("{path}.{field}.")) {
            objects.retain(|below, _| !format!("{below}.").starts_with(&refused));
        }
    }
    for (path, allowed, refused) in FIELDS {
        let listed = allowed.split_whitespace().chain(refused.split_whitespace()).collect();
        assert_eq!(objects.remove(*path), Some(listed), "{path}");
    }
    assert_eq!(objects, BTreeMap::new(), "these objects have no row");
}

#[test]
fn each_field_of_an_exec_is_allowed_or_refused() {
    let objects = Objects::default();
    docker::ExecConfig::deserialize(Probe("Exec".into(), &objects)).unwrap();
    let allowed =
        "AttachStdin AttachStdout AttachStderr ConsoleSize DetachKeys Tty Env Cmd User WorkingDir";
    let known = allowed.split(' ').chain(["Privileged"]).collect();
    assert_eq!(objects.into_inner(), [("Exec".to_owned(), known)].into());
}
