import json
import socket

import pytest

from github import action, guide_yaml, workflow
from servers import eventually


@pytest.fixture
def repository(repository, cluster):
    """The binary uses gRPC, which the proxy does not forward."""
    repository.addr = cluster.addr
    return repository


def write_target(path, name, team):
    metadata = {"name": name, "labels": {"team": team}}
    path.write_text(
        json.dumps({"apiVersion": "revolve/v1", "kind": "Target", "metadata": metadata, "spec": {"provider": "manual"}})
    )


def has_target(cluster, name):
    return f'"{name}"' in json.dumps(cluster.get("targets"))


def test_the_guides_workflow_plans_a_pull_request_and_applies_a_push(repository, cluster):
    write_target(repository.root / "revolve/partner.yaml", "partner", "shop")
    guide = guide_yaml("github-actions", "name: resources")
    assert "changes=true" in repository.run(guide, "pull_request")
    repository.lint()
    log = repository.run(workflow(action(command="apply", files="revolve")), "pull_request", succeeds=False)
    assert "auditor" in log
    assert not has_target(cluster, "partner")
    repository.run(guide, "push")
    assert has_target(cluster, "partner")
    assert "changes=false" in repository.run(guide, "pull_request")


def test_paths_are_literal_and_prune_removes_what_is_missing(repository, cluster):
    kept, pruned = "--help $(exit 1); 'a'.yaml", "pruned.yaml"
    write_target(repository.root / kept, "kept", "payments")
    write_target(repository.root / pruned, "pruned", "payments")
    steps = [
        action(command="apply", files=f"{kept}\n{pruned}"),
        action(command="plan", files=kept, prune="team=payments") | {"id": "plan"},
        {"run": "printenv PLAN | grep pruned", "env": {"PLAN": "${{ steps.plan.outputs.stdout }}"}},
        action(command="apply", files=kept, prune="team=payments"),
    ]
    repository.run(workflow(*steps), "push")
    assert has_target(cluster, "kept")
    assert not has_target(cluster, "pruned")


def test_an_invalid_file_fails_the_plan(repository):
    (repository.root / "revolve/broken.yaml").write_text("kind: [")
    assert "broken.yaml" in repository.run(workflow(action(command="plan", files="revolve")), "push", succeeds=False)


def test_the_guides_leak_check_fails_only_for_a_working_value(repository, cluster, proxy):
    lease = cluster.post("leases", identity="nightly-report", target="pg-main", role="readonly", task="leaked")
    proxy.secrets.add(lease["password"])
    (repository.root / "app.env").write_text(f"PASSWORD={lease['password']}\n")
    guide = guide_yaml("github-actions", "name: leaks")
    log = repository.run(guide, "push", succeeds=False)
    cluster.post("leases/end", id=lease["id"], reason="leaked")
    assert "app.env:1" in log
    assert "a leaked value may still work" in log
    eventually(lambda: not cluster.get("leases?open=true")["items"])
    repository.run(guide, "push")
    repository.lint()


def test_leak_check_takes_a_stored_token_and_can_accept_an_empty_report(repository, cluster, proxy):
    token = cluster.post("tokens", name="ci-scanner", role="scanner")["token"]
    proxy.secrets.add(token)
    (repository.root / ".secrets").write_text(f"REVOLVE_SCANNER_TOKEN={token}")
    inputs = {"command": "leak check", "files": "--report", "token": "${{ secrets.REVOLVE_SCANNER_TOKEN }}"}
    (repository.root / "--report").touch()
    repository.run(workflow(action(**inputs)))
    repository.run(workflow(action(**inputs, allow_empty=True)))


def test_leak_check_with_a_limited_token_is_incomplete_unless_that_is_accepted(repository, cluster, proxy):
    token = cluster.post("tokens", name="ci-limited", role="scanner", environments=["staging"])["token"]
    proxy.secrets.add(token)
    (repository.root / ".secrets").write_text(f"REVOLVE_SCANNER_TOKEN={token}")
    inputs = {"command": "leak check", "files": "build.log", "token": "${{ secrets.REVOLVE_SCANNER_TOKEN }}"}
    (repository.root / "build.log").write_text("nothing to see\n")
    assert "the check is incomplete" in repository.run(workflow(action(**inputs)), succeeds=False)
    repository.run(workflow(action(**inputs, allow_limited_token=True)))


def test_mutual_tls_verifies_the_node(repository, cluster):
    def restart(config_text):
        cluster.kill(3)
        config.write_text(config_text)
        cluster.start(3)
        eventually(is_listening)

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", cluster.ports[3])) == 0

    files = repository.home / "tls"
    cluster.cli("certificate", "issue", "ci", "--out", files)
    tls = {"client_cert": f"{files}/ci.pem", "client_key": f"{files}/ci.key"}
    repository.addr = f"https://127.0.0.1:{cluster.ports[3]}"
    write_target(repository.root / "revolve/secure.yaml", "secure", "shop")
    config = cluster.directory / "node-3.toml"
    original = config.read_text()
    restart(original.replace('client_tls = "off"', 'client_tls = "mutual"'))
    try:
        repository.run(workflow(action(lease="pg-main/readonly", cacert=f"{files}/ca.pem", **tls)))
        repository.run(workflow(action(command="plan", files="revolve", cacert=f"{files}/ca.pem", **tls)), "push")
        assert "certificate" in repository.run(workflow(action(lease="pg-main/readonly", **tls)), succeeds=False)
    finally:
        restart(original)
