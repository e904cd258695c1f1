//! `revolve context`: saves and selects named connection settings.

use std::fs;

use clap::Subcommand;
use serde::Serialize;

use super::text;
use crate::{
    app::App,
    confirm::confirm,
    contexts,
    exit::{CommandError, Exit, Outcome},
    output::{Cell, Show, Tone},
};

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List contexts and mark the current one
    List,
    /// Save the address, certificate and token file in use as a context, and switch to it
    Save {
        /// Context name, such as staging
        #[arg(value_parser = text())]
        name: String,
    },
    /// Switch to a context; `-` for none
    Use {
        /// Context name
        #[arg(value_parser = text(), allow_hyphen_values = true)]
        name: String,
    },
    /// Remove a context, but keep the files it refers to
    Remove {
        /// Context name
        #[arg(value_parser = text())]
        name: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Serialize)]
struct Context {
    name: String,
    current: bool,
    addresses: Vec<String>,
}

impl Show for Context {
    const HEADS: &'static [&'static str] = &["name", "in use", "addresses"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self, _now: model::time::Time) -> Vec<Cell> {
        let current = if self.current { Cell::toned("yes", Tone::Good) } else { "".into() };
        vec![self.name.clone().into(), current, self.addresses.join(", ").into()]
    }
}

pub fn run(app: &App, verb: Verb) -> Outcome {
    match verb {
        Verb::List => {
            let current = contexts::in_use();
            let rows = contexts::all()?.into_iter().map(|name| {
                let addresses = app.settings.addresses_of(&name)?;
                Ok(Context { current: current.as_ref() == Some(&name), name, addresses })
            });
            app.output.list(&rows.collect::<Result<Vec<_>, CommandError>>()?)?;
        }
        Verb::Save { name } => {
            // Validate before saving.
            drop(app.client()?);
            contexts::write(&contexts::file_of(&name)?, &app.settings.to_file()?)?;
            contexts::choose(&name)?;
            app.output.note(&format!("context `{name}` is saved and in use"));
        }
        Verb::Use { name } if name == "-" => {
            contexts::choose("")?;
            app.output.note("no context is in use");
        }
        Verb::Use { name } => {
            known(&name)?;
            contexts::choose(&name)?;
            app.output.note(&format!("context `{name}` is in use"));
            for variable in ["REVOLVE_ADDR", "REVOLVE_TOKEN", "REVOLVE_TOKEN_FILE", "REVOLVE_CONTEXT"] {
                if crate::environment::variable(variable).is_some() {
                    app.output.note(&format!("{variable} is set and overrides the context"));
                }
            }
        }
        Verb::Remove { name, yes } => {
            let path = known(&name)?;
            confirm(&app.output, yes, &format!("removing context `{name}`"), &name)?;
            fs::remove_file(path)?;
            if contexts::in_use().as_ref() == Some(&name) {
                contexts::choose("")?;
            }
            app.output.note(&format!("context `{name}` is removed"));
        }
    }
    Ok(Exit::Done)
}

fn known(name: &str) -> Result<std::path::PathBuf, CommandError> {
    let path = contexts::file_of(name)?;
    if path.is_file() {
        return Ok(path);
    }
    Err(CommandError::usage(
        format!("there is no context `{name}`"),
        "see `revolve context list`, or create one with `revolve context save NAME`",
    ))
}
