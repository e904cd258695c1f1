//! The services, methods, messages, fields and enum values in `proto/`.

use std::fs;
use std::path::Path;

use protox::Compiler;
use protox::prost_reflect::{DescriptorPool, FieldDescriptor};

use super::Items;

pub fn descriptors(root: &Path) -> DescriptorPool {
    let include = root.join("proto");
    let files = fs::read_dir(include.join("revolve/v1")).unwrap().map(|entry| entry.unwrap().path());
    let mut compiler = Compiler::new([&include]).unwrap();
    compiler.open_files(files.filter(|path| path.extension().is_some_and(|it| it == "proto"))).unwrap();
    compiler.descriptor_pool()
}

pub fn items(root: &Path) -> Items {
    let pool = descriptors(root);
    let mut items = Items::new();
    let mut add = |subject: &str, member: &str| {
        if let Some(subject) = subject.strip_prefix("revolve.") {
            items.insert(format!("{subject}: {}", member.replace("revolve.v1.", "")));
        }
    };
    let stream = |is_streaming| if is_streaming { "stream " } else { "" };
    for service in pool.services() {
        add(service.full_name(), "service");
        for method in service.methods() {
            let input = format!("{}{}", stream(method.is_client_streaming()), method.input().full_name());
            let output = format!("{}{}", stream(method.is_server_streaming()), method.output().full_name());
            add(&format!("{}.{}", service.full_name(), method.name()), &format!("rpc({input}) -> {output}"));
        }
    }
    for message in pool.all_messages() {
        add(message.full_name(), "message");
        for field in message.fields() {
            add(message.full_name(), &describe_field(&field));
        }
    }
    for enumeration in pool.all_enums() {
        for value in enumeration.values() {
            add(enumeration.full_name(), &format!("{} = {}", value.name(), value.number()));
        }
    }
    items
}

fn describe_field(field: &FieldDescriptor) -> String {
    let label = match field.containing_oneof() {
        _ if field.field_descriptor_proto().proto3_optional() => "optional ".to_owned(),
        Some(oneof) => format!("oneof({}) ", oneof.name()),
        None if field.is_list() || field.is_map() => "repeated ".to_owned(),
        None => String::new(),
    };
    format!("{label}{:?} {} = {}", field.kind(), field.name(), field.number())
}

#[test]
fn a_removed_item_is_detected() {
    let source = r#"syntax = "proto3"; package revolve.v1;
        service Admin { rpc Watch(Token) returns (stream Token); }
        message Token { string name = 1; repeated Role roles = 2; uint64 ttl_ms = 3; }
        enum Role { NONE = 0; ADMIN = 1; }"#;
    let removed = ["stream ", "repeated ", "uint64 ttl_ms = 3;", "ADMIN = 1;"];
    assert_eq!(
        super::lost_by_removing(&removed, &[("proto/revolve/v1/admin.proto", source)], items),
        [
            "v1.Admin.Watch: rpc(Token) -> stream Token",
            "v1.Role: ADMIN = 1",
            "v1.Token: repeated Role roles = 2",
            "v1.Token: uint64 ttl_ms = 3",
        ]
    );
}
