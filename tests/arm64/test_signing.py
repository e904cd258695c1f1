"""The workflow's signing step and the manual's verification, with a local key in place of the workflow's identity."""

import os
import re
import subprocess
from pathlib import Path

import yaml
from release import ROOT

SIGNED = ["SHA256SUMS", "revolve-1.cdx.json", "revolve-1-image.tar", "revolve-1-image-arm64.tar"]


def succeeds(script: str, folder: Path, **variables: str) -> bool:
    path = f"{Path(os.environ['REVOLVE_TEST_COSIGN']).parent}:{os.environ['PATH']}"
    environment = {"PATH": path, "HOME": str(folder.parent), "COSIGN_PASSWORD": "", **variables}
    return subprocess.run(["/bin/bash", "-ec", script], cwd=folder, env=environment, check=False).returncode == 0


def test_a_signed_release_verifies_and_a_changed_one_does_not(tmp_path: Path) -> None:
    folder = tmp_path / "packages"
    folder.mkdir()
    for name in [*SIGNED[1:], "revolve_1_arm64.deb"]:
        (folder / name).write_text(name)
    assert succeeds("sha256sum -- * >SHA256SUMS; cd ..; cosign generate-key-pair", folder)

    steps = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]["draft"]["steps"]
    [signing] = [step["run"] for step in steps if "cosign sign-blob" in step.get("run", "")]
    local = {"COSIGN_KEY": "../cosign.key", "COSIGN_USE_SIGNING_CONFIG": "false", "COSIGN_TLOG_UPLOAD": "false"}
    assert succeeds(signing, folder, **local)
    assert sorted(file.name for file in folder.glob("*.sigstore.json")) == sorted(
        f"{it}.sigstore.json" for it in SIGNED
    )

    page = (ROOT / "docs/operate/deploy.md").read_text()
    [documented] = re.findall(r"```sh\n(cosign verify-blob.*?)```", page, re.DOTALL)
    verify = re.sub(r"--certificate-identity \S+", "--key ../cosign.pub --insecure-ignore-tlog", documented)
    verify = re.sub(r"--certificate-oidc-issuer \S+", "", verify)
    for name in SIGNED:
        assert succeeds(verify.split("&&")[0].replace("SHA256SUMS", name), folder)
    assert succeeds(verify, folder)
    (folder / "revolve_1_arm64.deb").write_text("changed")
    assert not succeeds(verify, folder)
    assert succeeds("sha256sum revolve_1_arm64.deb >SHA256SUMS", folder)
    assert not succeeds(verify, folder)
