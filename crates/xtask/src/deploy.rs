//! Checks the files in deploy/ with the tools that operators use: systemd, hadolint, docker compose, kubectl, Helm,
//! the Kubernetes schemas and promtool.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, bail, ensure};

use crate::cargo::{root, shown, succeed, test_env};
use crate::package;
use crate::tools::catalog::DEPLOY_VENV;

/// The highest acceptable exposure score from `systemd-analyze security`, on its scale from 0 to 10.
const MOST_EXPOSED: f64 = 1.5;
/// The oldest Kubernetes version that supports the base manifests, and the newest whose schemas are available.
const KUBERNETES: [&str; 2] = ["1.31", "1.37"];
const UNITS: [&str; 7] = [
    "systemd/revolve.service",
    "systemd/revolve-backup.service",
    "systemd/revolve-backup-check.service",
    "systemd/revolve-ledger.service",
    "systemd/revolve-worker.service",
    "agent/systemd/orders-agent.service",
    "gate/revolve-gate.service",
];
const PROMETHEUS_RULE: &str = "\
# `cargo xtask fix` writes this file from deploy/prometheus/rules.yaml.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: revolve
spec:
";

/// Runs every check. `systemd-analyze` and `promtool` must be installed.
pub fn check() -> Result<()> {
    let tools = DEPLOY_VENV.prepare()?;
    container(&tools)?;
    compose(&tools)?;
    kubernetes(&tools)?;
    UNITS.iter().try_for_each(|file| unit(file))?;
    rules()
}

/// Wraps the alerts for the Prometheus operator, which kustomize cannot do.
pub fn write_prometheus_rule() -> Result<()> {
    let rules = std::fs::read_to_string(deploy().join("prometheus/rules.yaml"))?;
    let lines = rules.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let wrapped = lines.fold(PROMETHEUS_RULE.to_owned(), |text, line| text + "  " + line + "\n");
    Ok(std::fs::write(deploy().join("kubernetes/monitoring/rules.yaml"), wrapped)?)
}

fn deploy() -> PathBuf {
    root().join("deploy")
}

fn container(tools: &Path) -> Result<()> {
    let containerfile = deploy().join("container/Containerfile");
    succeed(Command::new(tools.join("hadolint")).arg(containerfile))?;
    let read = |path: &str| {
        std::fs::read_to_string(root().join(path)).with_context(|| format!("failed to read `{path}`"))
    };
    let (podman, docker) = (".containerignore", "deploy/container/Containerfile.dockerignore");
    ensure!(read(podman)? == read(docker)?, "`{podman}` and `{docker}` differ");
    println!("container: linted");
    Ok(())
}

fn compose(tools: &Path) -> Result<()> {
    for file in ["compose/compose.yaml", "agent/compose/compose.yaml"] {
        let file = deploy().join(file);
        succeed(
            Command::new(tools.join("docker-compose")).arg("--file").arg(file).args(["config", "--quiet"]),
        )?;
    }
    println!("compose: valid");
    Ok(())
}

fn kubernetes(tools: &Path) -> Result<()> {
    let mut files = Vec::new();
    for (overlay, dir) in
        [("base", "kubernetes/base"), ("complete", "kubernetes/complete"), ("agent", "agent/kubernetes")]
    {
        let dir = deploy().join(dir);
        let rendered = answer(Command::new(tools.join("kubectl")).arg("kustomize").arg(&dir))?;
        let file = test_env().join(format!("deploy-{overlay}.yaml"));
        std::fs::write(&file, &rendered.stdout)?;
        files.push(file);
    }
    let chart = test_env().join("deploy-chart.yaml");
    answer(package::script("check_chart.py")?.args(&files[..2]).arg(&chart))
        .context("the chart check failed (if you changed the alerts, run `cargo xtask fix`)")?;
    files.push(chart);
    for version in KUBERNETES {
        let mut validate = Command::new(tools.join("kubernetes-validate"));
        validate.args(["--strict", "--quiet", "--kubernetes-version", version]).args(&files);
        answer(&mut validate)?;
    }
    println!("kubernetes: overlays and chart agree, and are valid for {}", KUBERNETES.join(" and "));
    Ok(())
}

fn unit(file: &str) -> Result<()> {
    let mut security = Command::new("systemd-analyze");
    security.args(["security", "--offline=true", "--no-pager"]).arg(deploy().join(file));
    let output = answer(&mut security)?;
    let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(warnings.trim().is_empty(), "systemd reports problems in `{file}`:\n{warnings}");
    let text = String::from_utf8_lossy(&output.stdout);
    let score = exposure(&text).with_context(|| format!("no exposure score in the output:\n{text}"))?;
    ensure!(score <= MOST_EXPOSED, "`{file}` has an exposure score of {score}; the limit is {MOST_EXPOSED}");
    println!("{file}: exposure score {score} of 10");
    Ok(())
}

/// Parses the number in `→ Overall exposure level for revolve.service: 1.2 OK`.
fn exposure(text: &str) -> Option<f64> {
    let (_, rest) = text.split_once("Overall exposure level for ")?;
    let (_, rest) = rest.split_once(": ")?;
    rest.split_whitespace().next()?.parse().ok()
}

fn rules() -> Result<()> {
    let dir = deploy().join("prometheus");
    answer(Command::new("promtool").args(["check", "rules"]).arg(dir.join("rules.yaml")))?;
    let tests = ["rules.test.yaml", "rules.days.test.yaml"].map(|name| dir.join(name));
    answer(Command::new("promtool").args(["test", "rules"]).args(tests))?;
    println!("prometheus: the rules are valid and pass their tests");
    Ok(())
}

/// Runs `command` and captures its output. If it fails, the error includes that output.
fn answer(command: &mut Command) -> Result<Output> {
    let output = command.output().with_context(|| format!("failed to start `{}`", shown(command)))?;
    if !output.status.success() {
        let (stdout, stderr) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        bail!("`{}` failed with {}\n{stdout}{stderr}", shown(command), output.status);
    }
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exposure_score_is_parsed_from_systemd_output() {
        let output = "  NAME  EXPOSURE\n\n→ Overall exposure level for revolve.service: 1.2 OK 🙂\n";
        assert_eq!(exposure(output), Some(1.2));
        assert_eq!(exposure("→ Overall exposure level for x.service: much"), None);
        assert_eq!(exposure("Failed to load unit"), None);
    }
}
