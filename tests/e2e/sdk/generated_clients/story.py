"""Uses the package `generated` from openapi-python-client. Takes a node's address, and reads the token from stdin."""

import sys
from datetime import UTC, datetime, timedelta
from typing import TypeVar
from urllib.parse import urlsplit

from generated import AuthenticatedClient, Client, models
from generated.api.default import (
    acknowledge_events,
    apply_resources,
    create_revocation,
    get_consumer,
    get_credential,
    get_identity,
    get_key_set,
    get_notification,
    get_policy,
    get_schedule,
    get_sign_in,
    get_status_list,
    get_store,
    get_target,
    get_template,
    issue_token,
    list_credentials,
    read_feed,
    request_token,
)

T = TypeVar("T")

address = sys.argv[1]
admin = AuthenticatedClient(address, sys.stdin.read().strip())
named = models.MetadataInput(name="shop")


def expect(kind: type[T], answer: object) -> T:
    assert isinstance(answer, kind), answer
    return answer


def declare() -> None:
    """Declares one resource of each kind. Every address in them points to the node."""
    review_by = (datetime.now(UTC) + timedelta(days=30)).date().isoformat()
    identity = models.IdentitySpecInput(
        owner="team", purpose="sells", workload="shop", environment="test", review_by=review_by
    )
    target = models.TargetSpecInput(provider="manual", secrets=models.SecretPolicySpecInput(length=24))
    place = models.TargetSpecInputParams.from_dict({"host": urlsplit(address).hostname, "port": urlsplit(address).port})
    demo = models.TargetSpecInput(provider="demo", params=place)
    store = models.StoreSpecInput(
        kind="vault-kv",
        params=models.StoreSpecInputParams.from_dict({"url": address}),
        access=models.StoreSpecInputAccess.from_dict({"token": {"env": "SECRET"}}),
    )
    credential = models.CredentialSpecInput(
        identity="shop", target="shop", usernames=["shop"], adopt_password=models.SecretRefInput(env="SECRET")
    )
    schedule = models.ScheduleSpecInput(credential="shop", timing=models.TimingSpecInput(every="30d"))
    consumer = models.ConsumerSpecInput(owner="team", subscription=models.SubscriptionSpecInput(all_=True))
    notification = models.NotificationSpecInput(
        owner="team",
        kind="webhook",
        events=[models.NotificationEventInput.GRANT_WAITING],
        params=models.NotificationSpecInputParams.from_dict({"url": address}),
    )
    template = models.LeaseTemplateSpecInput(target="demo", role="reader", max_ttl="1h", identities=["shop"])
    policy = models.PolicySpecInput(policy='forbid (principal, action == Action::"reveal", resource);')
    sign_in = models.SignInSpecInput(
        issuer=address, client_id="revolve", roles=models.SignInSpecInputRoles.from_dict({"sre": "operator"})
    )
    body = models.ApplyResourcesBody(
        resources=[
            models.IdentityResourceInput(metadata=named, spec=identity),
            models.TargetResourceInput(metadata=named, spec=target),
            models.TargetResourceInput(metadata=models.MetadataInput(name="demo"), spec=demo),
            models.StoreResourceInput(metadata=named, spec=store),
            models.CredentialResourceInput(metadata=named, spec=credential),
            models.ScheduleResourceInput(metadata=named, spec=schedule),
            models.ConsumerResourceInput(metadata=named, spec=consumer),
            models.NotificationResourceInput(metadata=named, spec=notification),
            models.LeaseTemplateResourceInput(metadata=named, spec=template),
            models.PolicyResourceInput(metadata=named, spec=policy),
            models.SignInResourceInput(metadata=named, spec=sign_in),
        ],
        secrets=models.ApplyResourcesBodySecrets.from_dict({"SECRET": "only-for-this-story"}),
    )
    changes = expect(models.Changes, apply_resources.sync(client=admin, body=body)).changes
    assert {change.action for change in changes} == {"created"}
    # A response that can hold any kind of resource is parsed as the correct one.
    assert {f"{type(it.after).__name__}Input" for it in changes} == {type(it).__name__ for it in body.resources}


def read_every_kind() -> None:
    assert expect(models.IdentityResource, get_identity.sync("shop", client=admin)).spec.purpose == "sells"
    target = expect(models.TargetResource, get_target.sync("shop", client=admin))
    assert expect(models.SecretPolicySpec, target.spec.secrets).length == 24
    assert expect(models.StoreResource, get_store.sync("shop", client=admin)).spec.kind == "vault-kv"
    credential = expect(models.CredentialResource, get_credential.sync("shop", client=admin))
    assert expect(models.CredentialStatus, credential.status).current_version == 1
    assert expect(models.ScheduleResource, get_schedule.sync("shop", client=admin)).spec.timing.every == "30d"
    assert expect(models.ConsumerResource, get_consumer.sync("shop", client=admin)).spec.required
    assert expect(models.NotificationResource, get_notification.sync("shop", client=admin)).spec.kind == "webhook"
    assert expect(models.LeaseTemplateResource, get_template.sync("shop", client=admin)).spec.max_ttl == "1h"
    assert "forbid" in expect(models.PolicyResource, get_policy.sync("shop", client=admin)).spec.policy
    assert expect(models.SignInResource, get_sign_in.sync("shop", client=admin)).spec.roles["sre"] == "operator"
    page = expect(models.PageOfCredentialResource, list_credentials.sync(client=admin))
    assert [item.spec.usernames for item in page.items] == [["shop"]]


def sign_in_as_consumer() -> AuthenticatedClient:
    wanted = models.IssueTokenBody(name="shop", role="consumer", consumer="shop")
    secret = expect(models.IssuedToken, issue_token.sync(client=admin, body=wanted)).token
    stranger = AuthenticatedClient(address, "", auth_header_name="x-unused", prefix="")
    form = models.TokenRequest(grant_type="client_credentials", client_id="shop", client_secret="wrong")
    assert expect(models.TokenError, request_token.sync(client=stranger, body=form)).error == "invalid_client"
    form.client_secret = secret
    granted = expect(models.TokenResponse, request_token.sync(client=stranger, body=form))
    return AuthenticatedClient(address, granted.access_token)


def revoke_and_acknowledge(consumer: AuthenticatedClient) -> None:
    leak = models.CreateRevocationBody(credential="shop", reason_code="key-compromise", reason="leaked")
    revoked = expect(models.RevocationResult, create_revocation.sync(client=admin, body=leak, idempotency_key="1"))
    assert create_revocation.sync(client=admin, body=leak, idempotency_key="1") == revoked

    page = expect(models.FeedPage, read_feed.sync(client=consumer, after=0, wait="30s"))
    [event] = [event for event in page.events if event.revocation == revoked.id]
    assert (event.kind, event.credential, event.version) == ("credential-revoked", "shop", 1)
    assert isinstance(event.deadline, datetime)
    ranges = [models.RangeInput(first=page.events[0].revision, last=event.revision)]
    done = models.AcknowledgeEventsBody(stage="enforced", ranges=ranges)
    result = expect(models.AcknowledgeResult, acknowledge_events.sync(client=consumer, body=done))
    assert result.enforced_up_to >= event.revision

    assert expect(str, get_status_list.sync("shop", client=consumer)).count(".") == 2
    assert expect(models.KeySet, get_key_set.sync(client=Client(address))).keys[0].kty == "OKP"


def get_refused(consumer: AuthenticatedClient) -> None:
    missing = expect(models.Problem, get_credential.sync("nothing", client=admin))
    assert (missing.status, missing.code, missing.retryable) == (404, "unknown_credential", False)
    assert expect(models.Problem, get_credential.sync("shop", client=consumer)).code == "permission_denied"


declare()
read_every_kind()
shop = sign_in_as_consumer()
revoke_and_acknowledge(shop)
get_refused(shop)
