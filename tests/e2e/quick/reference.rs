//! Generates the reference pages of the resource fields and of the HTTP API. `TRYCMD=overwrite` rewrites them.

mod openapi;
mod schema;

use std::path::Path;

use harness::{Cluster, http};

use self::schema::{Nested, SchemaTables, items, sentence};

const GENERATED: &str = "<!-- Generated: TRYCMD=overwrite cargo xtask test quick full -f reference -->";

#[test]
fn the_reference_of_resource_fields_is_up_to_date() {
    let root = document::schema().to_value();
    let tables = SchemaTables { root: &root, nested: Nested::Inline };
    let mut page = format!(
        "# Resource fields\n\n{GENERATED}\n\n\
         This page lists every field that `revolve apply` accepts. It follows the JSON Schema that `revolve schema` prints.\n\
         [Resources](resources.md) explains how the fields work together, and [Kinds](kinds.md) lists the contents of `params` and `access`.\n\n\
         The column \"required\" marks the fields without which a file does not parse; for a nested field, that holds if its parent is present.\n\
         The cluster requires some more, such as the `owner` of an identity, and `revolve plan` reports them.\n\n\
         A `secret` is written as `{{file: PATH}}` or `{{env: VARIABLE}}`, a `duration`\n\
         like `30d` or `1h 30m`, and a `date` like `2027-01-31` or `2027-01-31T18:00:00Z`.\n\n\
         ## Every resource\n{}",
        tables.field_table(&root)
    );
    for choice in items(&root["allOf"]) {
        let kind = choice["if"]["properties"]["kind"]["const"].as_str().unwrap();
        let spec = tables.resolve(&choice["then"]["properties"]["spec"]);
        let (about, table) = (sentence(&spec["description"]), tables.field_table(spec));
        page.push_str(&format!("\n## {kind}\n\n{about} These are the fields of its `spec`:\n{table}"));
    }
    assert_page("resource-fields.md", page);
}

#[tokio::test]
async fn the_reference_of_the_api_is_up_to_date() {
    let cluster = Cluster::start().await;
    let (status, body) = http::get(&cluster, cluster.leader().await, "/openapi.json", None).await;
    assert_eq!(status, 200);
    assert_page("api.md", openapi::render_page(&serde_json::from_str(&body).unwrap()));
}

fn assert_page(name: &str, page: String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference").join(name);
    let golden = snapbox::Data::read_from(&path, None);
    snapbox::Assert::new().action_env("TRYCMD").normalize_paths(false).eq(page, golden.raw());
}
