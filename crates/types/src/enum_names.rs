//! The names that enum values have in documents and messages.

/// Defines `ALL` and `as_str` in the `impl` of an enum without fields. Omitting a variant does not compile.
#[macro_export]
macro_rules! enum_names {
    ($($variant:ident = $name:literal,)*) => {
        pub const ALL: [Self; [$($name),*].len()] = [$(Self::$variant),*];

        #[must_use]
        pub const fn as_str(self) -> &'static str {
            match self { $(Self::$variant => $name,)* }
        }
    };
}
