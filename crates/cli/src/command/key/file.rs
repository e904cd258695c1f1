//! The commands that create, convert and check root key files. They work without a cluster.

use std::path::{Path, PathBuf};

use server::{
    init::create_root_key_file,
    root_key::{KeyWrapping, NewRootKeyFile, RootKey},
};

use super::RootKeyKindArg;
use crate::{
    command::{envelope::parse_key_value, non_empty},
    exit::{CommandResult, ExitKind},
    output,
};

/// The flags that choose a service to wrap a root key.
#[derive(Debug, Default, clap::Args)]
pub struct WrapArgs {
    /// Store the root key encrypted by aws-kms, vault-transit or command; see `revolve help wrap-the-root-key`
    #[arg(long, value_name = "WRAPPER", value_parser = non_empty())]
    wrap: Option<String>,
    /// A parameter of the wrapper, such as key_id=alias/revolve; may be repeated
    #[arg(long = "wrap-param", value_name = "NAME=VALUE", value_parser = parse_key_value, requires = "wrap")]
    wrap_params: Vec<(String, String)>,
}

#[derive(Debug, clap::Args)]
pub struct GenerateKeyArgs {
    /// Which key
    #[arg(value_name = "KIND")]
    _kind: RootKeyKindArg,
    /// File to create; never overwritten
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    #[command(flatten)]
    wrapping: WrapArgs,
}

#[derive(Debug, clap::Args)]
pub struct KeyFileArgs {
    /// Which key
    #[arg(value_name = "KIND")]
    _kind: RootKeyKindArg,
    /// The key file, wrapped or not; it is not changed
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
}

#[derive(Debug, clap::Args)]
pub struct CopyKeyArgs {
    #[command(flatten)]
    source: KeyFileArgs,
    /// File to create; never overwritten
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
}

#[derive(Debug, clap::Args)]
#[command(mut_arg("wrap", |arg| arg.required(true)))]
pub struct WrapKeyArgs {
    #[command(flatten)]
    files: CopyKeyArgs,
    #[command(flatten)]
    wrapping: WrapArgs,
}

impl WrapArgs {
    /// Prepares the file at `path` for `key`, wrapped if the flags ask for it.
    pub async fn prepare(&self, key: RootKey, path: &Path) -> anyhow::Result<NewRootKeyFile> {
        let params = self.wrap_params.iter().cloned().collect();
        let wrapping = self.wrap.clone().map(|kind| KeyWrapping { kind, params });
        Ok(NewRootKeyFile::prepare(key, wrapping.as_ref(), path).await?)
    }

    /// Writes `key` to a new file and prints its id.
    async fn write(&self, key: RootKey, path: &Path) -> anyhow::Result<String> {
        let file = self.prepare(key, path).await?;
        create_root_key_file(path, &file)?;
        let id = file.key.id().to_string();
        output::write_stdout(&format!("{id}\n"))?;
        Ok(id)
    }
}

pub async fn generate(args: &GenerateKeyArgs) -> CommandResult {
    let id = args.wrapping.write(RootKey::generate(), &args.to).await?;
    output::write_stderr_line(&format!(
        "Root key {id} is in {}, for its owner alone. Bring it to every node as its `next_root_key_file`, and keep a copy \
         apart from the data.",
        args.to.display()
    ));
    Ok(ExitKind::Done)
}

pub async fn wrap(args: &WrapKeyArgs) -> CommandResult {
    let WrapKeyArgs { files, wrapping } = args;
    let id = wrapping.write(files.source.load().await?, &files.to).await?;
    output::write_stderr_line(&format!(
        "Root key {id} is wrapped in {}. On each node, check it with `revolve key check root`, and then move it over the \
         node's key file.",
        files.to.display()
    ));
    Ok(ExitKind::Done)
}

pub async fn unwrap(args: &CopyKeyArgs) -> CommandResult {
    let id = WrapArgs::default().write(args.source.load().await?, &args.to).await?;
    output::write_stderr_line(&format!(
        "Root key {id} is in {} in plain text. It opens all of the cluster's data and backups, so keep it apart from them.",
        args.to.display()
    ));
    Ok(ExitKind::Done)
}

pub async fn check(args: &KeyFileArgs) -> CommandResult {
    output::write_stdout(&format!("{}\n", args.load().await?.id()))?;
    Ok(ExitKind::Done)
}

impl KeyFileArgs {
    async fn load(&self) -> anyhow::Result<RootKey> {
        Ok(RootKey::load(&self.from).await?)
    }
}
