//! Rotates the access keys of IAM users. AWS creates the keys, at most two per user. A key's id is the principal of its
//! login, and STS is used to test whether a key is accepted.

mod console_users;
mod endpoint;
mod last_access;
mod query;

use std::{collections::BTreeSet, time::Duration};

use async_trait::async_trait;
use aws_sdk_sts::{
    Client as StsClient, config as sts_config, error::SdkError,
    operation::get_caller_identity::GetCallerIdentityError,
};
use provider_sdk::{
    Capabilities, ClosedSessions, Fault, Inspector, InstallRequest, IssueRequest, IssuedKey, KeyInfo,
    KeyIssuer, KeyRules, KindDocs, Login, LoginActivity, Material, NodeSettings, PreflightIssue, Probe,
    Provider, Requirements, RetireRequest, RightsComparison, TargetAddress, TemporaryUser, TemporaryUsers,
    ValueOrigin, Verification,
    key_ring::InvalidValueError,
    params::{KindDescription, Param, ParamError, ParamType, Params},
    provider,
    target::{AccountNameError, KeyVariables, StrategyError, TargetKind, invalid_target_fault},
};
use secrecy::{ExposeSecret as _, SecretString};
use serde::Deserialize;
use tokio::sync::OnceCell;
use types::{
    observation::FailureClass,
    strategy::Strategy,
    target::Target,
    time::{Span, Time},
    usage::{AccessRight, ObservedUsage},
};

use self::query::{IamClient, XmlList, ignore_missing};
use crate::{
    client,
    client::{AwsCredentials, AwsSettings, SECRET_ACCESS_KEY},
};

static DESCRIPTION: KindDescription = KindDescription {
    name: "aws-iam",
    about: "access keys of AWS IAM users",
    params: &[
        client::REGION,
        client::ENDPOINT_URL,
        client::ROLE_ARN,
        client::EXTERNAL_ID,
        client::STS_URL,
        client::CONNECT_TIMEOUT,
        client::OPERATION_TIMEOUT,
        Param::default(
            "propagation_delay",
            ParamType::Duration,
            "1m",
            "the longest time until a new key works and a deleted one is refused",
        ),
        Param::default(
            "last_use_delay",
            ParamType::Text,
            "20m",
            "the longest time until AWS reports a use of a key; at most `4h`",
        ),
    ],
    access: client::ACCESS,
    accepts_unlisted: false,
};

/// Maximum number of access keys per user.
const MAX_KEYS_PER_USER: usize = 2;
/// AWS only records the first use of a key within this interval (IAM User Guide, credential reports).
const LAST_USED_GRANULARITY: Span = Span::minutes(15);
/// The length of every secret access key.
const SECRET_CHARS: usize = 40;
const MAX_LAST_USE_DELAY: Duration = Duration::from_secs(4 * 3_600);
/// STS error codes for a key that is not accepted.
const INVALID_KEY_CODES: [&str; 2] = ["InvalidClientTokenId", "SignatureDoesNotMatch"];
/// Message prefixes of a `SignatureDoesNotMatch` that is caused by clock skew and says nothing about the key.
const CLOCK_SKEW_PREFIXES: [&str; 2] = ["Signature expired", "Signature not yet current"];

pub struct AwsIam;

impl TargetKind for AwsIam {
    fn description(&self) -> &'static KindDescription {
        &DESCRIPTION
    }

    fn rights_comparison(&self) -> RightsComparison {
        RightsComparison::OfAccount
    }

    fn remaining_access(&self) -> Option<&'static str> {
        Some("temporary credentials from the key work until they expire; deny them by `aws:TokenIssueTime`")
    }

    fn documentation(&self) -> KindDocs {
        crate::docs::IAM
    }

    fn check(&self, target: &Target) -> Result<(), ParamError> {
        parse_settings(target)?;
        parse_delays(target)?;
        match target.break_glass_roles.iter().find(|group| !is_iam_name(group)) {
            None => Ok(()),
            Some(group) => {
                let error = AccountNameError::invalid(group, "an IAM group", NAME_RULE);
                Err(ParamError::invalid("breakGlassRoles", error))
            }
        }
    }

    fn check_strategy(&self, _: &Target, strategy: &Strategy) -> Result<(), StrategyError> {
        let Strategy::Overlapping { username } = strategy else {
            return Err(StrategyError::NeedsOverlapping {
                reason: "an IAM user has two access keys at a time",
            });
        };
        if is_iam_name(username) {
            return Ok(());
        }
        Err(AccountNameError::invalid(username, "an IAM user", NAME_RULE).into())
    }

    fn capabilities(&self, _: &Target) -> Capabilities {
        Capabilities { origin: ValueOrigin::Issued, distinguishes_sessions: true, expires_users: true }
    }

    fn key_rules(&self, target: &Target) -> KeyRules {
        KeyRules {
            has_id_as_username: true,
            max_keys: Some(MAX_KEYS_PER_USER),
            ..parse_delays(target).unwrap_or_default()
        }
    }

    fn key_variables(&self) -> Option<KeyVariables> {
        Some(KeyVariables {
            id: "AWS_ACCESS_KEY_ID",
            secret: "AWS_SECRET_ACCESS_KEY",
            field: SECRET_ACCESS_KEY,
        })
    }

    /// Finds the secret in any of the files in which AWS's console and tools save a key. Its id is looked up at IAM.
    fn import_value(&self, _: &Target, text: &SecretString) -> Result<Material, InvalidValueError> {
        let words = text.expose_secret().split(|c: char| !c.is_ascii_alphanumeric() && !"/+".contains(c));
        match Vec::from_iter(words.filter(|word| word.len() == SECRET_CHARS).collect::<BTreeSet<_>>())[..] {
            [secret] => Ok(Material::new([(SECRET_ACCESS_KEY.to_owned(), secret.into())])),
            [] => Err(InvalidValueError::new(format!(
                "it has no secret access key, which has {SECRET_CHARS} characters"
            ))),
            _ => {
                Err(InvalidValueError::new("it has several secret access keys: give only that of this user"))
            }
        }
    }

    fn address(&self, _: &Target) -> Result<TargetAddress, ParamError> {
        Ok(TargetAddress { engine: DESCRIPTION.name.to_owned(), ..TargetAddress::default() })
    }

    fn server_address(&self, target: &Target) -> Result<TargetAddress, ParamError> {
        let host = parse_settings(target)?.endpoint_url().map(str::to_owned);
        Ok(TargetAddress { host, ..self.address(target)? })
    }

    fn connect(
        &self,
        target: &Target,
        access: Material,
        _: &NodeSettings,
    ) -> Result<Box<dyn Provider>, Fault> {
        let settings = parse_settings(target).map_err(|error| invalid_target_fault(target, &error))?;
        let access = AwsCredentials::from_material(&access)?;
        Ok(Box::new(IamProvider { settings, access, client: OnceCell::new() }))
    }
}

const NAME_RULE: &str = "letters, digits and _+=,.@- are allowed";

fn is_iam_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "_+=,.@-".contains(c))
}

fn parse_settings(target: &Target) -> Result<AwsSettings, ParamError> {
    AwsSettings::read(Params::read(&target.params, &DESCRIPTION)?)
}

fn parse_delays(target: &Target) -> Result<KeyRules, ParamError> {
    let params = Params::read(&target.params, &DESCRIPTION)?;
    let to_span = |delay: Duration| Span(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));
    let propagation = to_span(params.duration("propagation_delay")?);
    let last_use = humantime::parse_duration(params.required("last_use_delay")?)
        .ok()
        .filter(|it| *it <= MAX_LAST_USE_DELAY);
    let last_use =
        last_use.ok_or_else(|| ParamError::invalid("last_use_delay", "write a duration of at most `4h`"))?;
    Ok(KeyRules {
        usable_after: propagation,
        refused_after: propagation,
        last_use_delay: to_span(last_use),
        ..KeyRules::default()
    })
}

struct IamProvider {
    settings: AwsSettings,
    access: Option<AwsCredentials>,
    /// Created on first use, because that fetches the credentials of a role.
    client: OnceCell<IamClient>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KeyPage {
    #[serde(default)]
    access_key_metadata: XmlList<AccessKey>,
    #[serde(default)]
    is_truncated: bool,
    #[serde(default)]
    marker: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CreatedKey {
    access_key: AccessKey,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AccessKey {
    access_key_id: String,
    /// Only in the response that creates the key.
    secret_access_key: Option<SecretString>,
}

impl IamProvider {
    async fn client(&self) -> &IamClient {
        self.client.get_or_init(|| IamClient::new(&self.settings, self.access.clone())).await
    }

    /// Tests credentials with STS `GetCallerIdentity`, which needs no permissions.
    #[expect(clippy::result_large_err, reason = "it is the SDK's error, and follows a request")]
    async fn get_caller_identity(
        &self,
        config: aws_config::SdkConfig,
    ) -> Result<(), SdkError<GetCallerIdentityError>> {
        let mut builder = sts_config::Builder::from(&config);
        if let Some(url) = self.settings.key_test_url() {
            builder.set_endpoint_url(Some(url));
        }
        StsClient::from_conf(builder.build()).get_caller_identity().send().await.map(drop)
    }

    /// Lists the ids of a user's keys, including disabled ones. Returns `None` if the user does not exist.
    async fn list_key_ids(&self, user: &str) -> Result<Option<Vec<String>>, Fault> {
        let (mut ids, mut marker) = (Vec::new(), None::<String>);
        loop {
            let mut fields = vec![("UserName", user)];
            fields.extend(marker.as_deref().map(|marker| ("Marker", marker)));
            let page = self.client().await.query::<KeyPage>("ListAccessKeys", &fields).await;
            let Some(page) = ignore_missing(page)? else { return Ok(None) };
            ids.extend(page.access_key_metadata.member.into_iter().map(|key| key.access_key_id));
            if !page.is_truncated {
                return Ok(Some(ids));
            }
            marker = Some(page.marker);
        }
    }

    /// Whether IAM denied the request, as it may for a key that no longer exists, and STS refuses the key. A refusal
    /// alone is not enough, because the key might just be inactive, or too new for STS.
    async fn seems_deleted(&self, login: &Login, fault: &Fault) -> bool {
        fault.class == FailureClass::WrongCredential
            && !login.material.is_empty()
            && matches!(self.probe(login).await, Probe::Refused(_))
    }
}

#[async_trait]
impl Provider for IamProvider {
    async fn check(&self, requirements: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        let mut issues = Vec::new();
        let users = requirements.strategy.map(Strategy::usernames).unwrap_or_default();
        if users.is_empty() {
            self.get_caller_identity(self.settings.sdk_config(self.access.clone()).await)
                .await
                .map_err(|error| client::classify_error(&error))?;
        }
        for user in users {
            match self.list_key_ids(user).await? {
                None => issues.push(PreflightIssue::missing(
                    format!("there is no IAM user `{user}`"),
                    format!("aws iam create-user --user-name {user}"),
                )),
                Some(keys) if keys.len() >= MAX_KEYS_PER_USER => issues.push(PreflightIssue::notice(format!(
                    "`{user}` has {MAX_KEYS_PER_USER} access keys, the maximum: `{}`; a rotation needs a free slot",
                    keys.join("`, `")
                ))),
                Some(_) => {}
            }
        }
        issues.extend(self.check_groups(requirements.break_glass_roles).await?);
        Ok(issues)
    }

    async fn probe(&self, login: &Login) -> Probe {
        if console_users::is_temporary_user(login) {
            return self.probe_login_profile(login).await;
        }
        let key = AwsCredentials::new(&login.principal, login.material.get(SECRET_ACCESS_KEY));
        let result = self.get_caller_identity(self.settings.sdk_config_without_role(Some(key)).await).await;
        let Err(error) = result else { return Probe::Live };
        let fault = client::classify_error(&error);
        let message = error.as_service_error().and_then(|error| error.meta().message()).unwrap_or_default();
        if CLOCK_SKEW_PREFIXES.iter().any(|prefix| message.starts_with(prefix)) {
            return Probe::Unknown(fault.into_retryable().with_advice("check the clock of this node"));
        }
        if INVALID_KEY_CODES.iter().any(|code| client::has_error_code(&error, code)) {
            return Probe::Refused(fault.message);
        }
        Probe::Unknown(fault)
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let login = request.login;
        let id = &login.principal;
        Err(Fault::permanent(format!("only AWS can create access keys: `{id}` cannot be restored")))
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        if !console_users::is_temporary_user(login) {
            return provider::verify(self, login).await.map(Verification::from);
        }
        match self.probe_login_profile(login).await {
            Probe::Refused(reason) => Err(Fault::retryable(reason)),
            Probe::Unknown(fault) => Err(fault),
            Probe::Untestable(reason) => Err(Fault::permanent(reason)),
            Probe::Live | Probe::Admitted(_) => {
                let note =
                    format!("IAM has the password of `{}`; AWS has no API to test it", login.principal);
                Ok(note.into())
            }
        }
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        if console_users::is_temporary_user(request.login) {
            return self.disable_console_user(&request.login.principal).await;
        }
        let id = &request.login.principal;
        let not_found = || format!("IAM does not find the access key `{id}`, so nothing was deleted");
        let owner = match self.key_use(id).await {
            Ok(key_use) => key_use.and_then(|key_use| key_use.user_name),
            Err(fault) => {
                if self.seems_deleted(request.login, &fault).await {
                    return Ok(format!(
                        "the access key `{id}` is refused, but IAM does not show whether it is deleted: {fault}"
                    ));
                }
                return Err(fault);
            }
        };
        let Some(owner) = owner else { return Ok(not_found()) };
        let deleted =
            self.client().await.call("DeleteAccessKey", &[("UserName", &owner), ("AccessKeyId", id)]).await;
        Ok(match ignore_missing(deleted)? {
            Some(()) => format!("the access key `{id}` of `{owner}` is deleted"),
            None => not_found(),
        })
    }

    /// There are no sessions to close: AWS authenticates each request separately.
    async fn sever(&self, _: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        Ok(ClosedSessions::default())
    }

    fn issuer(&self) -> &dyn KeyIssuer {
        self
    }

    fn temporary_users(&self) -> &dyn TemporaryUsers {
        self
    }

    fn inspector(&self) -> &dyn Inspector {
        self
    }
}

#[async_trait]
impl KeyIssuer for IamProvider {
    async fn issue_key(&self, request: &IssueRequest<'_>) -> Result<IssuedKey, Fault> {
        let created: CreatedKey =
            self.client().await.query("CreateAccessKey", &[("UserName", request.account)]).await?;
        let key = created.access_key;
        let secret = key
            .secret_access_key
            .ok_or_else(|| Fault::response_lost("the response from AWS does not contain the new key"))?;
        let secret = (SECRET_ACCESS_KEY.to_owned(), secret);
        Ok(Login::new(key.access_key_id, Material::new([secret])).into())
    }

    async fn list_keys(&self, account: &str) -> Result<Vec<KeyInfo>, Fault> {
        let keys = self.list_key_ids(account).await?;
        let ids = keys.ok_or_else(|| Fault::rejected(format!("there is no IAM user `{account}`")))?;
        Ok(ids.into_iter().map(KeyInfo::from).collect())
    }

    fn removal_command(&self, account: &str, principal: &str) -> Option<String> {
        Some(format!("aws iam delete-access-key --user-name {account} --access-key-id {principal}"))
    }
}

#[async_trait]
impl TemporaryUsers for IamProvider {
    async fn install_user(&self, temporary: &TemporaryUser) -> Result<String, Fault> {
        self.install_console_user(temporary).await
    }

    async fn remove_user(&self, principal: &str, _: &str) -> Result<String, Fault> {
        self.remove_console_user(principal).await
    }
}

#[async_trait]
impl Inspector for IamProvider {
    async fn test_access(&self, account: &str) -> Result<bool, Fault> {
        if account.is_empty() { Ok(false) } else { self.list_key_ids(account).await.map(|_| true) }
    }

    async fn granted_rights(&self, principal: &str) -> Result<BTreeSet<AccessRight>, Fault> {
        self.allowed_services(principal).await
    }

    async fn access_stats(&self, principal: &str) -> Result<ObservedUsage, Fault> {
        self.called_services(principal).await
    }

    /// Uses the key's last use as recorded by AWS, which lags by up to `last_use_delay`.
    async fn logins_since(&self, login: &Login, since: Time) -> Result<LoginActivity, Fault> {
        if console_users::is_temporary_user(login) {
            return Ok(LoginActivity::Unsupported);
        }
        let last_use = self.key_use(&login.principal).await?.and_then(|key_use| key_use.access_key_last_used);
        let Some((last_used_at, last_use)) =
            last_use.and_then(|last_use| Some((last_use.last_used_date?, last_use)))
        else {
            return Ok(LoginActivity::Idle);
        };
        let last_used_at = Time(u64::try_from(last_used_at.timestamp_millis()).unwrap_or_default());
        Ok(if last_used_at > since {
            LoginActivity::Active(format!(
                "{} in {}, last at {last_used_at}",
                last_use.service_name, last_use.region
            ))
        } else if last_used_at.plus(LAST_USED_GRANULARITY) > since {
            LoginActivity::Active(format!(
                "last recorded at {last_used_at}, and AWS does not record the uses that follow soon after"
            ))
        } else {
            LoginActivity::Idle
        })
    }

    async fn hidden_sessions(&self) -> Result<Option<String>, Fault> {
        Ok(Some(
            "temporary credentials that were created with the key stay valid until they expire".to_owned(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use provider_sdk::Effect;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };
    use types::target::SecretPolicy;

    use super::*;

    #[test]
    fn the_account_of_the_role_identifies_the_server() {
        let key = |role: &str| target(&[("role_arn", &format!("arn:aws:iam::{role}"))], &[]).server_key();
        assert_eq!(key("222222222222:role/a"), key("222222222222:role/b"));
        assert_ne!(key("222222222222:role/a"), key("333333333333:role/a"));
    }

    pub fn target(params: &[(&str, &str)], roles: &[&str]) -> Target {
        Target {
            name: "aws".parse().unwrap(),
            provider: "aws-iam".into(),
            params: params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            admin: None,
            secrets: SecretPolicy::default(),
            break_glass_roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            network: None,
            profile: None,
            without_approver: None,
            requires_review: None,
        }
    }

    #[test]
    fn invalid_declarations_are_rejected() {
        let good = [("region", "eu-west-1")];
        assert_eq!(AwsIam.check(&target(&good, &[])), Ok(()));
        assert_eq!(AwsIam.check(&target(&good, &["dba"])), Ok(()));
        assert!(AwsIam.check(&target(&good, &["dba; reboot"])).is_err());
        assert!(AwsIam.check(&target(&[("region", "Ireland")], &[])).is_err());
        let target = target(&good, &[]);
        let supports = |strategy: Strategy| AwsIam.check_strategy(&target, &strategy);
        assert_eq!(supports(Strategy::Overlapping { username: "ci+deploy@example.com".into() }), Ok(()));
        assert!(supports(Strategy::Overlapping { username: "ci; reboot".into() }).is_err());
        assert!(supports(Strategy::SingleUser { username: "ci".into() }).is_err());
    }

    #[test]
    fn server_address_depends_on_the_endpoint_but_not_the_region() {
        let server = |params| AwsIam.server_address(&target(params, &[])).unwrap();
        assert_eq!(server(&[("region", "eu-west-1")]), server(&[("region", "us-east-1")]));
        let moved = [("region", "eu-west-1"), ("endpoint_url", "https://iam.example.com")];
        assert_ne!(server(&[("region", "eu-west-1")]), server(&moved));
    }

    /// Runs `call` against a server that responds with 403 and `body`, or closes the connection if that is `None`.
    async fn with_response<T>(body: Option<&str>, call: impl AsyncFnOnce(Box<dyn Provider>) -> T) -> T {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let target = target(&[("region", "eu-west-1"), ("endpoint_url", &url)], &[]);
        let access = ["access_key_id", "secret_access_key"].map(|name| (name.to_owned(), "admin".into()));
        let provider = AwsIam.connect(&target, Material::new(access), &NodeSettings::default()).unwrap();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.read(&mut [0; 4_096]).await.unwrap();
            if let Some(body) = body {
                let head = "HTTP/1.1 403 X\r\nConnection: close\r\n\r\n";
                stream.write_all(format!("{head}{body}").as_bytes()).await.unwrap();
            }
        };
        tokio::join!(call(provider), serve).0
    }

    #[tokio::test]
    async fn clock_skew_is_not_reported_as_a_refused_key() {
        let key = Login::new("AKIA", Material::new([(SECRET_ACCESS_KEY.to_owned(), "s".into())]));
        for (message, is_refused) in [
            ("The request signature we calculated does not match the signature you provided.", true),
            ("Signature expired: 20261220T120000Z is now earlier than 20261220T130000Z", false),
            ("Signature not yet current: 20261220T140000Z is still later than 20261220T130000Z", false),
        ] {
            let body = format!(
                "<ErrorResponse><Error><Code>SignatureDoesNotMatch</Code><Message>{message}</Message></Error></ErrorResponse>"
            );
            let probe = with_response(Some(&body), async |iam| iam.probe(&key).await).await;
            assert_eq!(matches!(probe, Probe::Refused(_)), is_refused, "{probe:?}");
        }
    }

    #[tokio::test]
    async fn a_denied_report_is_not_an_empty_list_of_rights() {
        let body = "<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>";
        let rights =
            with_response(Some(body), async |iam| iam.inspector().granted_rights("revolve_bg_1").await).await;
        assert_eq!(rights.unwrap_err().cause, Some(provider_sdk::FaultCause::Forbidden));
    }

    #[tokio::test]
    async fn a_lost_response_to_key_creation_has_an_unknown_effect() {
        let fault = with_response(None, async |iam| {
            iam.issuer().issue_key(&IssueRequest::initial("deploy", "")).await
        })
        .await
        .unwrap_err();
        assert_eq!((fault.class, fault.effect), (FailureClass::Retryable, Effect::Unknown), "{fault}");
    }
}
