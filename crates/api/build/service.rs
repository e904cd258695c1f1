//! Generates the rows from which the `node` crate builds its `AdminService` and its permissions.

use std::fmt::Write as _;

use protox::prost_reflect::{DescriptorPool, EnumDescriptor, EnumValueDescriptor, Value};

use super::annotation::{Annotation, Result, Rpc, doc_attribute, extension, leading_comment, pascal_case};

/// Returns `unary { "Rpc" rpc(Request) -> Response = Permission module; … }`, followed by `streams { … }`, in which the
/// response is `StreamType<Message>`.
pub fn call_rows(rpcs: &[Rpc]) -> Result<String> {
    let (mut unary, mut streams) = (String::new(), String::new());
    for rpc in rpcs {
        let module = rpc.call.text("module").ok_or_else(|| rpc.needs("`option (call)` with a `module`"))?;
        let permission = variant_name(&required_permission(rpc)?);
        let (name, request, response) = (rpc.method.name(), rpc.method.input(), rpc.method.output());
        let (rows, response) = match rpc.method.is_server_streaming() {
            true => (&mut streams, format!("{name}Stream<{}>", response.name())),
            false => (&mut unary, response.name().to_owned()),
        };
        writeln!(rows, "{name:?} {}({}) -> {response} = {permission} {module};", rpc.name, request.name())?;
    }
    Ok(format!("unary {{\n{unary}}}\nstreams {{\n{streams}}}\n"))
}

/// Returns rows of the form `#[doc = "…"] Permission = "audit name": Role Role;`.
pub fn permission_rows(pool: &DescriptorPool) -> Result<String> {
    let mut rows = String::new();
    for value in permissions(pool)?.values().filter(|value| value.number() != 0) {
        let allow = Annotation::find(&value.options(), "allow");
        let audit_name = allow
            .text("audit_name")
            .ok_or_else(|| format!("admin.proto: {} needs `(allow)` with an `audit_name`", value.name()))?;
        let roles: Vec<_> = allow.texts("roles").iter().map(|role| pascal_case(role)).collect();
        let doc = doc_attribute(&leading_comment(&value.parent_file(), value.path()));
        writeln!(rows, "{doc}{} = {audit_name:?}: {};", variant_name(&value), roles.join(" "))?;
    }
    Ok(rows)
}

fn required_permission(rpc: &Rpc) -> Result<EnumValueDescriptor> {
    let permissions = permissions(rpc.method.parent_pool())?;
    let number = extension(&rpc.method.options(), "permission").and_then(Value::as_enum_number);
    let permission = number.filter(|number| *number != 0).and_then(|number| permissions.get_value(number));
    permission.ok_or_else(|| rpc.needs("`option (permission)`"))
}

fn permissions(pool: &DescriptorPool) -> Result<EnumDescriptor> {
    Ok(pool.get_enum_by_name("revolve.v1.Permission").ok_or("`Permission` is missing")?)
}

fn variant_name(value: &EnumValueDescriptor) -> String {
    pascal_case(value.name().trim_start_matches("PERMISSION_"))
}
