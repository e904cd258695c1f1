//! Generates the types that HTTP parameters and bodies are parsed into, and their conversions to request messages.

use std::fmt::Write as _;

use protox::prost_reflect::{FieldDescriptor, Kind};

use super::{
    annotation::{Annotation, Result, Rpc, doc_attribute, leading_comment},
    http,
};

pub fn struct_name(rpc: &Rpc) -> String {
    format!("{}Input", rpc.method.name())
}

pub fn structs(rpcs: &[Rpc]) -> Result<String> {
    let is_generated = |rpc: &&Rpc| !rpc.http.flag("grpc_only") && rpc.http.text("request").is_none();
    rpcs.iter().filter(is_generated).map(input_struct).collect()
}

fn input_struct(rpc: &Rpc) -> Result<String> {
    let path = http::route(rpc)?.map(|(_, path)| path).unwrap_or_default();
    let mut path_parameters: Vec<_> =
        path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}')).collect();
    let message = rpc.method.input();
    let (mut declarations, mut values) = (String::new(), String::new());
    for field in message.fields() {
        let options = Annotation::find(&field.options(), "http_field");
        if options.flag("omitted") {
            write!(values, "{}: Default::default(), ", field.name())?;
            continue;
        }
        let name = options.text("name").unwrap_or_else(|| default_name(&field).to_owned());
        let is_required = options.flag("required") || path_parameters.contains(&name.as_str());
        path_parameters.retain(|parameter| *parameter != name);
        let declaration = declaration(&field, &options, &name, is_required).ok_or_else(|| {
            rpc.needs(&format!("a handwritten `request`, because `{}` has no HTTP form", field.name()))
        })?;
        writeln!(declarations, "    {declaration},")?;
        write!(values, "{}: self.{name}.into_value(), ", field.name())?;
    }
    if let Some(parameter) = path_parameters.first() {
        return Err(rpc.needs(&format!("a request field for `{{{parameter}}}` in its path")));
    }
    let (name, message) = (struct_name(rpc), message.name());
    Ok(format!(
        "#[derive(Clone, Default, Deserialize, JsonSchema)]\n\
         #[serde(rename_all = \"camelCase\", deny_unknown_fields)]\n\
         pub struct {name} {{\n{declarations}}}\n\
         impl Ask<v1::{message}> for {name} {{\n\
         fn into_message(self) -> Result<v1::{message}, FieldError> {{ Ok(v1::{message} {{ {values}}}) }}\n}}\n"
    ))
}

fn default_name(field: &FieldDescriptor) -> &str {
    match field.name() {
        "page_size" => "limit",
        "page_token" => "after",
        name => name.strip_suffix("_ms").unwrap_or(name),
    }
}

/// Returns a struct field with its attributes, or `None` if the field's type has no HTTP form.
fn declaration(
    field: &FieldDescriptor,
    options: &Annotation,
    name: &str,
    is_required: bool,
) -> Option<String> {
    let comment = match field.name() {
        "page_token" => "`next` of the previous page".to_owned(),
        _ => leading_comment(&field.parent_file(), field.path()),
    };
    let mut attributes = doc_attribute(comment.trim_end_matches('.'));
    if let Some(alias) = options.text("alias") {
        attributes += &format!("#[serde(alias = {alias:?})] ");
    }
    let mut rust_type = element_type(field, options)?;
    if field.is_list() {
        rust_type = format!("Vec<{rust_type}>");
        if !is_required {
            attributes += "#[serde(default)] ";
        }
    } else if !is_required {
        // Without presence, the message cannot tell a zero duration from an omitted one.
        if rust_type == "Span" && !field.supports_presence() {
            attributes += "#[serde(default, deserialize_with = \"scalar::nonzero_option\")] ";
        }
        rust_type = format!("Option<{rust_type}>");
    }
    Some(format!("{attributes}pub {name}: {rust_type}"))
}

/// Returns the Rust type of one value. A message becomes the type of the same name in `document::ask`.
#[expect(clippy::wildcard_enum_match_arm, reason = "no other protobuf type has an HTTP form")]
fn element_type(field: &FieldDescriptor, options: &Annotation) -> Option<String> {
    if field.containing_oneof().is_some() && !field.field_descriptor_proto().proto3_optional() {
        return None;
    }
    let kind = field.kind();
    let name = match &kind {
        Kind::Message(_) if field.is_map() => "BTreeMap<String, String>",
        Kind::Message(message) => message.name(),
        Kind::Uint64 if options.flag("node") => "Node",
        Kind::Uint64 if options.flag("date") => "Date",
        Kind::Uint64 if field.name().ends_with("_ms") => "Span",
        Kind::Uint64 => "u64",
        Kind::Uint32 => "u32",
        Kind::Bool => "bool",
        Kind::String => "String",
        _ => return None,
    };
    Some(name.to_owned())
}
