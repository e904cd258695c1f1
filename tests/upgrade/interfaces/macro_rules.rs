//! Expands simple `macro_rules!` macros, which generate most methods of the Rust SDK. The compiler prints expanded code
//! only on nightly.

use std::collections::BTreeMap;

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use quote::ToTokens as _;
use syn::parse::discouraged::Speculative as _;
use syn::parse::{ParseStream, Parser as _};

/// Expands an invocation with the first rule of `definition` that matches it.
pub fn expand(definition: TokenStream, invocation: &TokenStream) -> TokenStream {
    let groups: Vec<Vec<Pattern>> = definition
        .into_iter()
        .filter_map(
            |token| if let TokenTree::Group(group) = token { Some(patterns(group.stream())) } else { None },
        )
        .collect();
    let expansion = groups.chunks(2).find_map(|rule| {
        let bindings = (|input: ParseStream| bind(&rule[0], input)).parse2(invocation.clone()).ok()?;
        Some(substitute(&rule[1], &bindings))
    });
    expansion.unwrap_or_else(|| panic!("no macro rule matches `{invocation}`"))
}

enum Pattern {
    Token(TokenTree),
    Group(Delimiter, Vec<Pattern>),
    /// `$name`. In a matcher, the next two tokens are `:` and the kind of fragment.
    Variable(String),
    Repetition {
        body: Vec<Pattern>,
        separator: Option<TokenTree>,
    },
}

#[derive(Clone)]
enum Binding {
    Fragment(TokenStream),
    Repeated(Vec<Binding>),
}

type Bindings = BTreeMap<String, Binding>;

fn patterns(tokens: TokenStream) -> Vec<Pattern> {
    let mut tokens = tokens.into_iter();
    let mut parsed = Vec::new();
    while let Some(token) = tokens.next() {
        parsed.push(if let TokenTree::Group(group) = &token {
            Pattern::Group(group.delimiter(), patterns(group.stream()))
        } else if token.to_string() == "$" {
            let next = tokens.next().unwrap();
            if let TokenTree::Group(group) = next {
                let separator = tokens.by_ref().take_while(|it| !"*+?".contains(&it.to_string())).last();
                Pattern::Repetition { body: patterns(group.stream()), separator }
            } else {
                Pattern::Variable(next.to_string())
            }
        } else {
            Pattern::Token(token)
        });
    }
    parsed
}

fn bind(matcher: &[Pattern], input: ParseStream) -> syn::Result<Bindings> {
    let mut bindings = Bindings::new();
    let mut matcher = matcher.iter();
    while let Some(pattern) = matcher.next() {
        match pattern {
            Pattern::Token(expected) => {
                if input.parse::<TokenTree>()?.to_string() != expected.to_string() {
                    return Err(input.error("unexpected token"));
                }
            }
            Pattern::Group(_, inner) => {
                let group: Group = input.parse()?;
                bindings.extend((|input: ParseStream| bind(inner, input)).parse2(group.stream())?);
            }
            Pattern::Variable(name) => {
                let Some(Pattern::Token(kind)) = matcher.nth(1) else {
                    panic!("`${name}` has no fragment kind")
                };
                bindings.insert(name.clone(), Binding::Fragment(parse_fragment(&kind.to_string(), input)?));
            }
            Pattern::Repetition { body, separator } => {
                let mut rounds = Vec::new();
                let attempt = input.fork();
                while let Ok(round) = bind(body, &attempt) {
                    rounds.push(round);
                    input.advance_to(&attempt);
                    if let Some(separator) = separator
                        && bind(&[Pattern::Token(separator.clone())], &attempt).is_err()
                    {
                        break;
                    }
                }
                for name in variables(body) {
                    let values = rounds.iter().map(|round| round[name].clone()).collect();
                    bindings.insert(name.to_owned(), Binding::Repeated(values));
                }
            }
        }
    }
    Ok(bindings)
}

fn parse_fragment(kind: &str, input: ParseStream) -> syn::Result<TokenStream> {
    Ok(match kind {
        "ident" => input.parse::<syn::Ident>()?.into_token_stream(),
        "ty" | "path" => input.parse::<syn::Type>()?.into_token_stream(),
        "expr" => input.parse::<syn::Expr>()?.into_token_stream(),
        "meta" => input.parse::<syn::Meta>()?.into_token_stream(),
        "tt" | "literal" => input.parse::<TokenTree>()?.into_token_stream(),
        _ => panic!("the fragment kind `{kind}` is not supported yet"),
    })
}

fn substitute(template: &[Pattern], bindings: &Bindings) -> TokenStream {
    let mut output = TokenStream::new();
    for pattern in template {
        match pattern {
            Pattern::Token(token) => token.to_tokens(&mut output),
            Pattern::Group(delimiter, inner) => {
                Group::new(*delimiter, substitute(inner, bindings)).to_tokens(&mut output);
            }
            Pattern::Variable(name) => match bindings.get(name) {
                Some(Binding::Fragment(tokens)) => tokens.to_tokens(&mut output),
                _ => panic!("`${name}` is not bound here"),
            },
            Pattern::Repetition { body, separator } => {
                let mut rounds: Vec<Bindings> = Vec::new();
                for name in variables(body) {
                    if let Some(Binding::Repeated(values)) = bindings.get(name) {
                        rounds.resize(values.len(), bindings.clone());
                        for (round, value) in rounds.iter_mut().zip(values) {
                            round.insert(name.to_owned(), value.clone());
                        }
                    }
                }
                for (index, round) in rounds.iter().enumerate() {
                    if index > 0 {
                        output.extend(separator.clone());
                    }
                    output.extend(substitute(body, round));
                }
            }
        }
    }
    output
}

fn variables(patterns: &[Pattern]) -> Vec<&str> {
    let names = patterns.iter().flat_map(|pattern| match pattern {
        Pattern::Token(_) => Vec::new(),
        Pattern::Variable(name) => vec![name.as_str()],
        Pattern::Group(_, inner) | Pattern::Repetition { body: inner, .. } => variables(inner),
    });
    names.collect()
}
