//! The syntax tree of one statement, by PostgreSQL's grammar. Kinds of nodes have the names of the rules in its `gram.y`.

use postgresql_cst_parser::{NodeOrToken, ResolvedNode, syntax_kind::SyntaxKind};

use super::lexer::{Kind, Token};

/// The marks that the grammar tells apart. All others are operators to it.
const MARKS: &str = ", ( ) [ ] . ; : + - * / % ^ < > = :: := => <= >= <> !=";

/// Rules that matched nothing are left out.
pub struct Node {
    pub kind: SyntaxKind,
    /// Of a token; empty for a rule.
    pub value: String,
    pub children: Vec<Node>,
}

impl Node {
    /// `None` if the grammar does not take the statement. It recurses about once for each token.
    pub fn parse(tokens: &[Token<'_>]) -> Option<Self> {
        let plain: Vec<&str> = tokens.iter().map(plain).collect();
        let root = postgresql_cst_parser::parse(&plain.join(" ")).ok()?;
        let mut rest = tokens.iter();
        Self::copy(&root, &mut rest).filter(|_| rest.next().is_none())
    }

    /// The library shares subtrees by a short hash, and has a lexer of its own: so each of its tokens is compared with ours.
    fn copy(node: &ResolvedNode, tokens: &mut std::slice::Iter<'_, Token<'_>>) -> Option<Self> {
        let mut children = Vec::new();
        for child in node.children_with_tokens() {
            match child {
                NodeOrToken::Node(child) => children.push(Self::copy(child, tokens)?),
                NodeOrToken::Token(child) if child.kind() == SyntaxKind::Whitespace => {}
                NodeOrToken::Token(child) => {
                    let value = tokens.next().filter(|it| plain(it) == child.text())?.value();
                    children.push(Self { kind: child.kind(), value, children: Vec::new() });
                }
            }
        }
        // A rule that matched nothing between two tokens may span the space between them.
        children.retain(|it| !it.children.is_empty() || !it.value.is_empty());
        Some(Self { kind: node.kind(), value: String::new(), children })
    }

    pub fn child(&self, kind: SyntaxKind) -> Option<&Self> {
        self.children.iter().find(|it| it.kind == kind)
    }

    pub fn has(&self, kind: SyntaxKind) -> bool {
        self.child(kind).is_some()
    }

    /// The outermost nodes of that kind, from left to right.
    pub fn all(&self, kind: SyntaxKind) -> Vec<&Self> {
        self.find(|it| it.kind == kind).collect()
    }

    pub fn contains(&self, kind: SyntaxKind) -> bool {
        self.find(|it| it.kind == kind).next().is_some()
    }

    pub fn tokens(&self) -> impl Iterator<Item = &Self> {
        self.find(|it| it.children.is_empty())
    }

    /// The value of its first token.
    pub fn word(&self) -> &str {
        self.tokens().next().map_or("", |it| &it.value)
    }

    /// The parts of a dotted name, or of a list of names.
    pub fn names(&self) -> Vec<&str> {
        self.tokens().step_by(2).map(|it| it.value.as_str()).collect()
    }

    fn find(&self, is_wanted: impl Fn(&Self) -> bool) -> impl Iterator<Item = &Self> {
        let mut rest = vec![self];
        std::iter::from_fn(move || {
            loop {
                let node = rest.pop()?;
                if is_wanted(node) {
                    return Some(node);
                }
                rest.extend(node.children.iter().rev());
            }
        })
    }
}

/// The simplest token that is the same to the grammar. The library's lexer panics at some others.
fn plain<'a>(token: &'a Token<'_>) -> &'a str {
    match token.kind {
        Kind::Word if token.text.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_') => &token.text,
        Kind::Word | Kind::Quoted => "name0",
        Kind::String => "''",
        Kind::Number => "0",
        Kind::Parameter => "$1",
        Kind::Mark if MARKS.split(' ').any(|it| it == token.text) => &token.text,
        Kind::Mark => "~",
    }
}
