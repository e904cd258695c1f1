//! Finds what a rotation would lack, before anything changes.

use provider_sdk::{
    Fault, Inspector as _, KeyIssuer as _, Login, Material, Password, PreflightIssue, Requirements,
    provider::check_wrong_password_refused,
    rights::{account_differences, find_account_change},
};
use types::{observation::FailureClass, strategy::Strategy};

use super::RecipeProvider;
use crate::{
    rights,
    schema::{Origin, Verb},
};

impl RecipeProvider {
    /// Sends a request that needs the admin access. Returns `false` if the recipe has none that can run for `account`.
    pub(super) async fn test_access_to(&self, account: &str) -> Result<bool, Fault> {
        if account.is_empty() {
            return Ok(false);
        }
        if self.has(Verb::List) {
            return self.list_keys(account).await.map(|_| true);
        }
        if !self.has(Verb::Check) || rights::next(&self.connection, None).is_err() {
            return Ok(false);
        }
        match self.check_account(account, Requirements::default()).await {
            // `check` also rejects an account that is unfit for a rotation, which is not a refusal of Revolve.
            Err(fault) if fault.class == FailureClass::RejectedByTarget && fault.cause.is_none() => Ok(true),
            checked => checked.map(|_| true),
        }
    }

    pub(super) async fn find_issues(
        &self,
        requirements: Requirements<'_>,
    ) -> Result<Vec<PreflightIssue>, Fault> {
        let accounts = requirements.strategy.map(Strategy::usernames).unwrap_or_default();
        let mut issues = Vec::new();
        for account in &accounts {
            match self.check_account(account, requirements).await {
                Ok(notices) => issues.extend(notices.into_iter().map(PreflightIssue::notice)),
                Err(fault) if fault.class == FailureClass::RejectedByTarget => {
                    let message = format!("`{account}`: {fault}");
                    issues.push(if self.is_admin_user(account) && !requirements.is_own_login {
                        PreflightIssue::refused(message)
                    } else {
                        PreflightIssue::blocking(message)
                    });
                }
                Err(fault) => return Err(fault),
            }
        }
        // The API can be reachable while the server of `probe.via` is not. A password could then be set, but not verified.
        if self.via.is_some()
            && let Some(account) = accounts.first()
        {
            let login = Login::new(*account, Password::generate(&self.secret_policy));
            let tested = check_wrong_password_refused(self, &login).await;
            tested.map_err(|fault| fault.with_context("a new value could not be tested"))?;
        }
        Ok(issues)
    }

    /// Whether a new password of this account would replace the one that Revolve signs in with.
    fn is_admin_user(&self, account: &str) -> bool {
        let admin_user = self.connection.settings.params.get("admin_user").and_then(Option::as_deref);
        self.keys.origin == Origin::Generated && admin_user == Some(account)
    }

    /// Reports that the next key would belong to another account than the one in use.
    pub(super) async fn check_same_account(
        &self,
        requirements: Requirements<'_>,
    ) -> Result<Option<PreflightIssue>, Fault> {
        let (Some(strategy), Some(_)) = (requirements.strategy, requirements.current) else {
            return Ok(None);
        };
        let change = find_account_change(self, strategy, requirements.inherited).await?;
        Ok(change.map(|change| {
            PreflightIssue::blocking(format!(
                "{change}: undo the rename, update the target, or release the credential and declare it again"
            ))
        }))
    }

    /// Compares the rights of two alternating accounts.
    pub(super) async fn compare_accounts(
        &self,
        requirements: Requirements<'_>,
    ) -> Result<Vec<PreflightIssue>, Fault> {
        let is_comparable = self.keys.origin == Origin::Generated && self.has(Verb::Describe);
        if !is_comparable {
            return Ok(Vec::new());
        }
        let Some(Strategy::AlternatingUsers { usernames }) = requirements.strategy else {
            return Ok(Vec::new());
        };
        let mut both = Vec::new();
        for account in usernames {
            both.extend(self.describe_rights(&Login::new(account, Material::default())).await?);
        }
        let ([first, second], [old, new]) = (usernames, &both[..]) else {
            let notice = "rights not compared yet: the service shows them only once the new password logs in";
            return Ok(vec![PreflightIssue::notice(notice)]);
        };
        Ok(account_differences(first, old, second, new).into_iter().map(PreflightIssue::blocking).collect())
    }

    async fn check_account(
        &self,
        account: &str,
        requirements: Requirements<'_>,
    ) -> Result<Vec<String>, Fault> {
        if !self.has(Verb::Check) {
            self.list_keys(account).await?;
            return Ok(rights::next(&self.connection, requirements.inherited).map(|_| Vec::new())?);
        }
        let mut run = self.start(Verb::Check, Some(account))?;
        self.set_lifetime(&mut run, requirements.lifetime);
        run.scope.set("rights", rights::next(&self.connection, requirements.inherited)?);
        run.execute().await?;
        Ok(run.notices)
    }
}
