//! The `exec` store, for systems without a built-in kind. It runs one user program per verb from the node's
//! `exec_folder` (see `program.rs`).

use async_trait::async_trait;
use model::resource::store::Store as Declared;
use provider_sdk::{
    Fault, NodeSettings,
    bundle::Bundle,
    params::{AccessError, Description, ParamError, Params},
    store::{SecretPathError, Store, StoreKind, StoredSecret, refused, secrets},
};
use secrecy::SecretString;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::{
    program,
    program::{Programs, Reply, SecretInput},
};

static DESCRIPTION: Description = Description {
    name: "exec",
    about: "any store, through your own programs: one for each verb",
    params: &[program::FOLDER],
    access: &[],
    is_open: true,
};

/// Longest name of a secret, in bytes.
const PATH_BYTES: usize = 1_024;

pub struct Exec;

#[async_trait]
impl StoreKind for Exec {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, store: &Declared) -> Result<(), ParamError> {
        program::folder(Params::read(&store.params, &DESCRIPTION)?).map(drop)
    }

    /// Programs get no ambient credentials.
    fn is_borrowed(&self, _: &Declared, _: bool) -> bool {
        false
    }

    fn check_path(&self, path: &str) -> Result<(), SecretPathError> {
        if path.len() <= PATH_BYTES && !path.contains(char::is_control) {
            return Ok(());
        }
        Err(SecretPathError::TooLongOrUnprintable { max_bytes: PATH_BYTES })
    }

    fn place(&self, store: &Declared, path: &str) -> Option<String> {
        Some(format!("{:?} {path}", store.params))
    }

    fn check_access(&self, access: &SecretString) -> Result<(), AccessError> {
        secrets(access).map(drop)
    }

    async fn connect(
        &self,
        store: &Declared,
        access: Option<&SecretString>,
        node: &NodeSettings,
    ) -> Result<Box<dyn Store>, Fault> {
        let params = Params::read(&store.params, &DESCRIPTION).map_err(|error| refused(store, &error))?;
        let folder = program::folder(params).map_err(|error| refused(store, &error))?;
        let access = access.map(secrets).transpose().map_err(Fault::permanent)?.unwrap_or_default();
        let common =
            [("store".to_owned(), json!(store.name.as_str())), ("params".to_owned(), json!(store.params))];
        Ok(Box::new(Place(Programs::new(node, folder, common.into_iter().collect(), access)?)))
    }
}

struct Place(Programs);

impl Place {
    /// Returns the secret's content if there is a `read` program. Without one, the secret cannot keep its own address.
    async fn held(&self, path: &str) -> Result<Option<SecretString>, Fault> {
        Ok(self.read(path).await?.and_then(|stored| stored.data))
    }
}

/// The output of a program that only reports success or failure.
#[derive(Deserialize)]
struct Done {}

impl Reply for Done {
    const FORM: &'static str = "{}";
}

/// The output of the `read` program.
#[derive(Deserialize)]
struct Current {
    secret: Option<Map<String, Value>>,
}

impl Reply for Current {
    const FORM: &'static str = r#"{"secret": {"username": "…", "password": "…"}}"#;
    const IS_SECRET: bool = true;
}

#[async_trait]
impl Store for Place {
    async fn stage(&self, path: &str, bundle: &Bundle) -> Result<(), Fault> {
        // Detect a missing program before the target changes.
        for verb in ["promote", "restore"] {
            self.0.required(verb)?;
        }
        let bundle = &bundle.keeping_address_of(self.held(path).await?.as_ref())?;
        let Done {} = self.0.required("stage")?.ask(json!({ "path": path }), &[("bundle", bundle)]).await?;
        Ok(())
    }

    async fn read(&self, path: &str) -> Result<Option<StoredSecret>, Fault> {
        let Some(program) = self.0.optional("read")? else { return Ok(None) };
        let Current { secret } = program.ask(json!({ "path": path }), &[]).await?;
        let data = secret.map(|secret| Value::from(secret).to_string().into());
        Ok(Some(StoredSecret { data, mark: String::new() }))
    }

    async fn promote(&self, path: &str, bundle: &Bundle) -> Result<(), Fault> {
        let bundle = &bundle.keeping_address_of(self.held(path).await?.as_ref())?;
        let Done {} = self.0.required("promote")?.ask(json!({ "path": path }), &[("bundle", bundle)]).await?;
        Ok(())
    }

    async fn restore(&self, path: &str, candidate: &Bundle, current: Option<&Bundle>) -> Result<(), Fault> {
        let stored = self.held(path).await?;
        let current = current.map(|current| current.keeping_address_of(stored.as_ref())).transpose()?;
        let candidate = &match (candidate.keeping_address_of(stored.as_ref())?, &current) {
            (candidate, Some(_)) => candidate,
            (candidate, None) => candidate.without_kept_values(),
        };
        let current = current.as_ref().map(|current| ("current", current as &dyn SecretInput));
        let secrets: Vec<_> =
            [("candidate", candidate as &dyn SecretInput)].into_iter().chain(current).collect();
        let Done {} = self.0.required("restore")?.ask(json!({ "path": path }), &secrets).await?;
        Ok(())
    }
}
