//! Renders resources of any kind.

use api::document::{Resource, Summary};
use model::time::Time;
use serde::Serialize;

use crate::output::{Cell, Show, Tone, when};

/// A resource in a list, with details from its related identities and credentials.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct Row {
    resource: Resource,
    #[serde(skip)]
    owners: Vec<String>,
    /// Creation times of its oldest version (`made`) and its newest one (`rotated`), or 0 if there is none.
    #[serde(skip)]
    made: u64,
    #[serde(skip)]
    rotated: u64,
}

impl Row {
    /// `made` and `rotated` are the creation times of the oldest and newest version among its related credentials.
    pub const fn new(resource: Resource, owners: Vec<String>, (made, rotated): (u64, u64)) -> Self {
        Self { resource, owners, made, rotated }
    }
}

impl Show for Row {
    const HEADS: &'static [&'static str] = Resource::HEADS;
    const WIDE: &'static [&'static str] = Resource::WIDE;
    const DOCUMENTS: bool = true;

    fn name(&self) -> String {
        self.resource.name()
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
        self.resource.cells(now)
    }

    fn wide(&self, now: Time) -> Vec<Cell> {
        let age = if self.made == 0 { String::new() } else { now.since(Time(self.made)).to_string() };
        let age = age.split(' ').next().unwrap_or_default();
        let rotated = if self.rotated == 0 { String::new() } else { when::cell(self.rotated, now) };
        vec![self.owners.join(", ").into(), age.into(), rotated.into()]
    }
}

impl Show for Resource {
    const HEADS: &'static [&'static str] = &["kind", "name", "about", "state", "when"];
    const WIDE: &'static [&'static str] = &["owner", "age", "last rotation"];
    const DOCUMENTS: bool = true;

    fn name(&self) -> String {
        self.metadata.name.clone()
    }

    fn cells(&self, now: Time) -> Vec<Cell> {
        let Summary { about, state, tone, .. } = self.summary.clone();
        vec![
            self.kind.as_str().into(),
            self.name().into(),
            about.into(),
            Cell::toned(state, tone),
            moment(&self.summary, now),
        ]
    }

    fn wide(&self, _now: Time) -> Vec<Cell> {
        Self::WIDE.iter().map(|_| "".into()).collect()
    }
}

pub fn state(resource: &Resource, now: Time) -> String {
    format!("{} {}", resource.summary.state, moment(&resource.summary, now).text())
}

fn moment(summary: &Summary, now: Time) -> Cell {
    let Some(moment) = summary.moment.filter(|moment| moment.at.0 > 0) else { return "".into() };
    let tone = if moment.is_deadline && moment.at < now { Tone::Bad } else { Tone::Plain };
    Cell::toned(format!("{} {}", moment.what, when::cell(moment.at.0, now)), tone)
}
