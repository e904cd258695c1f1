//! The operations, parameters, responses and schema properties in the OpenAPI document that a node serves.
//!
//! References are followed, so a schema may be renamed or inlined as long as the JSON on the wire stays the same.

use std::net::Ipv4Addr;
use std::path::Path;

use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::Items;
use crate::cluster::Cluster;

pub async fn served_items(binary: &Path) -> Items {
    let cluster = Cluster::create(binary, Ipv4Addr::LOCALHOST, &[1], false).await;
    let address = cluster.client_address(1);
    let mut stream = TcpStream::connect(address).await.unwrap();
    // In HTTP/1.0 the body is not chunked, and ends with the connection.
    stream
        .write_all(format!("GET /openapi.json HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    assert_eq!(head.split(' ').nth(1), Some("200"), "{response}");
    items(&serde_json::from_str(body).unwrap())
}

fn items(document: &Value) -> Items {
    let mut collector = Collector { document, items: Items::new(), open_references: Vec::new() };
    for (path, operations) in members(&document["paths"]) {
        for (method, operation) in members(operations) {
            collector.add_operation(&format!("{} {path}", method.to_uppercase()), operation);
        }
    }
    collector.items
}

struct Collector<'a> {
    document: &'a Value,
    items: Items,
    /// The references that lead to the current schema. They stop the descent into a recursive one.
    open_references: Vec<&'a str>,
}

impl<'a> Collector<'a> {
    fn add_operation(&mut self, subject: &str, operation: &'a Value) {
        self.items.insert(format!("{subject}: operation"));
        for id in ["operationId", "x-former-operationId"].iter().filter_map(|key| operation[key].as_str()) {
            self.items.insert(format!("{subject}: id {id}"));
        }
        for parameter in entries(&operation["parameters"]) {
            let parameter = self.resolve(parameter);
            let name =
                format!("{} {}", parameter["in"].as_str().unwrap(), parameter["name"].as_str().unwrap());
            self.add_schema(subject, &name, &parameter["schema"]);
            if parameter["required"] != true {
                self.items.insert(format!("{subject}: {name} optional"));
            }
        }
        self.add_content(&format!("{subject} request"), self.resolve(&operation["requestBody"]));
        for (status, response) in members(&operation["responses"]) {
            if status != "default" {
                self.items.insert(format!("{subject}: {status}"));
            }
            // All operations share their error bodies, which are therefore listed once.
            let owner = if status.starts_with('2') { format!("{subject} {status}") } else { "errors".into() };
            self.add_content(&owner, self.resolve(response));
        }
    }

    fn add_content(&mut self, subject: &str, body: &'a Value) {
        for (media_type, content) in members(&body["content"]) {
            let subject = format!("{subject} {media_type}");
            self.items.insert(format!("{subject}: body"));
            self.add_schema(&subject, "", &content["schema"]);
        }
    }

    /// Adds the types and the allowed values of `schema` under the subject of the object that contains it.
    fn add_schema(&mut self, subject: &str, name: &str, schema: &'a Value) {
        // The union of all kinds of resource is listed once. 0.2.0 also used it for operations on a single kind.
        let is_union = schema["$ref"] == "#/components/schemas/Resource";
        let (subject, name) = if is_union { ("any resource", "") } else { (subject, name) };
        if let Some(reference) = schema["$ref"].as_str().filter(|it| !self.open_references.contains(it)) {
            self.open_references.push(reference);
            self.add_schema(subject, name, self.resolve(schema));
            self.open_references.pop();
        }
        for alternative in ["allOf", "anyOf", "oneOf"].iter().flat_map(|key| entries(&schema[key])) {
            self.add_schema(subject, name, alternative);
        }
        // Objects and arrays are represented by their contents.
        let types = entries(&schema["type"]).chain([&schema["type"]]).filter_map(Value::as_str);
        for type_name in types.filter(|it| !["null", "object", "array"].contains(it)) {
            self.items.insert(format!("{subject}: {}", format!("{name} {type_name}").trim_start()));
        }
        for value in entries(&schema["enum"]).chain(schema.get("const")).filter(|value| !value.is_null()) {
            self.items.insert(format!("{subject}: {name}={}", value.to_string().trim_matches('"')));
        }
        for (key, suffix) in [("items", "[]"), ("additionalProperties", "{}")] {
            if schema[key].is_object() {
                self.add_schema(subject, &format!("{name}{suffix}"), &schema[key]);
            }
        }
        let object = if name.is_empty() { subject.to_owned() } else { format!("{subject} .{name}") };
        for (property, property_schema) in members(&schema["properties"]) {
            self.items.insert(format!("{object}: {property}"));
            self.add_schema(&object, property, property_schema);
        }
    }

    fn resolve(&self, value: &'a Value) -> &'a Value {
        let Some(reference) = value["$ref"].as_str() else { return value };
        let target = self.document.pointer(reference.trim_start_matches('#'));
        target.unwrap_or_else(|| panic!("`{reference}` is not in the document"))
    }
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn entries(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

#[test]
fn a_removed_item_is_detected() {
    let document = r##"{
        "paths": {"/tokens": {"delete": {}, "get": {
            "parameters": [{"in": "query", "name": "limit", "required": true, "schema": {"type": "integer"}}],
            "responses": {"404": {}, "200": {"content": {"json": {"schema": {"$ref": "#/Token"}}}}}
        }}},
        "Token": {"properties": {"ttl": {}, "role": {"enum": ["admin", "auditor"]}}}
    }"##;
    let parameter = r#"{"in": "query", "name": "limit", "required": true, "schema": {"type": "integer"}}"#;
    let removed = [r#""delete": {},"#, parameter, r#""404": {},"#, r#""ttl": {},"#, r#""admin","#];
    let extract =
        |root: &Path| items(&serde_json::from_slice(&std::fs::read(root.join("api.json")).unwrap()).unwrap());
    assert_eq!(
        super::lost_by_removing(&removed, &[("api.json", document)], extract),
        [
            "DELETE /tokens: operation",
            "GET /tokens 200 json: role=admin",
            "GET /tokens 200 json: ttl",
            "GET /tokens: 404",
            "GET /tokens: query limit integer",
        ]
    );
}
