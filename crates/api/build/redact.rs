//! Generates `Debug` for the messages that have a field marked `debug_redact`.

use protox::prost_reflect::{DescriptorPool, FieldDescriptor, MessageDescriptor};

pub fn messages_with_secrets(pool: &DescriptorPool) -> impl Iterator<Item = MessageDescriptor> {
    pool.all_messages().filter(|message| message.fields().any(|field| is_secret(&field)))
}

pub fn debug_impls(pool: &DescriptorPool) -> String {
    messages_with_secrets(pool).map(|message| debug_impl(&message)).collect()
}

fn debug_impl(message: &MessageDescriptor) -> String {
    let fields: String = message.fields().map(|field| debug_field(&field)).collect();
    let name = message.name();
    format!(
        "impl fmt::Debug for v1::{name} {{\n\
         fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {{ f.debug_struct({name:?}){fields}.finish() }}\n}}\n"
    )
}

fn debug_field(field: &FieldDescriptor) -> String {
    let name = field.name();
    match is_secret(field) {
        true => format!(".field({name:?}, &redacted(!self.{name}.is_empty()))"),
        false => format!(".field({name:?}, &self.{name})"),
    }
}

fn is_secret(field: &FieldDescriptor) -> bool {
    field.options().get_field_by_name("debug_redact").and_then(|value| value.as_bool()).unwrap_or_default()
}
