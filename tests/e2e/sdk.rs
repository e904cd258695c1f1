//! Clients that are generated from the OpenAPI document.

mod generated_clients;
