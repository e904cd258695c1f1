//! The public items of the Rust SDK and of its older name `client`, by the paths under which users import them.
//!
//! The messages that prost generates are left to the check of the protos. They appear here as the single name `*`.

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "the syntax tree has many variants that are irrelevant here"
)]

// The generator of the SDK's methods, which is applied here to the protos of the source tree that is being checked.
#[allow(dead_code, reason = "the rest is used by the build script")]
#[path = "../../../crates/api/build/annotation.rs"]
mod annotation;
#[path = "../../../crates/api/build/sdk.rs"]
mod sdk;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use proc_macro2::TokenStream;
use quote::{ToTokens, quote};
use syn::{FnArg, ImplItem, Item, ItemImpl, Receiver, ReceiverKind, Signature, UseTree, Visibility};

use super::{Items, macro_rules, proto};

/// The public crates, by library name and directory.
/// The folder of `client` was renamed after 0.4.0.
const SDK_CRATES: [(&str, &str); 3] =
    [("client", "client"), ("client", "client-compat"), ("revolve_client", "revolve-client")];
/// The modules of the crate `api` that the SDK re-exports.
const API_MODULES: [&str; 2] = ["v1", "released"];
const GENERATED: &str = "*";

pub fn items(root: &Path) -> Items {
    let mut sources = Sources { root: root.to_owned(), modules: BTreeMap::new() };
    for (name, directory) in SDK_CRATES.into_iter().chain([("api", "api")]) {
        let directory = root.join("crates").join(directory).join("src");
        // Early releases lack some of the crates. A crate that is missing today loses all its items.
        if directory.exists() {
            sources.load(name, &directory, parse_file(&directory.join("lib.rs")));
        }
    }
    let mut items = Items::new();
    for (name, _) in SDK_CRATES.iter().filter(|(name, _)| sources.modules.contains_key(*name)) {
        sources.collect(name, name, &mut items);
    }
    items
}

/// The items of each module by its path, with macros expanded.
struct Sources {
    root: PathBuf,
    modules: BTreeMap<String, Vec<Item>>,
}

/// The module that defines a name, and the definition unless prost or another crate provides it.
type Definition<'a> = (String, Option<&'a Item>);

impl Sources {
    fn load(&mut self, module: &str, directory: &Path, items: Vec<Item>) {
        let mut macros = BTreeMap::new();
        let mut loaded = Vec::new();
        let mut pending: Vec<Item> = items.into_iter().rev().collect();
        while let Some(item) = pending.pop() {
            match &item {
                Item::Macro(item) => {
                    if let Some(name) = &item.ident {
                        macros.insert(name.to_string(), item.mac.tokens.clone());
                        continue;
                    }
                    let (name, input) = self.resolve_callback(&item.mac);
                    if let Some(definition) = macros.get(&name) {
                        let expansion = macro_rules::expand(definition.clone(), &input);
                        pending.extend(syn::parse2::<syn::File>(expansion).unwrap().items.into_iter().rev());
                    }
                }
                Item::Mod(child) => {
                    let name = child.ident.to_string();
                    if name != "tests" && (module != "api" || API_MODULES.contains(&name.as_str())) {
                        let content = child.content.clone().map(|(_, items)| items);
                        let content =
                            content.unwrap_or_else(|| parse_file(&directory.join(format!("{name}.rs"))));
                        self.load(&format!("{module}::{name}"), &directory.join(&name), content);
                    }
                }
                _ => {}
            }
            loaded.push(item);
        }
        self.modules.insert(module.to_owned(), loaded);
    }

    /// Returns the name and the input of the macro that an invocation ends up calling.
    fn resolve_callback(&self, invocation: &syn::Macro) -> (String, TokenStream) {
        let name = short(&invocation.path);
        if name != "for_each_sdk_method" {
            return (name, invocation.tokens.clone());
        }
        let rpcs = annotation::admin_rpcs(&proto::descriptors(&self.root)).unwrap();
        (invocation.tokens.to_string(), sdk::rows(&rpcs).parse().unwrap())
    }

    /// Adds everything that `module` exports, as seen under `public_path`.
    fn collect(&self, public_path: &str, module: &str, items: &mut Items) {
        for (name, (origin, definition)) in self.exports(module) {
            items.insert(format!("{public_path}: {name}"));
            let path = format!("{public_path}::{name}");
            match definition {
                Some(Item::Mod(child)) => self.collect(&path, &format!("{origin}::{}", child.ident), items),
                Some(item) => {
                    items
                        .extend(self.members(&origin, item).iter().map(|member| format!("{path}: {member}")));
                }
                None => {}
            }
        }
    }

    fn exports(&self, module: &str) -> BTreeMap<String, Definition<'_>> {
        let (mut from_globs, mut named) = (BTreeMap::new(), BTreeMap::new());
        for item in &self.modules[module] {
            match item {
                Item::Use(item) if is_public(&item.vis) => {
                    self.import(module, &item.tree, &mut from_globs, &mut named);
                }
                Item::Macro(item) if short(&item.mac.path) == "include_proto" => {
                    named.insert(GENERATED.to_owned(), (module.to_owned(), None));
                }
                _ => named.extend(public_name(item).map(|name| (name, (module.to_owned(), Some(item))))),
            }
        }
        // A named item shadows one from a glob import.
        from_globs.extend(named);
        from_globs
    }

    fn import<'a>(
        &'a self,
        module: &str,
        tree: &UseTree,
        from_globs: &mut BTreeMap<String, Definition<'a>>,
        named: &mut BTreeMap<String, Definition<'a>>,
    ) {
        let exports =
            || if self.modules.contains_key(module) { self.exports(module) } else { BTreeMap::new() };
        let lookup =
            |name: &syn::Ident| exports().remove(&name.to_string()).unwrap_or((module.to_owned(), None));
        match tree {
            UseTree::Path(path) => {
                self.import(&self.enter(module, &path.ident.to_string()), &path.tree, from_globs, named);
            }
            UseTree::Group(group) => {
                for tree in &group.items {
                    self.import(module, tree, from_globs, named);
                }
            }
            UseTree::Glob(_) => from_globs.extend(exports()),
            UseTree::Name(it) => named.extend([(it.ident.to_string(), lookup(&it.ident))]),
            UseTree::Rename(it) => named.extend([(it.rename.to_string(), lookup(&it.ident))]),
        }
    }

    /// The module that a path segment names from within `module`.
    fn enter(&self, module: &str, segment: &str) -> String {
        let child = format!("{module}::{segment}");
        match segment {
            "self" => module.to_owned(),
            "crate" => crate_name(module).to_owned(),
            "super" => module.rsplit_once("::").unwrap().0.to_owned(),
            _ if self.modules.contains_key(&child) => child,
            _ => segment.to_owned(),
        }
    }

    /// The fields, variants, methods and traits of an item that `module` defines.
    fn members(&self, module: &str, item: &Item) -> Vec<String> {
        let (name, attributes, mut members) = match item {
            Item::Struct(item) => {
                let public = item.fields.iter().filter(|field| is_public(&field.vis));
                (&item.ident, &item.attrs, public.map(describe_field).collect::<Vec<_>>())
            }
            Item::Enum(item) => {
                let variants = item.variants.iter().map(|variant| {
                    let fields: Vec<String> = variant.fields.iter().map(describe_field).collect();
                    format!("{}({})", variant.ident, fields.join(", "))
                });
                (&item.ident, &item.attrs, variants.collect())
            }
            Item::Fn(item) => return vec![describe_signature(&item.sig)],
            _ => return Vec::new(),
        };
        for derive in attributes.iter().filter(|attribute| attribute.path().is_ident("derive")) {
            let traits = short(&derive.meta.require_list().unwrap().tokens);
            members.extend(traits.split_terminator(',').map(|name| format!("impl {name}")));
        }
        members.extend(self.impl_members(crate_name(module), &name.to_string()));
        members
    }

    fn impl_members(&self, owner: &str, type_name: &str) -> Vec<String> {
        let items =
            self.modules.iter().filter(|(module, _)| crate_name(module) == owner).flat_map(|(_, it)| it);
        let mut members = Vec::new();
        for item in items {
            let Item::Impl(ItemImpl { self_ty, trait_, items, .. }) = item else { continue };
            if self_ty.to_token_stream().to_string().split(' ').next() != Some(type_name) {
                continue;
            }
            members.extend(trait_.iter().map(|(path, _)| format!("impl {}", short(path))));
            for item in items {
                match item {
                    ImplItem::Fn(it) if is_public(&it.vis) => members.push(describe_signature(&it.sig)),
                    ImplItem::Const(it) if is_public(&it.vis) => members.push(format!("const {}", it.ident)),
                    // Through `Deref`, a wrapper has the methods of a type in another crate.
                    ImplItem::Type(it) if it.ident == "Target" => {
                        let target = it.ty.to_token_stream().to_string();
                        let inherited = self.impl_members(target.split(' ').next().unwrap(), &short(&it.ty));
                        members.extend(inherited.into_iter().filter(|member| !member.starts_with("impl ")));
                    }
                    _ => {}
                }
            }
        }
        members
    }
}

fn public_name(item: &Item) -> Option<String> {
    let (visibility, name) = match item {
        Item::Const(item) => (&item.vis, &item.ident),
        Item::Enum(item) => (&item.vis, &item.ident),
        Item::Fn(item) => (&item.vis, &item.sig.ident),
        Item::Mod(item) => (&item.vis, &item.ident),
        Item::Static(item) => (&item.vis, &item.ident),
        Item::Struct(item) => (&item.vis, &item.ident),
        Item::Trait(item) => (&item.vis, &item.ident),
        Item::Type(item) => (&item.vis, &item.ident),
        _ => return None,
    };
    is_public(visibility).then(|| name.to_string())
}

fn describe_field(field: &syn::Field) -> String {
    field.ident.as_ref().map_or_else(|| short(&field.ty), |name| format!("{name} {}", short(&field.ty)))
}

fn describe_signature(signature: &Signature) -> String {
    let inputs = signature.inputs.iter().map(|input| match input {
        FnArg::Receiver(Receiver { kind: ReceiverKind::Typed(_, ty), .. }) => short(ty),
        FnArg::Receiver(Receiver { kind: ReceiverKind::Reference(_, lifetime, mutability), .. }) => {
            short(&quote!(&#lifetime #mutability Self))
        }
        FnArg::Receiver(_) => "Self".to_owned(),
        FnArg::Typed(parameter) => short(&parameter.ty),
    });
    let prefix = if signature.asyncness.is_some() { "async " } else { "" };
    format!(
        "{prefix}{}({}){}",
        signature.ident,
        inputs.collect::<Vec<_>>().join(", "),
        short(&signature.output)
    )
}

/// Prints code compactly and with only the last segment of each path, so that changed imports make no difference.
fn short(code: &impl ToTokens) -> String {
    let is_word = |character: char| character.is_alphanumeric() || character == '_';
    let mut text = String::new();
    for token in code.to_token_stream().to_string().split_whitespace() {
        if token == "::" {
            text.truncate(text.trim_end_matches(is_word).len());
        } else {
            if text.ends_with(is_word) && token.starts_with(is_word) {
                text.push(' ');
            }
            text.push_str(token);
        }
    }
    text
}

fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

fn crate_name(module: &str) -> &str {
    module.split("::").next().unwrap()
}

fn parse_file(path: &Path) -> Vec<Item> {
    let text =
        fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
    syn::parse_file(&text).unwrap().items
}

#[test]
fn a_removed_item_is_detected() {
    let sdk = "mod inner; pub use inner::{Client, Probe};";
    let inner = "#[derive(Clone, Debug)] pub struct Client { pub ttl: u64, private: u8 }
        pub struct Probe;
        macro_rules! calls { ($($name:ident),*) => { impl Client { $(pub fn $name(&self) {})* } }; }
        calls!(get, list);";
    let wrapper = "pub struct Wrapper; impl Deref for Wrapper { type Target = revolve_client::Client; }";
    let files = [
        ("crates/revolve-client/src/lib.rs", sdk),
        ("crates/revolve-client/src/inner.rs", inner),
        ("crates/client-compat/src/lib.rs", wrapper),
    ];
    assert_eq!(
        super::lost_by_removing(
            &[", Probe", "Clone, ", "pub ttl: u64,", "private: u8", ", list"],
            &files,
            items
        ),
        [
            "client::Wrapper: list(&Self)",
            "revolve_client: Probe",
            "revolve_client::Client: impl Clone",
            "revolve_client::Client: list(&Self)",
            "revolve_client::Client: ttl u64",
        ]
    );
}

#[test]
fn a_removed_generated_method_is_detected() {
    let sdk = "pub struct Client;
        macro_rules! calls {
            ($(#[$doc:meta] $effect:ident $name:ident = $rpc:ident: $request:ident -> $response:ty;)*) => {
                impl Client { $(pub fn $name(&self, request: $request) -> $response {})* }
            };
        }
        api::for_each_sdk_method!(calls);";
    let admin = r#"syntax = "proto3"; package revolve.v1; import "revolve/v1/options.proto";
        message Token {}
        service AdminService {
            // Returns a token.
            rpc GetToken(Token) returns (Token) { option (call) = { sdk_name: "token" }; }
            // Streams tokens.
            rpc WatchTokens(Token) returns (stream Token);
        }"#;
    let files = [
        ("crates/revolve-client/src/lib.rs", sdk),
        ("proto/revolve/v1/admin.proto", admin),
        ("proto/revolve/v1/options.proto", include_str!("../../../proto/revolve/v1/options.proto")),
    ];
    assert_eq!(
        super::lost_by_removing(&[r#"sdk_name: "token""#, "stream "], &files, items),
        [
            "revolve_client::Client: token(&Self, Token)->Token",
            "revolve_client::Client: watch_tokens(&Self, Token)->Streaming<Token>",
        ]
    );
}
