//! Checks the files in deploy/ with the tools that operators use: systemd, hadolint, docker compose, kubectl, Helm,
//! the Kubernetes schemas and promtool.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, bail, ensure};

use crate::cargo::{command_line, run_checked, test_env_dir, workspace_root};
use crate::package;
use crate::tools::catalog::DEPLOY_VENV;

/// The highest acceptable exposure score from `systemd-analyze security`, on its scale from 0 to 10.
const MAX_EXPOSURE_SCORE: f64 = 1.5;
/// The oldest Kubernetes version that supports the base manifests, and the newest whose schemas are available.
const KUBERNETES_VERSIONS: [&str; 2] = ["1.31", "1.37"];
const SYSTEMD_UNITS: [&str; 7] = [
    "systemd/revolve.service",
    "systemd/revolve-backup.service",
    "systemd/revolve-backup-check.service",
    "systemd/revolve-ledger.service",
    "systemd/revolve-worker.service",
    "agent/systemd/orders-agent.service",
    "gate/revolve-gate.service",
];
const PROMETHEUS_RULE_HEADER: &str = "\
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
    check_container(&tools)?;
    check_compose(&tools)?;
    check_kubernetes(&tools)?;
    SYSTEMD_UNITS.iter().try_for_each(|file| check_systemd_unit(file))?;
    check_prometheus_rules()
}

/// Wraps the alerts for the Prometheus operator, which kustomize cannot do.
pub fn write_prometheus_rule() -> Result<()> {
    let rules = std::fs::read_to_string(deploy_dir().join("prometheus/rules.yaml"))?;
    let lines = rules.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let wrapped = lines.fold(PROMETHEUS_RULE_HEADER.to_owned(), |text, line| text + "  " + line + "\n");
    Ok(std::fs::write(deploy_dir().join("kubernetes/monitoring/rules.yaml"), wrapped)?)
}

fn deploy_dir() -> PathBuf {
    workspace_root().join("deploy")
}

fn check_container(tools: &Path) -> Result<()> {
    let containerfile = deploy_dir().join("container/Containerfile");
    run_checked(Command::new(tools.join("hadolint")).arg(containerfile))?;
    let read = |path: &str| {
        std::fs::read_to_string(workspace_root().join(path))
            .with_context(|| format!("failed to read `{path}`"))
    };
    let (podman, docker) = (".containerignore", "deploy/container/Containerfile.dockerignore");
    ensure!(read(podman)? == read(docker)?, "`{podman}` and `{docker}` differ");
    println!("container: linted");
    Ok(())
}

fn check_compose(tools: &Path) -> Result<()> {
    for file in ["compose/compose.yaml", "agent/compose/compose.yaml"] {
        let file = deploy_dir().join(file);
        run_checked(
            Command::new(tools.join("docker-compose")).arg("--file").arg(file).args(["config", "--quiet"]),
        )?;
    }
    println!("compose: valid");
    Ok(())
}

fn check_kubernetes(tools: &Path) -> Result<()> {
    let mut files = Vec::new();
    for (overlay, dir) in
        [("base", "kubernetes/base"), ("complete", "kubernetes/complete"), ("agent", "agent/kubernetes")]
    {
        let dir = deploy_dir().join(dir);
        let rendered = capture_output(Command::new(tools.join("kubectl")).arg("kustomize").arg(&dir))?;
        let file = test_env_dir().join(format!("deploy-{overlay}.yaml"));
        std::fs::write(&file, &rendered.stdout)?;
        files.push(file);
    }
    let chart = test_env_dir().join("deploy-chart.yaml");
    capture_output(package::script_command("check_chart.py")?.args(&files[..2]).arg(&chart))
        .context("the chart check failed (if you changed the alerts, run `cargo xtask fix`)")?;
    files.push(chart);
    for version in KUBERNETES_VERSIONS {
        let mut validate = Command::new(tools.join("kubernetes-validate"));
        validate.args(["--strict", "--quiet", "--kubernetes-version", version]).args(&files);
        capture_output(&mut validate)?;
    }
    println!("kubernetes: overlays and chart agree, and are valid for {}", KUBERNETES_VERSIONS.join(" and "));
    Ok(())
}

fn check_systemd_unit(file: &str) -> Result<()> {
    let mut security = Command::new("systemd-analyze");
    security.args(["security", "--offline=true", "--no-pager"]).arg(deploy_dir().join(file));
    let output = capture_output(&mut security)?;
    let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(warnings.trim().is_empty(), "systemd reports problems in `{file}`:\n{warnings}");
    let text = String::from_utf8_lossy(&output.stdout);
    let score =
        parse_exposure_score(&text).with_context(|| format!("no exposure score in the output:\n{text}"))?;
    ensure!(
        score <= MAX_EXPOSURE_SCORE,
        "`{file}` has an exposure score of {score}; the limit is {MAX_EXPOSURE_SCORE}"
    );
    println!("{file}: exposure score {score} of 10");
    Ok(())
}

/// Parses the number in `→ Overall exposure level for revolve.service: 1.2 OK`.
fn parse_exposure_score(text: &str) -> Option<f64> {
    let (_, rest) = text.split_once("Overall exposure level for ")?;
    let (_, rest) = rest.split_once(": ")?;
    rest.split_whitespace().next()?.parse().ok()
}

fn check_prometheus_rules() -> Result<()> {
    let dir = deploy_dir().join("prometheus");
    capture_output(Command::new("promtool").args(["check", "rules"]).arg(dir.join("rules.yaml")))?;
    let tests = ["rules.test.yaml", "rules.days.test.yaml"].map(|name| dir.join(name));
    capture_output(Command::new("promtool").args(["test", "rules"]).args(tests))?;
    println!("prometheus: the rules are valid and pass their tests");
    Ok(())
}

/// Runs `command` and captures its output. If it fails, the error includes that output.
fn capture_output(command: &mut Command) -> Result<Output> {
    let output = command.output().with_context(|| format!("failed to start `{}`", command_line(command)))?;
    if !output.status.success() {
        let (stdout, stderr) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        bail!("`{}` failed with {}\n{stdout}{stderr}", command_line(command), output.status);
    }
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exposure_score_is_parsed_from_systemd_output() {
        let output = "  NAME  EXPOSURE\n\n→ Overall exposure level for revolve.service: 1.2 OK 🙂\n";
        assert_eq!(parse_exposure_score(output), Some(1.2));
        assert_eq!(parse_exposure_score("→ Overall exposure level for x.service: much"), None);
        assert_eq!(parse_exposure_score("Failed to load unit"), None);
    }
}
