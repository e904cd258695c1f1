//! Resolves an outline's names against the catalog. An ambiguous name resolves to all of its candidates.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use gate_policy::{AnalyzedStatement, SqlDepth};

use crate::{
    catalog::{CatalogTable, Oid, SqlCatalog},
    indirect,
    outline::{ColumnReference, RowSource, SqlOutline, TableExistence, TableMention},
};

/// The schema reported for a table that is not found, or that will be created in the first schema of the `search_path`.
const UNKNOWN_SCHEMA: &str = "?";
const SYSTEM_COLUMNS: [&str; 6] = ["cmax", "cmin", "ctid", "tableoid", "xmax", "xmin"];
/// Maximum comparisons of a name with a table, per text.
const MAX_STEPS: usize = 2_000_000;
/// Maximum tables and columns per text.
const MAX_NAMES: usize = 200_000;

pub struct ResolvedStatement {
    /// The statement, with its `id` and `text` unset.
    pub statement: AnalyzedStatement,
    /// Whether a name was not found. A newer catalog may contain it.
    pub lacks_name: bool,
}

/// How a statement uses a table.
#[derive(Clone, Default)]
struct TableUse<'a> {
    is_written: bool,
    uses_all_columns: bool,
    columns: BTreeSet<&'a str>,
}

struct NameResolver<'a> {
    outline: &'a SqlOutline,
    catalog: &'a SqlCatalog,
    /// For each mention, the tables it may refer to and how they are used.
    candidates: Vec<Vec<(&'a CatalogTable, TableUse<'a>)>>,
    /// For each mention, how it is used if the catalog has no such table.
    unknown: Vec<TableUse<'a>>,
    statement: AnalyzedStatement,
    lacks_name: bool,
    steps: usize,
}

/// Without a catalog, tables are reported as they are written.
pub fn resolve_outline(outline: &SqlOutline, catalog: Option<&SqlCatalog>) -> ResolvedStatement {
    let is_shallow = catalog.is_none() && outline.needs_catalog();
    let empty = SqlCatalog::default();
    let catalog = catalog.unwrap_or(&empty);
    let statement = AnalyzedStatement {
        depth: if is_shallow { SqlDepth::Parsed } else { SqlDepth::Resolved },
        kinds: outline.kinds.clone(),
        functions: outline.functions.clone(),
        opaque: outline.opaque.clone(),
        ..AnalyzedStatement::default()
    };
    let (candidates, unknown) = (Vec::new(), Vec::new());
    let mut resolver =
        NameResolver { outline, catalog, candidates, unknown, statement, lacks_name: false, steps: 0 };
    let is_complete = resolver.run().is_some();
    let NameResolver { mut statement, lacks_name, .. } = resolver;
    let reason = if !is_complete {
        Some("it names too many tables and columns".to_owned())
    } else if !is_shallow && outline.needs_catalog() && catalog.database.is_none() {
        Some("the catalog of the database cannot be read".to_owned())
    } else {
        indirect::opaque_reason(&statement)
    };
    statement.opaque = statement.opaque.or(reason);
    ResolvedStatement { statement, lacks_name: lacks_name && !is_shallow }
}

/// Methods return `None` when a limit is exceeded.
impl<'a> NameResolver<'a> {
    fn run(&mut self) -> Option<()> {
        let outline = self.outline;
        for mention in &outline.mentions {
            self.resolve_mention(mention)?;
        }
        for reference in &outline.references {
            self.resolve_reference(reference)?;
        }
        for field in &outline.fields {
            self.add_possible_call(field);
        }
        for (at, mention) in outline.mentions.iter().enumerate() {
            let is_elsewhere = mention.existence == TableExistence::Created && mention.schema.is_none();
            if self.candidates[at].is_empty() || is_elsewhere {
                let is_system =
                    self.statement.depth == SqlDepth::Parsed && indirect::is_system_table(&mention.name);
                let assumed = if is_system { "pg_catalog" } else { UNKNOWN_SCHEMA };
                let schema = mention.schema.as_deref().map_or(assumed.into(), quote_if_ambiguous);
                let used = std::mem::take(&mut self.unknown[at]);
                self.add_table(&format!("{schema}.{}", quote_if_ambiguous(&mention.name)), &used, &[])?;
            }
        }
        for (oid, used) in self.expand_related_tables()? {
            if let Some(table) = self.catalog.tables.get(&oid) {
                self.add_table(
                    &format!("{}.{}", quote_if_ambiguous(&table.schema), quote_if_ambiguous(&table.name)),
                    &used,
                    &table.columns,
                )?;
            }
        }
        Some(())
    }

    fn resolve_mention(&mut self, mention: &'a TableMention) -> Option<()> {
        let tables = self.catalog.find_tables(mention.schema.as_deref(), &mention.name);
        let names = 1 + mention.assigned_columns.len() + mention.renamed_columns;
        self.charge_steps(tables.iter().map(|it| names * lookup_cost(it)).sum())?;
        let lacks_table = tables.is_empty() && mention.existence == TableExistence::Expected;
        let lacks_column =
            mention.assigned_columns.iter().any(|column| !tables.iter().any(|it| has_column(it, column)));
        self.lacks_name |= lacks_table || lacks_column;
        let columns = mention.assigned_columns.iter().map(String::as_str).collect();
        let used =
            TableUse { is_written: mention.is_written, uses_all_columns: mention.uses_all_columns, columns };
        let candidates = tables.into_iter().map(|table| {
            let mut used = used.clone();
            used.columns.extend(table.columns.iter().take(mention.renamed_columns).map(String::as_str));
            (table, used)
        });
        self.candidates.push(candidates.collect());
        self.unknown.push(used);
        Some(())
    }

    fn resolve_reference(&mut self, reference: &'a ColumnReference) -> Option<()> {
        let outline = self.outline;
        let scopes = std::iter::successors(Some(&outline.scopes[reference.scope]), |it| {
            Some(&outline.scopes[it.parent?])
        });
        let is_star = reference.source.is_none() && reference.column.is_none();
        let mut sources: Vec<&RowSource> =
            scopes.take(if is_star { 1 } else { usize::MAX }).flat_map(|it| &it.sources).collect();
        let tables = sources.iter().flat_map(|it| &self.candidates[it.mentions.clone()]);
        let steps = tables.map(|it| 1 + it.iter().map(|(table, _)| lookup_cost(table)).sum::<usize>());
        self.charge_steps(sources.len() + steps.sum::<usize>())?;
        if let (Some(name), column) = (&reference.source, &reference.column) {
            // A function in `FROM` without an alias is referenced by its own name.
            if let Some(column) = column.as_ref().filter(|_| sources.iter().any(|it| it.name.is_empty())) {
                self.add_possible_call(column);
            }
            sources.retain(|it| it.name == *name);
        }
        match (&reference.source, &reference.column) {
            (_, None) => sources.iter().for_each(|it| self.use_all_columns(it)),
            (Some(_), Some(column)) => self.resolve_qualified(&sources, column),
            (None, Some(name)) => self.resolve_unqualified(&sources, name),
        }
        Some(())
    }

    /// Where `t` has no column `f`, `t.f` is `f(t)`.
    fn resolve_qualified(&mut self, sources: &[&RowSource], column: &'a str) {
        let mut may_be_call = false;
        for source in sources {
            let mut is_found = false;
            for at in source.mentions.clone() {
                self.unknown[at].columns.insert(column);
                let may_be_renamed =
                    self.outline.mentions[at].renamed_columns > 0 && self.catalog.has_function(column);
                for (table, used) in &mut self.candidates[at] {
                    if has_column(table, column) && !may_be_renamed {
                        used.columns.insert(column);
                        is_found = true;
                    } else {
                        (used.uses_all_columns, may_be_call) = (true, true);
                    }
                }
            }
            may_be_call |= !is_found;
            let is_explained = self.outline.labels.contains(column) || self.catalog.has_function(column);
            self.lacks_name |= !is_found && !is_explained && !source.mentions.is_empty();
        }
        if may_be_call {
            self.add_possible_call(column);
        }
    }

    /// Resolves an unqualified name: a column of any table in scope, or a whole row.
    fn resolve_unqualified(&mut self, sources: &[&RowSource], name: &'a str) {
        let mut is_explained = self.outline.labels.contains(name) || self.outline.functions.contains(name);
        for source in sources {
            if source.name == name {
                self.use_all_columns(source);
            }
            is_explained |= source.name == name || source.mentions.is_empty();
            for at in source.mentions.clone() {
                self.unknown[at].columns.insert(name);
                for (_, used) in self.candidates[at].iter_mut().filter(|(table, _)| has_column(table, name)) {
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

    fn use_all_columns(&mut self, source: &RowSource) {
        for at in source.mentions.clone() {
            self.unknown[at].uses_all_columns = true;
            self.candidates[at].iter_mut().for_each(|(_, used)| used.uses_all_columns = true);
        }
    }

    fn add_possible_call(&mut self, name: &str) {
        if self.catalog.has_function(name) || indirect::is_indirect(name) {
            self.statement.functions.insert(name.to_owned());
        }
    }

    /// Adds partitions, parents, the tables behind views, and the tables that `CASCADE` affects.
    fn expand_related_tables(&mut self) -> Option<BTreeMap<Oid, TableUse<'a>>> {
        let (outline, catalog) = (self.outline, self.catalog);
        let mut rest = Vec::new();
        for (mention, candidates) in outline.mentions.iter().zip(std::mem::take(&mut self.candidates)) {
            for (table, used) in candidates {
                if mention.cascades {
                    let reached = catalog.cascade_targets(table.oid);
                    self.charge_steps(reached.len())?;
                    rest.extend(reached.into_iter().map(|oid| (oid, used.clone())));
                }
                rest.push((table.oid, used));
            }
        }
        let (mut all, mut expanded) = (BTreeMap::<Oid, TableUse<'a>>::new(), BTreeSet::new());
        while let Some((oid, used)) = rest.pop() {
            for table in catalog.inheritance_family(oid).iter().filter_map(|it| catalog.tables.get(it)) {
                self.charge_steps(1 + used.columns.len() * lookup_cost(table))?;
                let sum = all.entry(table.oid).or_default();
                sum.is_written |= used.is_written;
                sum.uses_all_columns |= used.uses_all_columns;
                sum.columns
                    .extend(used.columns.iter().filter(|it| table.oid == oid || has_column(table, it)));
                if expanded.insert((table.oid, used.is_written)) {
                    self.statement.functions.extend(table.calls.iter().cloned());
                    rest.extend(table.reads.iter().map(|read| {
                        let columns = read.columns.iter().map(String::as_str).collect();
                        (
                            read.oid,
                            TableUse {
                                is_written: used.is_written,
                                uses_all_columns: read.is_whole,
                                columns,
                            },
                        )
                    }));
                }
            }
        }
        Some(all)
    }

    fn add_table(&mut self, table: &str, used: &TableUse<'_>, columns: &[String]) -> Option<()> {
        let AnalyzedStatement { tables, writes, columns: reported, .. } = &mut self.statement;
        tables.insert(table.to_owned());
        if used.is_written {
            writes.insert(table.to_owned());
        }
        if used.uses_all_columns {
            reported.insert(format!("{table}.*"));
            reported.extend(columns.iter().map(|it| format!("{table}.{}", quote_if_ambiguous(it))));
        }
        reported.extend(used.columns.iter().map(|it| format!("{table}.{}", quote_if_ambiguous(it))));
        (tables.len() + reported.len() <= MAX_NAMES).then_some(())
    }

    fn charge_steps(&mut self, steps: usize) -> Option<()> {
        self.steps += steps;
        (self.steps <= MAX_STEPS).then_some(())
    }
}

fn has_column(table: &CatalogTable, column: &str) -> bool {
    table.columns.iter().any(|it| it == column) || SYSTEM_COLUMNS.contains(&column)
}

/// The cost of [`has_column`], in steps.
fn lookup_cost(table: &CatalogTable) -> usize {
    1 + table.columns.len() / 32
}

/// Quotes a name only if it could be confused with another one.
fn quote_if_ambiguous(name: &str) -> Cow<'_, str> {
    if name.contains(['.', '"']) || name == "*" || name == UNKNOWN_SCHEMA {
        format!("\"{}\"", name.replace('"', "\"\"")).into()
    } else {
        name.into()
    }
}
