"""The life cycle of managed resources."""

import json
import re
from pathlib import Path

import pytest
from servers import eventually

# For each kind: its noun and name on the command line, and a change of its spec.
KINDS = {
    "revolve_identity.orders": ("identity", "orders", {"autonomy": "semi-autonomous"}),
    "revolve_target.main": ("target", "pg-main", {"breakGlassRoles": []}),
    "revolve_credential.orders": ("credential", "orders-db", {"onLeak": "revoke"}),
    "revolve_schedule.orders": ("schedule", "orders-db", {"policy": {"maxAttempts": 3}}),
    "revolve_store.vault": ("store", "vault", {}),
    "revolve_notification.chat": ("notification", "chat", {"repeatEvery": "2h"}),
    "revolve_lease_template.report": ("template", "report", {"may": {"read": ["public.orders"]}}),
    "revolve_consumer.audit": ("consumer", "audit", {"required": True}),
    "revolve_policy.closed": (
        "policy",
        "closed",
        {"policy": 'forbid (principal, action == Action::"call", resource);'},
    ),
    "revolve_sign_in.company": ("sign-in", "company", {"roles": {"platform": "operator", "all": "admin"}}),
    "revolve_freeze.sale": ("freeze", "sale", {"dates": [{"from": "2098-01-01"}]}),
}
IMPORTS = "".join(f'import {{\nto = {address}\nid = "{name}"\n}}\n' for address, (_, name, _) in KINDS.items())


@pytest.fixture
def every_kind(project):
    assert len(KINDS) == len(json.loads(project.revolve("schema"))["properties"]["kind"]["enum"])
    project.env["TF_VAR_url"] = project.env["REVOLVE_ADDR"].split(",")[0]
    project.write(project.quick_start, Path(__file__).with_name("other_kinds.tf").read_text())
    project.edit('cron = "0 9 * * 1", time_zone = "Europe/Prague"', 'every = "720h"')
    assert "Warning" not in project.tofu("plan")
    project.apply()
    project.assert_empty_plan()
    return project


def test_quick_start_has_no_drift_after_rotations_and_its_logins_outlive_a_destroy(project):
    output = project.apply()
    assert "4 added" in output and "no schedule" not in output
    project.assert_empty_plan()
    readme_example = (Path(__file__).parents[3] / "examples/quickstart.yaml").read_text()
    project.revolve(
        "plan", "--compare-only", "-f", "-", input=readme_example.replace("5432", str(project.postgres.port))
    )
    first = project.login()
    project.revolve("rotate", "orders-db")
    second = project.login()
    assert first != second
    project.assert_empty_plan()
    project.tofu("plan", "-refresh-only", "-detailed-exitcode")

    assert "leaves its login working" in project.destroy()
    assert project.revolve("export") == ""
    assert project.postgres.accepts(*first) and project.postgres.accepts(*second)


def test_drift_of_every_kind_is_detected_and_corrected(every_kind):
    project, declared = every_kind, every_kind.revolve("export")
    for noun, name, spec in KINDS.values():
        project.change_outside(noun, name, **spec)
    project.change_outside("store", "vault", params={"url": project.env["TF_VAR_url"], "mount": "other"})
    assert project.plan() == dict.fromkeys(KINDS, "update")
    project.tofu("apply", "plan")
    assert project.revolve("export") == declared
    project.assert_empty_plan()

    state = project.read("terraform.tfstate")
    project.destroy()
    assert project.revolve("export") == ""
    (project.directory / "terraform.tfstate").write_text(state)
    assert project.plan() == dict.fromkeys(KINDS, "create")


def test_every_kind_is_imported_without_a_change(every_kind):
    project, declared = every_kind, every_kind.revolve("export")
    project.tofu("state", "rm", *KINDS)
    assert 'import it with the id "orders"' in project.apply(status=1)
    project.write(re.sub(r".*(_wo\b|_wo_version|initial_rotation).*", "", project.read("main.tf")), IMPORTS)
    assert "11 imported, 0 added, 0 changed" in project.apply()
    project.assert_empty_plan()

    project.tofu("state", "rm", *KINDS)
    project.write(project.preamble, IMPORTS)
    project.tofu("plan", "-generate-config-out=generated.tf")
    assert "11 imported, 0 added, 0 changed" in project.apply()
    assert project.revolve("export") == declared
    project.change_outside("credential", "orders-db", onLeak="revoke")
    assert "1 changed" in project.apply()
    assert project.revolve("export") == declared


def test_imported_resource_may_depend_on_an_unknown_value(project):
    project.apply()
    project.tofu("state", "rm", "revolve_credential.orders")
    project.tofu("import", "revolve_credential.orders", "orders-db")
    project.write(project.quick_start, 'resource "terraform_data" "user" { input = "orders_b" }')
    project.edit('"orders_b"]', "terraform_data.user.output]")
    project.apply()
    project.assert_empty_plan()


def test_arguments_are_removed_ignored_and_renamed(project):
    project.apply()
    project.edit('break_glass_roles  = ["orders"]', 'labels = { team = "platform" }')
    project.edit('name             = "orders-db"', 'name = "weekly"')
    project.edit('"team-payments"', '"team-orders"\nlifecycle { ignore_changes = [purpose, autonomy] }')
    project.change_outside("identity", "orders", purpose="edited", autonomy="autonomous")
    login = project.login()
    assert "1 added, 2 changed, 1 destroyed" in project.apply()
    project.assert_empty_plan()
    assert not project.query("target", "get", "pg-main")["spec"].get("breakGlassRoles")
    spec = project.query("identity", "get", "orders")["spec"]
    assert (spec["owner"], spec["purpose"], spec["autonomy"]) == ("team-orders", "edited", "autonomous")
    assert project.login() == login


def test_saved_plan_does_not_overwrite_a_later_edit(project):
    project.apply()
    project.edit("team-payments", "team-orders")
    project.plan()
    project.change_outside("identity", "orders", purpose="edited")
    assert "plan again" in project.tofu("apply", "plan", status=1)
    assert project.query("identity", "get", "orders")["spec"]["purpose"] == "edited"


def test_an_undeclared_review_date_is_not_drift(project):
    project.apply()
    project.change_outside("identity", "orders", reviewBy="2098-01-01")
    project.tofu("plan", "-detailed-exitcode")


def test_other_owners_are_removed_with_their_argument_and_kept_if_never_declared(project):
    consumer = 'resource "revolve_consumer" "all" {\nname = "all"\nowner = "a"\nsubscription = { all = true }\n%s\n}'
    for argument, expected in [('other_owners = ["b"]', ["b"]), ("", None)]:
        project.write(project.preamble, consumer % argument)
        project.apply()
        assert project.query("consumer", "get", "all")["spec"].get("otherOwners") == expected
    project.change_outside("consumer", "all", otherOwners=["b"])
    project.tofu("plan", "-detailed-exitcode")


def test_mistakes_fail_in_the_plan(project):
    project.apply()
    for old, new, message in [
        ("0 9 * * 1", "0 25 * * 1", "cron"),
        ("purpose ", 'review_by = "soon"\npurpose ', "review_by: `soon` is not a date"),
        ("purpose ", 'review_by = "2001-01-01"\npurpose ', "`review_by`"),
        ("alternating-users", "alternating", "must be one of"),
        ('"postgres"', '"postgress"', "postgress"),
        ("orders_b", "orders_c", "adopt_password_wo"),
        ("secrets_wo_version = 1", "", "Missing secrets_wo_version"),
    ]:
        project.write(project.quick_start.replace(old, new))
        assert message in project.tofu("plan", status=1).split("Error:")[1]
    project.write(project.quick_start)
    project.env["REVOLVE_ADDR"] = project.env["REVOLVE_ADDR"].split(",")[0]
    assert "no node responded" in project.tofu("plan", status=1)


def test_problems_at_the_target_are_reported_with_their_fix(project):
    project.postgres.sql("ALTER ROLE revolve NOCREATEROLE")
    project.write(project.quick_start, 'provider "revolve" { rotation_wait = "1s" }')
    output = project.apply(status=1)
    assert "CREATEROLE" in output and "revolve rotation get" in output


def test_destroy_does_not_end_the_login_of_a_consumer_that_has_not_switched(project):
    project.write(project.quick_start, project.consumer, 'provider "revolve" { rotation_wait = "10s" }')
    project.edit("subscription =", "depends_on = [revolve_schedule.orders]\nsubscription =")
    project.apply()
    login = project.login()
    eventually(lambda: not project.query("credential", "get", "orders-db")["status"]["rotation"])
    project.revolve("schedule", "trigger", "orders-db")
    eventually(lambda: project.login() != login)
    project.edit('"10s"', '"0s"')
    assert "may still use the old login" in project.destroy(status=1)
    assert project.postgres.accepts(*login)

    project.revolve("consumer", "waive", "orders-api", "--reason", "it no longer runs")
    project.edit('"0s"', '"1m"')
    login = project.login()
    project.destroy()
    assert project.postgres.accepts(*login)


@pytest.mark.parametrize("project", ["mutual-tls"], indirect=True)
def test_certificates_come_from_the_environment_or_from_arguments(project):
    project.apply()
    assert project.postgres.accepts(*project.login())
    certificate, key = project.env.pop("REVOLVE_CLIENT_CERT"), project.env.pop("REVOLVE_CLIENT_KEY")
    assert "certificate" in project.tofu("plan", status=1)
    authority = project.env.pop("REVOLVE_CACERT")
    arguments = f'client_cert_file = "{certificate}"\nclient_key_file = "{key}"'
    project.write(project.quick_start, 'provider "revolve" {', arguments, "}")
    assert "Code: tls" in project.tofu("plan", status=1)
    project.edit(arguments, f'{arguments}\nca_cert_file = "{authority}"')
    project.assert_empty_plan()
