//! Renders the OpenAPI document as a page of the manual.

use std::collections::BTreeMap;

use document::kind::Kind;
use serde_json::Value;

use super::{
    GENERATED,
    schema::{Nested, SchemaTables, entries, items, sentence, table},
};

/// Declares the permission of each RPC and the roles that have it, which the OpenAPI document does not contain.
const ADMIN_PROTO: &str = include_str!("../../../../proto/revolve/v1/admin.proto");

pub fn render_page(document: &Value) -> String {
    let tables = SchemaTables { root: document, nested: Nested::Linked };
    let mut groups = BTreeMap::<String, String>::new();
    for (path, methods) in entries(&document["paths"]) {
        let depth = if path.starts_with("/v1/") { 3 } else { 2 };
        let group = groups.entry(path.split('/').take(depth).collect::<Vec<_>>().join("/")).or_default();
        group.extend(
            entries(methods).map(|(method, operation)| operation_section(&tables, method, path, operation)),
        );
    }
    let mut page = format!(
        "# API operations\n\n{GENERATED}\n\n\
         This page lists every HTTP operation with its permission, parameters, bodies and errors. It follows the OpenAPI document that each node\n\
         serves at `/openapi.json`. [HTTP API](http.md) describes authentication, paging and retries, and [Roles and tokens](roles.md) describes\n\
         the further limits on what a token may do.\n\n## Common errors\n\n\
         The operations below list these responses only by their status.\n\n| response | meaning and codes |\n|---|---|\n"
    );
    for (name, response) in entries(&document["components"]["responses"]) {
        page.push_str(&format!("| {name} | {} |\n", sentence(&response["description"])));
    }
    page.extend(groups.iter().map(|(prefix, sections)| format!("\n## `{prefix}`\n{sections}")));
    page.push_str("\n## Types\n");
    for (name, schema) in entries(&document["components"]["schemas"]).collect::<BTreeMap<_, _>>() {
        let about = format!("{} Type: {}.", sentence(&schema["description"]), tables.type_name(schema));
        page.push_str(&format!("\n### {name}\n\n{}\n{}", about.trim(), tables.field_table(schema)));
    }
    page
}

fn operation_section<'a>(
    tables: &SchemaTables<'a>,
    method: &str,
    path: &str,
    operation: &'a Value,
) -> String {
    let mut text = format!(
        "\n### `{} {path}`\n\n{}\n\nOperation id: `{}`. {}\n",
        method.to_uppercase(),
        sentence(&operation["summary"]),
        operation["operationId"].as_str().unwrap(),
        permission(method, path, operation)
    );
    let parameters = items(&operation["parameters"]).map(|parameter| {
        let (name, place) = (parameter["name"].as_str().unwrap(), parameter["in"].as_str().unwrap());
        let row = tables.row(name, &parameter["schema"], parameter["required"] == true);
        row.replacen("` |", &format!("` ({place}) |"), 1)
    });
    text.push_str(&table("parameter", &parameters.collect::<String>()));
    for (media_type, body) in entries(&operation["requestBody"]["content"]) {
        let schema = &body["schema"];
        let about = format!("{}. {}", tables.type_name(schema), sentence(&schema["description"]));
        text.push_str(&format!(
            "\nRequest body (`{media_type}`): {}\n{}",
            about.trim(),
            tables.field_table(schema)
        ));
    }
    text.push_str("\n| status | response |\n|---|---|\n");
    let mut common = Vec::new();
    for (status, response) in entries(&operation["responses"]).collect::<BTreeMap<_, _>>() {
        if response["$ref"].is_string() {
            common.push(status.as_str());
            continue;
        }
        let bodies = entries(&response["content"])
            .map(|(media_type, body)| format!(" {} as `{media_type}`.", tables.type_name(&body["schema"])));
        let (about, bodies) = (sentence(&response["description"]), bodies.collect::<String>());
        text.push_str(&format!("| {status} | {about}{bodies} |\n"));
    }
    if !common.is_empty() {
        text.push_str(&format!("| {} | See [Common errors](#common-errors). |\n", common.join(", ")));
    }
    text
}

fn permission(method: &str, path: &str, operation: &Value) -> String {
    if operation["security"]
        .as_array()
        .is_some_and(|schemes| schemes.iter().all(|scheme| scheme["token"].is_null()))
    {
        return "It needs no token.".to_owned();
    }
    let Some(rpc) = rpc_declaration(method, path) else {
        return "It needs a token; see [Roles and tokens](roles.md).".to_owned();
    };
    let declaration = between(ADMIN_PROTO, &format!("\n  {} = ", between(rpc, "(permission) = ", ";")), ";");
    let roles: Vec<_> = between(declaration, "roles: [", "]").split('"').skip(1).step_by(2).collect();
    format!(
        "Permission: `{}`, granted to `{}`.",
        between(declaration, "audit_name: \"", "\""),
        roles.join("`, `")
    )
}

/// Finds the RPC behind a route. The routes of resources are written by hand, so their RPCs do not name them.
fn rpc_declaration(method: &str, path: &str) -> Option<&'static str> {
    let rpcs = || ADMIN_PROTO.split("\n  rpc ").skip(1);
    rpcs().find(|rpc| rpc.contains(&format!("{method}: \"{path}\""))).or_else(|| {
        let rest = Kind::ALL.iter().find_map(|kind| path.strip_prefix(&format!("/v1/{}", kind.plural())))?;
        let name = match (method, rest) {
            ("get", "") => "ListResources(",
            ("get", "/{name}") => "GetResource(",
            ("delete", "/{name}") => "RemoveResource(",
            ("post", "/{name}/check") => "Check(",
            _ => panic!("which RPC serves `{method} {path}`?"),
        };
        rpcs().find(|rpc| rpc.starts_with(name))
    })
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    text.split_once(start).unwrap().1.split_once(end).unwrap().0
}
