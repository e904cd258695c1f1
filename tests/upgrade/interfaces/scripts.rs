//! The public items of the Python and TypeScript clients, listed by a script in each language.

use std::path::Path;
use std::process::Command;

use harness::surroundings;

use super::Items;
use crate::cli::run_tool;
use crate::release::suite_directory;

pub fn python_items(root: &Path) -> Items {
    let mut python = Command::new("python3");
    python.arg(suite_directory().join("interfaces/python_items.py"));
    python.arg(root.join("clients/python/src/revolve_client"));
    run_tool(&mut python).lines().map(Into::into).collect()
}

pub fn typescript_items(root: &Path) -> Items {
    let mut node = Command::new("node");
    node.arg(suite_directory().join("interfaces/typescript_items.cjs")).arg(root.join("clients/typescript"));
    node.env("NODE_PATH", surroundings::generators_modules());
    run_tool(&mut node).lines().map(Into::into).collect()
}

#[test]
fn a_removed_python_item_is_detected() {
    let init = "from ._client import Client, Role\n__all__ = ['Client', 'Role']";
    let client = "Role = Literal['admin', 'auditor']\n\
        class Client:\n  ttl: int\n  def close(self): ...\n  def _send(self): ...\n  def get(self, *, name=None): ...";
    let files = [
        ("clients/python/src/revolve_client/__init__.py", init),
        ("clients/python/src/revolve_client/_client.py", client),
    ];
    let removed = ["'admin', ", "ttl: int", "def close(self): ...", "def _send(self): ...", "=None"];
    assert_eq!(
        super::lost_by_removing(&removed, &files, python_items),
        ["Client.get: name optional", "Client: close()", "Client: ttl", "Role: 'admin'"]
    );
}

#[test]
fn a_removed_typescript_item_is_detected() {
    let client = r#"export type Role = "admin" | "auditor" | "backup";
        export interface Options { ttl: number; }
        export class Client { close() {} private send() {} get(name?: string) {} }"#;
    let files = [
        ("clients/typescript/package.json", r#"{"exports": {".": "./dist/index.js"}}"#),
        ("clients/typescript/src/index.ts", r#"export * from "./client.js";"#),
        ("clients/typescript/src/client.ts", client),
    ];
    let removed = [r#""admin" | "#, "ttl: number;", "close() {}", "private send() {}", "?"];
    assert_eq!(
        super::lost_by_removing(&removed, &files, typescript_items),
        ["Client: close", "Client: close(0)", "Client: get(0)", "Options: ttl", r#"Role: "admin""#]
    );
}
