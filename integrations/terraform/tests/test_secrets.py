"""Write-only arguments, ephemeral resources, tokens and sign-in."""

import base64
import json
import secrets
import time
from concurrent.futures import ThreadPoolExecutor

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from servers import eventually

OWN_LOGIN = """
resource "revolve_identity" "revolve" {
  name        = "revolve"
  owner       = "team-platform"
  purpose     = "administers logins"
  workload    = "revolve"
  environment = "production"
}
resource "revolve_credential" "admin" {
  name              = "admin"
  identity          = revolve_identity.revolve.name
  target            = revolve_target.main.name
  usernames         = ["revolve"]
  adopt_password_wo = var.admin_password
  access_for        = "target/pg-main"
}
resource "revolve_schedule" "admin" {
  name       = "admin"
  credential = revolve_credential.admin.name
  timing     = { every = "30d" }
}
"""


def provisioner(name, command, **variables):
    environment = ", ".join(f"{variable} = {value}" for variable, value in variables.items())
    return f"""
    resource "terraform_data" "{name}" {{
      provisioner "local-exec" {{
        command     = {json.dumps(command)}
        environment = {{ {environment} }}
      }}
    }}"""


def use_login(name, source, query="SELECT 1"):
    """Saves the login of an ephemeral resource in the file `name`, and runs a query with it."""
    fields = {"PGUSER": "username", "PGPASSWORD": "password", "PGHOST": "params.host", "PGPORT": "params.port"}
    command = f"echo $PGUSER $PGPASSWORD >{name} && psql -Xwc '{query}' postgres"
    return provisioner(name, command, **{key: f"ephemeral.{source}.{field}" for key, field in fields.items()})


def saved_login(project, name):
    username, password = project.read(name).split()
    project.secrets.add(password)
    return username, password


def test_secret_is_sent_again_only_when_its_version_changes(project):
    project.apply()
    password = project.env["TF_VAR_admin_password"] = secrets.token_hex(16)
    project.secrets.add(password)
    project.assert_empty_plan()
    project.edit('["orders"]', "[]")
    project.apply()
    project.revolve("target", "check", "pg-main")

    project.postgres.sql(f"ALTER ROLE revolve PASSWORD '{password}'")
    project.edit("secrets_wo_version = 1", "secrets_wo_version = 2")
    project.apply()
    project.revolve("target", "check", "pg-main")


def test_rotation_of_the_admin_password_is_not_drift(project):
    project.write(project.quick_start, OWN_LOGIN)
    project.apply()
    project.revolve("rotate", "admin")
    assert not project.postgres.accepts("revolve", project.postgres.password)
    project.assert_empty_plan()
    project.edit('["orders"]', "[]")
    project.apply()
    project.revolve("rotate", "orders-db")
    assert "remove `access_for`" in project.destroy(status=1)
    assert project.postgres.accepts(*project.login("admin"))


def test_ephemeral_logins_work_and_the_lease_ends_with_the_run(project):
    uses = use_login("secret", "revolve_secret.orders"), use_login("lease", "revolve_lease.migration")
    project.write(project.quick_start, project.logins, *uses)
    project.apply()
    assert saved_login(project, "secret") == project.login()
    eventually(lambda: not project.postgres.accepts(*saved_login(project, "lease")))
    assert project.plan() == {}
    project.assert_empty_plan()
    project.destroy()


def test_destroy_waits_for_a_lease_that_is_still_ending(project):
    # Revolve cannot end the lease while it is not allowed to change roles.
    project.write(project.quick_start, project.logins)
    project.apply()
    lease = "--target", "pg-main", "--role", "orders", "--identity", "orders", "--task", "slow"
    project.revolve("lease", "issue", *lease)
    project.postgres.sql("ALTER ROLE revolve NOCREATEROLE")
    project.write(project.quick_start)
    with ThreadPoolExecutor() as executor:
        destroy = executor.submit(project.destroy)
        eventually(lambda: "in_use" in project.revolve("audit", "list", "--object", "target/pg-main", "-o", "json"))
        project.postgres.sql("ALTER ROLE revolve CREATEROLE")
        destroy.result()
    assert project.query("target", "list") == []


def test_lease_is_renewed_and_ends_after_a_failure(project):
    project.write(project.quick_start, project.logins, use_login("failed", "revolve_lease.migration", "SELECT 1/0"))
    project.apply(status=1)
    eventually(lambda: not project.postgres.accepts(*saved_login(project, "failed")))
    logins = project.logins.replace("identity   =", 'ttl = "6s"\nidentity =')
    project.write(project.quick_start, logins, use_login("long", "revolve_lease.migration", "SELECT pg_sleep(12)"))
    project.apply()


def test_refusal_by_a_policy_shows_its_remedy(project):
    policy = json.dumps('@remedy("ask the database team") forbid (principal, action == Action::"issue", resource);')
    project.write(project.quick_start, f'resource "revolve_policy" "p" {{\nname = "no-leases"\npolicy = {policy}\n}}')
    project.apply()
    project.write(project.read("main.tf"), project.logins, use_login("lease", "revolve_lease.migration"))
    output = project.apply(status=1).split("Error:")[1]
    assert "no-leases" in output and "ask the database team" in output


def test_consumer_gets_one_token_which_is_replaced_after_a_revocation(project):
    copy = provisioner("copy", "echo $TOKEN >copy", TOKEN="ephemeral.revolve_consumer_token.orders.token")
    project.write(project.quick_start, project.consumer, copy)
    project.edit("initial_rotation =", "depends_on = [revolve_consumer.orders]\ninitial_rotation =")
    project.apply()
    project.secrets.add(project.read("copy"))
    assert project.read("copy") == project.read("orders-api.token")
    assert (project.directory / "orders-api.token").stat().st_mode & 0o777 == 0o600
    project.assert_empty_plan()
    [name] = [token["name"] for token in project.query("token", "list") if token["consumer"]]

    project.revolve("token", "revoke", name, "--reason", "leaked", "--yes")
    assert "1 added" in project.apply()
    project.secrets.add(project.read("orders-api.token"))
    project.revolve("--token-file", "orders-api.token", "secret", "get", "orders-db")
    project.destroy()
    assert all(token["revoked"] for token in project.query("token", "list") if token["consumer"])


def test_pipeline_signs_in_with_an_oidc_token(project):
    def encode(data):
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    key, issuer = Ed25519PrivateKey.generate(), project.env["REVOLVE_ADDR"].split(",")[0]
    jwk = {"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": encode(key.public_key().public_bytes_raw())}
    claims = {"iss": issuer, "aud": "revolve", "sub": "ci", "iat": int(time.time()), "exp": int(time.time()) + 600}
    payload = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "EdDSA", "kid": "1"}, claims))
    proof = f"{payload}.{encode(key.sign(payload.encode()))}"
    project.secrets.add(proof)
    (project.directory / "proof").write_text(proof)
    trust = {"issuer": issuer, "audience": "revolve", "claims": {"sub": "ci"}, "keys": json.dumps({"keys": [jwk]})}
    project.write(project.quick_start, project.logins[project.logins.index("resource ") :])
    project.edit("purpose ", f'authentication = {json.dumps(trust)}\napi_access = {{ role = "auditor" }}\npurpose ')
    project.apply()

    del project.env["REVOLVE_TOKEN_FILE"]
    project.env["REVOLVE_PROOF_FILE"] = "proof"
    project.write(project.read("main.tf"), use_login("lease", "revolve_lease.migration"))
    project.apply()
    assert saved_login(project, "lease")
    project.edit("0 9 * * 1", "0 8 * * 1")
    assert "auditor" in project.apply(status=1).split("Error:")[1]
    (project.directory / "proof").write_text(payload + ".AAAA")
    assert "failed to sign in with the OIDC token" in project.tofu("plan", status=1)


def test_signing_key_is_declared_and_read(project):
    signing_key = """
    resource "revolve_target" "keys" {
      name   = "keys"
      kind   = "signing-key"
      params = { algorithm = "HS256" }
    }
    resource "revolve_credential" "key" {
      name              = "key"
      identity          = revolve_identity.orders.name
      target            = revolve_target.keys.name
      key_ring          = { token_lifetime = "60m" }
      adopt_password_wo = var.admin_password
    }
    ephemeral "revolve_secret" "key" { credential = revolve_credential.key.id }
    """
    copy = provisioner("copy", "echo $KEY >copy", KEY="ephemeral.revolve_secret.key.secrets.key")
    project.write(project.quick_start, signing_key, copy)
    project.apply()
    assert project.read("copy") == project.env["TF_VAR_admin_password"]
    project.assert_empty_plan()
    project.destroy()
