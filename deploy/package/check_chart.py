"""Lints the chart and compares it with kustomize. `cargo xtask deploy` runs it, and validates what it renders.

Usage: check_chart.py BASE COMPLETE OUT, where the first two are what kustomize makes of those overlays.
"""

import shutil
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Any

import helm_python as helm
import yaml
from release import DEPLOY

COMPLETE = {part: {"enabled": True} for part in ("backup", "monitoring", "serviceAccount")}
CHANGED = {
    "image": {"repository": "registry.example/revolve", "tag": "1", "pullSecrets": [{"name": "registry"}]},
    "replicas": 5,
    "spread": False,
    "nodeSelector": {"disk": "fast"},
    "tolerations": [{"key": "secrets", "operator": "Exists"}],
    "storage": {"className": "fast"},
    "wrappedRootKey": {"enabled": True, "envSecret": "aws"},
    "clientTls": "server",
    "names": ["revolve.example"],
    "extraConfig": "[limits]\nconcurrent_steps = 8\n",
    "networkPolicy": False,
    "serviceAccount": {"enabled": True, "annotations": {"owner": "platform"}},
    "archive": {"url": "s3://logs/revolve", "region": "eu-central-1", "secret": "archive"},
    "backup": {"enabled": True, "keep": 3, "storage": {"className": "slow"}},
    "monitoring": {"enabled": True, "labels": {"release": "prometheus"}},
    "service": {"type": "NodePort", "nodePort": 30800},
    "ingress": {"enabled": True, "hosts": ["revolve.example"]},
    "operator": {"enabled": True, "watchNamespace": "shop"},
}


def _main(base: Path, complete: Path, out: Path) -> None:
    rendered = []
    with tempfile.TemporaryDirectory() as work:
        # Helm warns of each link in a chart; the copy has none.
        chart = shutil.copytree(DEPLOY / "helm/revolve", Path(work) / "revolve")
        cases: list[tuple[dict[str, Any], Path | None]] = [
            ({}, base),
            (COMPLETE, complete),
            (CHANGED, None),
            ({"trial": True}, None),
        ]
        for values, overlay in cases:
            rendered.append(_render(chart, values))
            ours = _resources(rendered[-1])
            if overlay:
                theirs = _resources(overlay.read_text())
                if different := [name for name in ours | theirs if ours.get(name) != theirs.get(name)]:
                    sys.exit(f"the chart and kustomize differ in {', '.join(different)}")
    out.write_text("\n---\n".join(rendered))


def _render(folder: Path, values: dict[str, Any]) -> str:
    report = helm.lint(folder, values, strict=True, kube_version="v1.31.0")
    if report["errors"]:
        sys.exit(f"helm lint: {report['errors']}")
    with helm.Chart.load(folder) as chart:
        files = chart.render(values, name="revolve", namespace="revolve")
    texts = [text.strip().removeprefix("---") for name, text in files.items() if name.endswith(".yaml")]
    return "\n---\n".join(filter(None, texts))


def _resources(text: str) -> dict[str, object]:
    """Return what each resource says, apart from how either tool restarts pods for a new configuration."""
    resources = {}
    for resource in yaml.safe_load_all(text):
        kind, name = resource["kind"], resource.pop("metadata")["name"]
        if "node.toml" in resource.get("data", {}):
            resources["node.toml"] = tomllib.loads(resource["data"]["node.toml"])
        elif kind != "Namespace":
            resources[f"{kind}/{name}"] = resource
    pod = resources["StatefulSet/revolve"]["spec"]["template"]
    pod["metadata"].pop("annotations", None)
    del pod["spec"]["volumes"][0]["configMap"]["name"]
    return dict(resources)


if __name__ == "__main__":
    _main(*map(Path, sys.argv[1:]))
