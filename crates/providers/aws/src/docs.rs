//! The documentation that `explain` and the reference show.

use provider_sdk::{KindDocs, Tested};

pub(crate) const IAM: KindDocs = KindDocs {
    account: "the name of an IAM user",
    rights: &[
        "`iam:CreateAccessKey`, `iam:DeleteAccessKey` and `iam:ListAccessKeys` on the user",
        "`iam:GetAccessKeyLastUsed` on the user",
        "further actions for break-glass and usage: see `revolve help aws-iam`",
    ],
    notes: &[
        "A key that Revolve has neither issued nor adopted blocks rotation.",
        "AWS reports the use of a key late, so an overlap lasts at least `last_use_delay`.",
    ],
    tested: Some(Tested::mock("moto 5.2, not AWS itself")),
};

pub(crate) const SECRETS_MANAGER: KindDocs = KindDocs {
    account: "the name or ARN of a secret",
    rights: &[
        "`secretsmanager:DescribeSecret`, `GetSecretValue` and `CreateSecret` on the secret",
        "`secretsmanager:PutSecretValue` and `UpdateSecretVersionStage` on the secret",
    ],
    notes: &[
        "Do not rotate more often than every 15 minutes, because AWS limits the versions of a secret.",
        "AWS has no dry run, so `credential check` cannot test `CreateSecret` and `PutSecretValue`.",
    ],
    tested: Some(Tested::mock("moto 5.2, not AWS itself")),
};
