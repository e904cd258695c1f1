"""What the packages hold."""

import json
import sys
import zipfile
from pathlib import Path

import helm_python as helm
import manifests
import pytest
import yaml
from release import DEPLOY, ROOT, Addresses, PackError, run
from surroundings import DIST, PROGRAM, packed


def test_every_file_has_its_checksum() -> None:
    checked = run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=DIST).splitlines()
    assert len(checked) == len(list(DIST.iterdir())) - 1 == 13


def test_every_package_has_the_version_of_the_program() -> None:
    version = run(PROGRAM, "--version").split()[1].split("+")[0]
    assert [file.name for file in DIST.iterdir() if version not in file.name] == ["SHA256SUMS"]
    with helm.Chart.load(packed("*-chart.tgz")) as chart:
        assert f"{Addresses.read().image}:{version}" in chart.render()["revolve/templates/statefulset.yaml"]


def test_the_archive_runs_and_the_rpm_has_the_same_files(tmp_path: Path) -> None:
    run("tar", "-xf", packed("*-linux.tar.gz"), "-C", tmp_path, "--strip-components=1")
    assert run(tmp_path / "bin/revolve", "--version") == run(PROGRAM, "--version")
    files = {f"/usr/{file.relative_to(tmp_path)}" for file in tmp_path.rglob("*") if file.is_file()}
    assert {"/usr/share/man/man1/revolve-server.1.gz", "/usr/share/bash-completion/completions/revolve"} < files
    assert files < set(run("rpm", "--dbpath", tmp_path / "db", "-qlp", packed("*.rpm")).splitlines())


def test_the_clients_carry_the_licence() -> None:
    licence = (ROOT / "LICENSE").read_text()
    with zipfile.ZipFile(packed("*.whl")) as wheel:
        assert [wheel.read(name).decode() for name in wheel.namelist() if name.endswith("/LICENSE")] == [licence]
    assert run("tar", "-xOf", packed("revolve-client-*.tgz"), "package/LICENSE") == licence
    assert run("tar", "-xOf", packed("revolve-go-*"), "revolve-go/LICENSE") == licence
    assert run("tar", "-xOf", packed("revolve-action-*"), "LICENSE") == licence
    assert zipfile.Path(packed("terraform-provider-*"), "LICENSE").read_text() == licence


def test_the_sbom_lists_the_crates_of_the_program_and_not_of_its_tests() -> None:
    components = json.loads(packed("*.cdx.json").read_text())["components"]
    names = {component["name"] for component in components}
    assert {"openraft", "rustls", "revolve-model"} < names
    assert not {"proptest", "xtask"} & names


def test_addresses_are_set_once(tmp_path: Path) -> None:
    addresses = Addresses("https://git.example/revolve", "registry.example/revolve", "https://docs.example/", "Us")
    folder = manifests.publish(addresses, tmp_path)
    assert [file for file in folder.rglob("*.yaml") if manifests.LOCAL_IMAGE in file.read_text()] == []
    for file in ("prometheus", "kubernetes/monitoring", "helm/revolve/files"):
        rules = yaml.safe_load((folder / file / "rules.yaml").read_text())
        for rule in (rule for group in rules.get("spec", rules)["groups"] for rule in group["rules"]):
            link = f"https://docs.example/operate/alerts.md#{rule['alert'].lower()}"
            assert rule["annotations"]["runbook_url"] == link


def test_the_program_has_the_runbook_that_an_alert_names() -> None:
    for group in yaml.safe_load((DEPLOY / "prometheus/rules.yaml").read_text())["groups"]:
        for rule in group["rules"]:
            assert rule["alert"] in run(PROGRAM, *rule["annotations"]["runbook"].split()[1:])


@pytest.mark.parametrize("values", [{"replicas": 2}, {"clientTls": "off"}, {"backup": {"enable": True}}])
def test_the_chart_refuses_a_mistake(values: dict[str, object]) -> None:
    with helm.Chart.load(packed("*-chart.tgz")) as chart, pytest.raises(helm.HelmValuesError):
        chart.validate_schema(values)


def test_a_folder_with_files_is_not_packed_into() -> None:
    with pytest.raises(PackError, match="is not empty"):
        run(sys.executable, DEPLOY / "package/pack.py", PROGRAM, "--out", DIST)
