//! Macros and traits that convert between documents and protobuf messages, so that each field is declared only once.
//!
//! ```text
//! document! {
//!     /// A rotation.
//!     struct Rotation shows v1::Rotation {       // read from the message; `declares` writes it too
//!         id: String,                            // the field of the same name
//!         started: Timestamp = started_ms,       // a field of another name
//!         state: String = (state_of),            // a function of the whole message
//!     }
//! }
//! ```
//!
//! A document that has exactly the fields of its message needs no list: [`api::restate!`] generates it.
//!
//! In a struct that `declares`, `ttl formerly lasts: Option<Span> = lasts_ms` gives a field a deprecated second name. The
//! field's attributes apply to both names, and must let it be absent. See [`super::renamed`].

use std::collections::BTreeMap;

use secrecy::{ExposeSecret as _, SecretString};

use crate::{Date, Hex, SecretRef, Span, Timestamp};

/// Reads a document value from a message field. On the wire, 0 and "" mean "not set".
pub trait FromWire<W> {
    fn from_wire(wire: &W) -> Self;
}

/// Writes a document value into a message field.
pub trait IntoWire<W> {
    fn into_wire<E>(self, secrets: ReadSecret<'_, E>) -> Result<W, E>;
}

/// Reads the secret behind a reference.
pub type ReadSecret<'a, E> = &'a dyn Fn(&SecretRef) -> Result<SecretString, E>;

/// The initial value of a field that the message does not have.
pub(crate) const fn set_by_caller<W, T>(_: &W) -> Option<T> {
    None
}

macro_rules! document {
    ($(#[$meta:meta])* struct $name:ident shows $wire:ty {
        $($(#[$attribute:meta])* $field:ident: $type:ty $(= $from:tt)?,)*
    }) => {
        #[derive(Clone, Debug, serde::Serialize, schemars::JsonSchema)]
        #[serde(rename_all = "camelCase")]
        $(#[$meta])*
        pub struct $name { $($(#[$attribute])* pub $field: $type,)* }

        $crate::field::from_wire! { $name, $wire, $($field $(= $from)?,)* }
    };
    ($(#[$meta:meta])* struct $name:ident declares $wire:ty {
        $($(#[$attribute:meta])* $field:ident $(formerly $old:ident)?: $type:ty $(= $from:tt)?,)*
    }) => {
        $crate::field::declared_struct! {
            [
                $(#[$meta])*
                $($(#[schemars(transform =
                    $crate::renamed::RenamedField::new::<$type>(stringify!($field), stringify!($old))
                )])?)*
            ]
            $name, $wire, $([$field $($old)?] [$(#[$attribute])*] [$(= $from)?] $type,)*
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                Self::serialize(self, serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                #[allow(unused_mut, reason = "most structs have no renamed field")]
                let mut document = Self::deserialize(deserializer)?;
                $($($crate::renamed::RenamedField::new::<$type>(stringify!($field), stringify!($old))
                    .merge::<_, D::Error>(&mut document.$field, &mut document.$old)?;)?)*
                Ok(document)
            }
        }

        impl $crate::renamed::ClearDeprecated for $name {
            fn clear_deprecated(&mut self) {
                $($crate::renamed::ClearDeprecated::clear_deprecated(&mut self.$field);)*
                $($(self.$old = Default::default();)?)*
            }
        }

        impl $crate::field::IntoWire<$wire> for $name {
            fn into_wire<E>(self, secrets: $crate::ReadSecret<'_, E>) -> Result<$wire, E> {
                let mut wire = <$wire>::default();
                $($crate::field::wire_field!(wire.$field $(= $from)?) =
                    $crate::field::IntoWire::into_wire(self.$field, secrets)?;)*
                Ok(wire)
            }
        }

        impl $crate::field::IntoWire<Option<$wire>> for $name {
            fn into_wire<E>(self, secrets: $crate::ReadSecret<'_, E>) -> Result<Option<$wire>, E> {
                $crate::field::IntoWire::into_wire(self, secrets).map(Some)
            }
        }
    };
}

/// Defines the struct of a declaration. A field with a `formerly` name becomes two fields, one for each name.
macro_rules! declared_struct {
    ($meta:tt $name:ident, $wire:ty, $([$($field:ident)+] $attribute:tt $from:tt $type:ty,)*) => {
        $crate::field::declared_struct! { @fields $meta $name, $wire, $($($field $attribute $from $type,)+)* }
    };
    (@fields [$($meta:tt)*] $name:ident, $wire:ty, $($field:ident [$($attribute:tt)*] [$($from:tt)*] $type:ty,)*) => {
        // `remote` makes serde derive inherent functions, which the trait implementations in `document!` wrap.
        #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
        #[serde(remote = "Self", rename_all = "camelCase", deny_unknown_fields)]
        $($meta)*
        pub struct $name { $($($attribute)* pub $field: $type,)* }

        $crate::field::from_wire! { $name, $wire, $($field $($from)*,)* }
    };
}

macro_rules! from_wire {
    ($name:ident, $wire:ty, $($field:ident $(= $from:tt)?,)*) => {
        impl From<&$wire> for $name {
            fn from(wire: &$wire) -> Self {
                Self { $($field: $crate::field::field_value!(wire.$field $(= $from)?),)* }
            }
        }

        impl $crate::field::FromWire<$wire> for $name {
            fn from_wire(wire: &$wire) -> Self {
                wire.into()
            }
        }

        impl $crate::field::FromWire<Option<$wire>> for $name {
            fn from_wire(wire: &Option<$wire>) -> Self {
                wire.as_ref().map_or_else(|| (&<$wire>::default()).into(), Into::into)
            }
        }
    };
}

macro_rules! field_value {
    ($wire:ident.$field:ident) => {
        $crate::field::FromWire::from_wire(&$wire.$field)
    };
    ($wire:ident.$field:ident = ($convert:expr)) => {
        $convert($wire)
    };
    ($wire:ident.$field:ident = $from:ident) => {
        $crate::field::FromWire::from_wire(&$wire.$from)
    };
}

macro_rules! wire_field {
    ($wire:ident.$field:ident) => {
        $wire.$field
    };
    ($wire:ident.$field:ident = $from:ident) => {
        $wire.$from
    };
}

pub(crate) use {declared_struct, document, field_value, from_wire, wire_field};

macro_rules! identity_conversions {
    ($($type:ty)*) => {$(
        impl FromWire<$type> for $type {
            fn from_wire(wire: &$type) -> Self {
                wire.clone()
            }
        }

        impl IntoWire<$type> for $type {
            fn into_wire<E>(self, _secrets: ReadSecret<'_, E>) -> Result<$type, E> {
                Ok(self)
            }
        }
    )*};
}

identity_conversions!(String bool u32 u64 i64 BTreeMap<String, String>);

macro_rules! none_is_empty {
    ($($type:ty: $wire:ty;)*) => {$(
        impl FromWire<$wire> for Option<$type> {
            fn from_wire(wire: &$wire) -> Self {
                (*wire != <$wire>::default()).then(|| FromWire::from_wire(wire))
            }
        }

        impl IntoWire<$wire> for Option<$type> {
            fn into_wire<E>(self, secrets: ReadSecret<'_, E>) -> Result<$wire, E> {
                self.unwrap_or_default().into_wire(secrets)
            }
        }
    )*};
}

none_is_empty! {
    String: String;
    u32: u32;
    u64: u64;
    Span: u64;
    Date: u64;
    Timestamp: u64;
}

macro_rules! milliseconds {
    ($($type:ident)*) => {$(
        impl FromWire<u64> for $type {
            fn from_wire(wire: &u64) -> Self {
                Self(*wire)
            }
        }

        impl IntoWire<u64> for $type {
            fn into_wire<E>(self, _secrets: ReadSecret<'_, E>) -> Result<u64, E> {
                Ok(self.0)
            }
        }
    )*};
}

milliseconds!(Span Date Timestamp);

impl FromWire<Vec<u8>> for Hex {
    fn from_wire(wire: &Vec<u8>) -> Self {
        Self(wire.clone())
    }
}

impl<W, T: FromWire<W>> FromWire<Option<W>> for Option<T> {
    fn from_wire(wire: &Option<W>) -> Self {
        wire.as_ref().map(T::from_wire)
    }
}

impl<W, T: IntoWire<W>> IntoWire<Option<W>> for Option<T> {
    fn into_wire<E>(self, secrets: ReadSecret<'_, E>) -> Result<Option<W>, E> {
        self.map(|value| value.into_wire(secrets)).transpose()
    }
}

impl<W, T: FromWire<W>> FromWire<Vec<W>> for Vec<T> {
    fn from_wire(wire: &Vec<W>) -> Self {
        wire.iter().map(T::from_wire).collect()
    }
}

impl<W, T: IntoWire<W>> IntoWire<Vec<W>> for Vec<T> {
    fn into_wire<E>(self, secrets: ReadSecret<'_, E>) -> Result<Vec<W>, E> {
        self.into_iter().map(|value| value.into_wire(secrets)).collect()
    }
}

// Secrets are never shown, so reading one from a message always yields an empty value.

impl FromWire<String> for Option<SecretRef> {
    fn from_wire(_secret: &String) -> Self {
        None
    }
}

impl IntoWire<String> for Option<SecretRef> {
    fn into_wire<E>(self, secrets: ReadSecret<'_, E>) -> Result<String, E> {
        let secret = self.map(|reference| secrets(&reference)).transpose()?;
        Ok(secret.map(|secret| secret.expose_secret().to_owned()).unwrap_or_default())
    }
}

impl FromWire<BTreeMap<String, String>> for BTreeMap<String, SecretRef> {
    fn from_wire(_secrets: &BTreeMap<String, String>) -> Self {
        Self::new()
    }
}

impl IntoWire<BTreeMap<String, String>> for BTreeMap<String, SecretRef> {
    fn into_wire<E>(self, secrets: ReadSecret<'_, E>) -> Result<BTreeMap<String, String>, E> {
        let resolved = self
            .into_iter()
            .map(|(key, reference)| Ok((key, secrets(&reference)?.expose_secret().to_owned())));
        resolved.collect()
    }
}
