//! Resolves an outline's names against the catalog. An ambiguous name resolves to all of its candidates.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use gate_policy::{SqlDepth, Statement};

use crate::{
    catalog::{Catalog, Oid, Table},
    indirect,
    outline::{Existence, Mention, Outline, Reference, Source},
};

/// The schema reported for a table that is not found, or that will be created in the first schema of the `search_path`.
const UNKNOWN_SCHEMA: &str = "?";
const SYSTEM_COLUMNS: [&str; 6] = ["cmax", "cmin", "ctid", "tableoid", "xmax", "xmin"];
/// Maximum comparisons of a name with a table, per text.
const MAX_STEPS: usize = 2_000_000;
/// Maximum tables and columns per text.
const MAX_NAMES: usize = 200_000;

pub struct Resolved {
    /// The statement, with its `id` and `text` unset.
    pub statement: Statement,
    /// Whether a name was not found. A newer catalog may contain it.
    pub lacks_name: bool,
}

/// How a statement uses a table.
#[derive(Clone, Default)]
struct Use<'a> {
    is_written: bool,
    is_whole: bool,
    columns: BTreeSet<&'a str>,
}

struct Resolver<'a> {
    outline: &'a Outline,
    catalog: &'a Catalog,
    /// For each mention, the tables it may refer to and how they are used.
    candidates: Vec<Vec<(&'a Table, Use<'a>)>>,
    /// For each mention, how it is used if the catalog has no such table.
    unknown: Vec<Use<'a>>,
    statement: Statement,
    lacks_name: bool,
    steps: usize,
}

/// Without a catalog, tables are reported as they are written.
pub fn resolve(outline: &Outline, catalog: Option<&Catalog>) -> Resolved {
    let is_shallow = catalog.is_none() && outline.needs_catalog();
    let empty = Catalog::default();
    let catalog = catalog.unwrap_or(&empty);
    let statement = Statement {
        depth: if is_shallow { SqlDepth::Parsed } else { SqlDepth::Resolved },
        kinds: outline.kinds.clone(),
        functions: outline.functions.clone(),
        opaque: outline.opaque.clone(),
        ..Statement::default()
    };
    let (candidates, unknown) = (Vec::new(), Vec::new());
    let mut resolver =
        Resolver { outline, catalog, candidates, unknown, statement, lacks_name: false, steps: 0 };
    let is_complete = resolver.run().is_some();
    let Resolver { mut statement, lacks_name, .. } = resolver;
    let reason = if !is_complete {
        Some("it names too many tables and columns".to_owned())
    } else if !is_shallow && outline.needs_catalog() && catalog.database.is_none() {
        Some("the catalog of the database cannot be read".to_owned())
    } else {
        indirect::reason(&statement)
    };
    statement.opaque = statement.opaque.or(reason);
    Resolved { statement, lacks_name: lacks_name && !is_shallow }
}

/// Methods return `None` when a limit is exceeded.
impl<'a> Resolver<'a> {
    fn run(&mut self) -> Option<()> {
        let outline = self.outline;
        for mention in &outline.mentions {
            self.look_up(mention)?;
        }
        for reference in &outline.references {
            self.follow(reference)?;
        }
        for field in &outline.fields {
            self.may_call(field);
        }
        for (at, mention) in outline.mentions.iter().enumerate() {
            let is_elsewhere = mention.existence == Existence::Created && mention.schema.is_none();
            if self.candidates[at].is_empty() || is_elsewhere {
                let is_system =
                    self.statement.depth == SqlDepth::Parsed && indirect::is_system_table(&mention.name);
                let assumed = if is_system { "pg_catalog" } else { UNKNOWN_SCHEMA };
                let schema = mention.schema.as_deref().map_or(assumed.into(), quoted);
                let used = std::mem::take(&mut self.unknown[at]);
                self.report(&format!("{schema}.{}", quoted(&mention.name)), &used, &[])?;
            }
        }
        for (oid, used) in self.spread()? {
            if let Some(table) = self.catalog.tables.get(&oid) {
                self.report(
                    &format!("{}.{}", quoted(&table.schema), quoted(&table.name)),
                    &used,
                    &table.columns,
                )?;
            }
        }
        Some(())
    }

    fn look_up(&mut self, mention: &'a Mention) -> Option<()> {
        let tables = self.catalog.find(mention.schema.as_deref(), &mention.name);
        let names = 1 + mention.assigned.len() + mention.renamed;
        self.spend(tables.iter().map(|it| names * width(it)).sum())?;
        let lacks_table = tables.is_empty() && mention.existence == Existence::Expected;
        let lacks_column = mention.assigned.iter().any(|column| !tables.iter().any(|it| has(it, column)));
        self.lacks_name |= lacks_table || lacks_column;
        let columns = mention.assigned.iter().map(String::as_str).collect();
        let used = Use { is_written: mention.is_written, is_whole: mention.is_whole, columns };
        let candidates = tables.into_iter().map(|table| {
            let mut used = used.clone();
            used.columns.extend(table.columns.iter().take(mention.renamed).map(String::as_str));
            (table, used)
        });
        self.candidates.push(candidates.collect());
        self.unknown.push(used);
        Some(())
    }

    fn follow(&mut self, reference: &'a Reference) -> Option<()> {
        let outline = self.outline;
        let scopes = std::iter::successors(Some(&outline.scopes[reference.scope]), |it| {
            Some(&outline.scopes[it.parent?])
        });
        let is_star = reference.source.is_none() && reference.column.is_none();
        let mut sources: Vec<&Source> =
            scopes.take(if is_star { 1 } else { usize::MAX }).flat_map(|it| &it.sources).collect();
        let tables = sources.iter().flat_map(|it| &self.candidates[it.mentions.clone()]);
        let steps = tables.map(|it| 1 + it.iter().map(|(table, _)| width(table)).sum::<usize>());
        self.spend(sources.len() + steps.sum::<usize>())?;
        if let (Some(name), column) = (&reference.source, &reference.column) {
            // A function in `FROM` without an alias is referenced by its own name.
            if let Some(column) = column.as_ref().filter(|_| sources.iter().any(|it| it.name.is_empty())) {
                self.may_call(column);
            }
            sources.retain(|it| it.name == *name);
        }
        match (&reference.source, &reference.column) {
            (_, None) => sources.iter().for_each(|it| self.take_whole(it)),
            (Some(_), Some(column)) => self.follow_qualified(&sources, column),
            (None, Some(name)) => self.follow_bare(&sources, name),
        }
        Some(())
    }

    /// Where `t` has no column `f`, `t.f` is `f(t)`.
    fn follow_qualified(&mut self, sources: &[&Source], column: &'a str) {
        let mut may_be_call = false;
        for source in sources {
            let mut is_found = false;
            for at in source.mentions.clone() {
                self.unknown[at].columns.insert(column);
                let may_be_renamed =
                    self.outline.mentions[at].renamed > 0 && self.catalog.has_function(column);
                for (table, used) in &mut self.candidates[at] {
                    if has(table, column) && !may_be_renamed {
                        used.columns.insert(column);
                        is_found = true;
                    } else {
                        (used.is_whole, may_be_call) = (true, true);
                    }
                }
            }
            may_be_call |= !is_found;
            let is_explained = self.outline.labels.contains(column) || self.catalog.has_function(column);
            self.lacks_name |= !is_found && !is_explained && !source.mentions.is_empty();
        }
        if may_be_call {
            self.may_call(column);
        }
    }

    /// Resolves an unqualified name: a column of any table in scope, or a whole row.
    fn follow_bare(&mut self, sources: &[&Source], name: &'a str) {
        let mut is_explained = self.outline.labels.contains(name) || self.outline.functions.contains(name);
        for source in sources {
            if source.name == name {
                self.take_whole(source);
            }
            is_explained |= source.name == name || source.mentions.is_empty();
            for at in source.mentions.clone() {
                self.unknown[at].columns.insert(name);
                for (_, used) in self.candidates[at].iter_mut().filter(|(table, _)| has(table, name)) {
                    used.columns.insert(name);
                    is_explained = true;
                }
            }
        }
        if !is_explained {
            for at in sources.iter().flat_map(|it| it.mentions.clone()) {
                self.lacks_name = true;
                for (_, used) in &mut self.candidates[at] {
                    used.columns.insert(name);
                }
            }
        }
    }

    fn take_whole(&mut self, source: &Source) {
        for at in source.mentions.clone() {
            self.unknown[at].is_whole = true;
            self.candidates[at].iter_mut().for_each(|(_, used)| used.is_whole = true);
        }
    }

    fn may_call(&mut self, name: &str) {
        if self.catalog.has_function(name) || indirect::is_indirect(name) {
            self.statement.functions.insert(name.to_owned());
        }
    }

    /// Adds partitions, parents, the tables behind views, and the tables that `CASCADE` affects.
    fn spread(&mut self) -> Option<BTreeMap<Oid, Use<'a>>> {
        let (outline, catalog) = (self.outline, self.catalog);
        let mut rest = Vec::new();
        for (mention, candidates) in outline.mentions.iter().zip(std::mem::take(&mut self.candidates)) {
            for (table, used) in candidates {
                if mention.cascades {
                    let reached = catalog.cascade(table.oid);
                    self.spend(reached.len())?;
                    rest.extend(reached.into_iter().map(|oid| (oid, used.clone())));
                }
                rest.push((table.oid, used));
            }
        }
        let (mut all, mut expanded) = (BTreeMap::<Oid, Use<'a>>::new(), BTreeSet::new());
        while let Some((oid, used)) = rest.pop() {
            for table in catalog.family(oid).iter().filter_map(|it| catalog.tables.get(it)) {
                self.spend(1 + used.columns.len() * width(table))?;
                let sum = all.entry(table.oid).or_default();
                sum.is_written |= used.is_written;
                sum.is_whole |= used.is_whole;
                sum.columns.extend(used.columns.iter().filter(|it| table.oid == oid || has(table, it)));
                if expanded.insert((table.oid, used.is_written)) {
                    self.statement.functions.extend(table.calls.iter().cloned());
                    rest.extend(table.reads.iter().map(|read| {
                        let columns = read.columns.iter().map(String::as_str).collect();
                        (read.oid, Use { is_written: used.is_written, is_whole: read.is_whole, columns })
                    }));
                }
            }
        }
        Some(all)
    }

    fn report(&mut self, table: &str, used: &Use<'_>, columns: &[String]) -> Option<()> {
        let Statement { tables, writes, columns: reported, .. } = &mut self.statement;
        tables.insert(table.to_owned());
        if used.is_written {
            writes.insert(table.to_owned());
        }
        if used.is_whole {
            reported.insert(format!("{table}.*"));
            reported.extend(columns.iter().map(|it| format!("{table}.{}", quoted(it))));
        }
        reported.extend(used.columns.iter().map(|it| format!("{table}.{}", quoted(it))));
        (tables.len() + reported.len() <= MAX_NAMES).then_some(())
    }

    fn spend(&mut self, steps: usize) -> Option<()> {
        self.steps += steps;
        (self.steps <= MAX_STEPS).then_some(())
    }
}

fn has(table: &Table, column: &str) -> bool {
    table.columns.iter().any(|it| it == column) || SYSTEM_COLUMNS.contains(&column)
}

/// The cost of [`has`], in steps.
fn width(table: &Table) -> usize {
    1 + table.columns.len() / 32
}

/// Quotes a name only if it could be confused with another one.
fn quoted(name: &str) -> Cow<'_, str> {
    if name.contains(['.', '"']) || name == "*" || name == UNKNOWN_SCHEMA {
        format!("\"{}\"", name.replace('"', "\"\"")).into()
    } else {
        name.into()
    }
}
