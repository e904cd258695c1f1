//! Generates the OpenAPI 3.1 document from the operations and the routes that other standards define.

mod operations;
mod refusals;
mod route;
mod schemas;
mod standards;
#[cfg(test)]
mod tests;

use schemas::SchemaRegistry;
use serde_json::{Map, Value, json};

use crate::operation::HttpOperation;

pub(super) fn build_document(operations: &[HttpOperation]) -> Value {
    let mut schemas = SchemaRegistry::new();
    let routes = operations.iter().map(|operation| operations::operation_route(operation, &mut schemas));
    let mut paths = Map::new();
    for route in routes.chain(standards::routes()) {
        route.add_to(&mut paths);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Revolve",
            "version": env!("CARGO_PKG_VERSION"),
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer" },
                "client": { "type": "http", "scheme": "basic" },
            },
            "responses": route::shared_responses(),
            "schemas": schemas.into_components(),
        },
    })
}
