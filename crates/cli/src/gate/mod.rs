//! `revolve gate`: its arguments, its configuration file and its process.

#[cfg(feature = "full")]
mod check;
#[cfg(feature = "full")]
mod config;
#[cfg(feature = "full")]
mod process;

use std::path::PathBuf;

use clap::Subcommand;

#[cfg(feature = "full")]
pub use self::process::run;

/// Let applications and agents use a login that they never see; see `revolve help gate` for the configuration
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct GateArgs {
    #[command(subcommand)]
    verb: Option<GateCommand>,
    /// The gate's configuration file
    #[arg(long, value_name = "FILE", required = true)]
    config: Option<PathBuf>,
    /// Serve only this MCP listener, on standard input and output
    #[arg(long, value_name = "LISTENER")]
    stdio: Option<String>,
    /// With --stdio: the file with the caller's own token
    #[arg(long, value_name = "FILE", requires = "stdio")]
    proof: Option<PathBuf>,
    /// With --stdio: the caller's task
    #[arg(long, value_name = "NAME", requires = "stdio")]
    task: Option<String>,
}

#[derive(Debug, Subcommand)]
enum GateCommand {
    /// Check a gate's configuration, its access to the cluster and its database logins
    Check {
        /// The gate's configuration file
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Check only the files
        #[arg(long)]
        offline: bool,
    },
}

impl GateArgs {
    #[must_use]
    pub const fn wants_log(&self) -> bool {
        self.verb.is_none()
    }
}
