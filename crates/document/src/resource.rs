//! Resources of any kind, both as `apply` reads them and as `get` shows them.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    fmt,
    marker::PhantomData,
};

use model::{caps, time::Time};
use schemars::{
    JsonSchema, Schema, SchemaGenerator, generate::SchemaSettings, json_schema, transform::RecursiveTransform,
};
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::Value;

use crate::{
    ReadSecret,
    kind::{Kind, Spec, Status},
    renamed::accept_deprecated_names,
};
use api::v1;

pub const API_VERSION: &str = "revolve/v1";

/// A resource as `apply` reads it; unknown fields are rejected. `Name` may carry the position in the file.
#[derive(Clone, Debug)]
pub struct Declaration<Name = String> {
    pub kind: Kind,
    pub name: Name,
    pub labels: BTreeMap<String, String>,
    pub expected_generation: Option<u64>,
    pub spec: Spec,
}

/// A resource as `get` shows it: the declaration, which can be applied again, and the status.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Resource {
    pub api_version: &'static str,
    pub kind: Kind,
    pub metadata: Metadata,
    pub spec: Spec,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<Status>,
    #[serde(skip)]
    pub summary: Summary,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Metadata<Name = String> {
    pub name: Name,
    /// Labels for grouping resources
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Grows whenever the spec or the labels change
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    #[serde(default, skip_serializing)]
    pub expected_generation: Option<u64>,
}

/// A resource's row in a list.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// Such as `orders at pg-main`.
    pub about: String,
    /// Such as `paused`.
    pub state: String,
    pub tone: Tone,
    pub moment: Option<Moment>,
    /// Set if the resource concerns exactly one credential; for several see [`crate::ResourceExt::concerns`].
    pub credential: Option<String>,
    /// Owner, environment and target are set only if the resource declares them itself.
    pub owner: Option<String>,
    pub environment: Option<String>,
    pub target: Option<String>,
}

impl<Name> Declaration<Name> {
    pub fn into_message<E>(
        self,
        name: impl FnOnce(Name) -> String,
        secrets: ReadSecret<'_, E>,
    ) -> Result<v1::Resource, E> {
        let message = self.spec.declare(name(self.name), secrets)?;
        Ok(v1::Resource { labels: self.labels, expected_generation: self.expected_generation, ..message })
    }
}

/// How a text is highlighted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tone {
    #[default]
    Plain,
    Good,
    Warn,
    Bad,
}

/// The most relevant point in time of a resource.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// What happens or happened at that time, such as `next`.
    pub what: &'static str,
    /// 0 for never.
    pub at: Time,
    /// Whether the time is a deadline that must not be missed.
    pub is_deadline: bool,
}

/// Returns the JSON Schema of the input of `apply`. It uses draft 7, which editors support best.
#[must_use]
pub fn schema() -> Schema {
    let settings = SchemaSettings::draft07()
        .with_transform(RecursiveTransform(drop_empty_default))
        .with_transform(RecursiveTransform(accept_deprecated_names));
    let mut schema = settings.into_generator().into_root_schema_for::<Declaration>();
    schema.insert("title".to_owned(), "A resource of Revolve".into());
    schema
}

/// Returns the names of all fields that `apply` reads, at any depth.
#[must_use]
pub fn fields() -> BTreeSet<String> {
    fn collect(schema: &Value, fields: &mut BTreeSet<String>) {
        if let Some(properties) = schema.get("properties").and_then(Value::as_object) {
            fields.extend(properties.keys().cloned());
        }
        match schema {
            Value::Object(parts) => parts.values().for_each(|part| collect(part, fields)),
            Value::Array(parts) => parts.iter().for_each(|part| collect(part, fields)),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
    let mut fields = BTreeSet::new();
    collect(schema().as_value(), &mut fields);
    fields
}

/// Removes an empty `default`, which means "not set". Otherwise an editor would suggest it as a value, and a generated
/// client would send it.
pub fn drop_empty_default(schema: &mut Schema) {
    let is_empty = schema.get("default").is_some_and(|value| match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
        Value::Number(number) => number.as_u64() == Some(0),
        Value::Bool(_) => false,
    });
    if is_empty {
        schema.remove("default");
    }
}

impl<Name> JsonSchema for Declaration<Name> {
    fn schema_name() -> Cow<'static, str> {
        "Declaration".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        // One condition per kind, so that an editor reports only the errors for that kind.
        let specs = Kind::ALL.map(|kind| {
            json_schema!({
                "if": { "properties": { "kind": { "const": kind } } },
                "then": { "properties": { "spec": kind.spec_schema(generator) } },
            })
        });
        json_schema!({
            "type": "object",
            "properties": {
                "apiVersion": { "const": API_VERSION },
                "kind": { "enum": Kind::ALL, "description": "Must come before `spec`" },
                "metadata": declared_metadata(),
                "spec": { "type": "object" },
                "status": { "description": "Printed by `get`, ignored by `apply`" },
            },
            "required": ["apiVersion", "kind", "metadata", "spec"],
            "additionalProperties": false,
            "allOf": specs,
        })
    }
}

pub(super) fn declared_metadata() -> Schema {
    json_schema!({
        "type": "object",
        "properties": {
            "name": {
                "type": "string",
                "description": "Letters a to z, digits, `-`, `_` and `.`, beginning with a letter or digit",
                "pattern": "^[a-z0-9][a-z0-9._-]*$",
                "maxLength": caps::NAME_BYTES,
            },
            "labels": {
                "type": "object",
                "description": "Labels for grouping resources, such as `team: payments`",
                "additionalProperties": { "type": ["string", "number", "boolean"] },
            },
            "generation": {
                "type": "integer",
                "minimum": 0,
                "maximum": i64::MAX,
                "description": "Ignored, so that the output of `get` can be applied",
            },
            "expectedGeneration": {
                "type": "integer",
                "minimum": 0,
                "maximum": i64::MAX,
                "description": "Apply only if the resource has this generation; 0 means that it must not exist",
            },
        },
        "required": ["name"],
        "additionalProperties": false,
    })
}

#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "camelCase")]
enum DeclarationField {
    ApiVersion,
    Kind,
    Metadata,
    Spec,
    /// Printed by `get` and ignored here, so that the output of `get` can be applied.
    Status,
}

impl<'de, Name: Deserialize<'de>> Deserialize<'de> for Declaration<Name> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(DeclarationVisitor(PhantomData))
    }
}

struct DeclarationVisitor<Name>(PhantomData<Name>);

impl<'de, Name: Deserialize<'de>> de::Visitor<'de> for DeclarationVisitor<Name> {
    type Value = Declaration<Name>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a document with apiVersion, kind, metadata and spec")
    }

    fn visit_map<M: de::MapAccess<'de>>(self, mut map: M) -> Result<Declaration<Name>, M::Error> {
        use de::Error;

        let (mut version, mut kind, mut metadata, mut spec) = (None, None, None, None);
        while let Some(key) = map.next_key::<DeclarationField>()? {
            match key {
                DeclarationField::ApiVersion => version = Some(map.next_value::<String>()?),
                DeclarationField::Kind => kind = Some(map.next_value::<Kind>()?),
                DeclarationField::Metadata => metadata = Some(map.next_value::<Metadata<Name>>()?),
                DeclarationField::Spec => {
                    let kind = kind.ok_or_else(|| M::Error::custom("`kind` must come before `spec`"))?;
                    spec = Some(Spec::read(kind, &mut map)?);
                }
                DeclarationField::Status => {
                    map.next_value::<de::IgnoredAny>()?;
                }
            }
        }
        let version = version.ok_or_else(|| M::Error::missing_field("apiVersion"))?;
        if version != API_VERSION {
            return Err(M::Error::custom(format!(
                "apiVersion `{version}` is not supported; write `{API_VERSION}`"
            )));
        }
        let metadata = metadata.ok_or_else(|| M::Error::missing_field("metadata"))?;
        Ok(Declaration {
            kind: kind.ok_or_else(|| M::Error::missing_field("kind"))?,
            name: metadata.name,
            labels: metadata.labels,
            expected_generation: metadata.expected_generation,
            spec: spec.ok_or_else(|| M::Error::missing_field("spec"))?,
        })
    }
}
