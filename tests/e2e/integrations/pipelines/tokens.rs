//! The claims that each platform puts into the token of a job on `main`.

use serde_json::{Value, json};

const ORGANISATION: &str = "9b1d4a60-3e2f-4d78-8c05-6a7f2e9b4d13";
const PROJECT: &str = "5f0c1e52-7a3b-4c19-9d64-2b8e6f1a0c37";
const OTHER_PROJECT: &str = "e47a90cc-12d5-4b86-a3f1-70c9d5e2b648";
const RUN: &str = "0c6b3d9e-84f2-47a1-b5c8-d19e0f7a2364";
const COMMIT: &str = "4d1f7be09a2c35e8b6d40f1a97c2e5b83a60d7f4";

pub struct Platform {
    /// The platform's heading in the guide.
    pub name: &'static str,
    /// The project id that the guide uses, and the id of another project.
    pub ids: [&'static str; 2],
    /// Builds the claims from a project's id and name.
    pub claims: fn(&str, &str) -> Value,
    /// A replacement in the claims that yields a job that must be rejected, such as one on another branch.
    pub other_job: Option<[&'static str; 2]>,
}

const BRANCH: Option<[&str; 2]> = Some(["main", "mine"]);
const NUMBERS: [&str; 2] = ["456789", "987654"];
const UUIDS: [&str; 2] = [PROJECT, OTHER_PROJECT];

pub const PIPELINES: [Platform; 7] = [
    Platform { name: "GitHub Actions", ids: NUMBERS, claims: github, other_job: BRANCH },
    Platform { name: "GitLab", ids: NUMBERS, claims: gitlab, other_job: Some(["heads", "tags"]) },
    Platform { name: "Bitbucket", ids: UUIDS, claims: bitbucket, other_job: BRANCH },
    Platform { name: "CircleCI", ids: UUIDS, claims: circleci, other_job: Some(["false", "true"]) },
    Platform { name: "Buildkite", ids: UUIDS, claims: buildkite, other_job: BRANCH },
    Platform { name: "Azure DevOps", ids: UUIDS, claims: azure, other_job: BRANCH },
    Platform {
        name: "Terraform Cloud",
        ids: ["ws-Qh7TzK2mVd9RxB4n", "ws-Lp3WcY8sJf5GnA6e"],
        claims: terraform,
        other_job: Some(["apply", "plan"]),
    },
];

pub const KUBERNETES: Platform =
    Platform { name: "Kubernetes", ids: UUIDS, claims: kubernetes, other_job: None };

pub fn github(id: &str, name: &str) -> Value {
    json!({
        "iss": "https://token.actions.githubusercontent.com", "aud": "revolve", "jti": RUN,
        "sub": format!("repo:shop@123456/{name}@{id}:ref:refs/heads/main"),
        "repository": format!("shop/{name}"), "repository_id": id,
        "repository_owner": "shop", "repository_owner_id": "123456",
        "ref": "refs/heads/main", "ref_type": "branch", "sha": COMMIT, "event_name": "schedule", "run_id": "8812",
        "job_workflow_ref": format!("shop/{name}/.github/workflows/nightly.yml@refs/heads/main"),
    })
}

fn gitlab(id: &str, name: &str) -> Value {
    json!({
        "iss": "https://gitlab.com", "aud": "revolve", "jti": RUN,
        "sub": format!("project_path:shop/{name}:ref_type:branch:ref:main"),
        "namespace_id": "123456", "namespace_path": "shop", "project_id": id, "project_path": format!("shop/{name}"),
        "ref": "main", "ref_type": "branch", "ref_path": "refs/heads/main", "ref_protected": "true",
        "pipeline_id": "8812", "pipeline_source": "schedule", "runner_id": 7, "sha": COMMIT,
    })
}

fn bitbucket(id: &str, _: &str) -> Value {
    json!({
        "iss": "https://api.bitbucket.org/2.0/workspaces/shop/pipelines-config/identity/oidc",
        "aud": [format!("ari:cloud:bitbucket::workspace/{ORGANISATION}"), "revolve"],
        "sub": format!("{{{id}}}:{{{RUN}}}"),
        "workspaceUuid": format!("{{{ORGANISATION}}}"), "repositoryUuid": format!("{{{id}}}"),
        "pipelineUuid": format!("{{{RUN}}}"), "stepUuid": format!("{{{RUN}}}"), "branchName": "main",
    })
}

fn circleci(id: &str, name: &str) -> Value {
    let origin = format!("github.com/shop/{name}");
    json!({
        "iss": format!("https://oidc.circleci.com/org/{ORGANISATION}"), "aud": "revolve",
        "sub": format!("org/{ORGANISATION}/project/{id}/user/{RUN}/vcs-origin/{origin}/vcs-ref/refs/heads/main"),
        "oidc.circleci.com/project-id": id, "oidc.circleci.com/context-ids": [RUN],
        "oidc.circleci.com/vcs-origin": origin, "oidc.circleci.com/vcs-ref": "refs/heads/main",
        "oidc.circleci.com/ssh-rerun": false,
    })
}

fn buildkite(id: &str, name: &str) -> Value {
    json!({
        "iss": "https://agent.buildkite.com", "aud": "revolve",
        "sub": format!("organization:shop:pipeline:{name}:ref:refs/heads/main:commit:{COMMIT}:step:report"),
        "organization_slug": "shop", "pipeline_slug": name, "pipeline_id": id,
        "build_number": 8812, "build_branch": "main", "build_commit": COMMIT, "step_key": "report", "job_id": RUN,
    })
}

fn azure(id: &str, name: &str) -> Value {
    json!({
        "iss": format!("https://vstoken.dev.azure.com/{ORGANISATION}"), "aud": "api://AzureADTokenExchange",
        "sub": format!("p://shop/{name}/nightly"), "jti": RUN,
        "org_id": ORGANISATION, "prj_id": id, "def_id": "12", "run_id": "8812", "rpo_id": RUN, "rpo_ver": COMMIT,
        "rpo_uri": format!("https://dev.azure.com/shop/{name}/_git/{name}"), "rpo_ref": "refs/heads/main",
    })
}

fn terraform(id: &str, name: &str) -> Value {
    let workspace = format!("organization:shop:project:Default Project:workspace:{name}");
    json!({
        "iss": "https://app.terraform.io", "aud": "revolve", "jti": RUN, "sub": format!("{workspace}:run_phase:apply"),
        "terraform_organization_id": "org-Vb2NxK7qRt4MzH9c", "terraform_organization_name": "shop",
        "terraform_workspace_id": id, "terraform_workspace_name": name, "terraform_full_workspace": workspace,
        "terraform_run_id": "run-Ds6PjW3yEu8LkF5a", "terraform_run_phase": "apply",
    })
}

fn kubernetes(id: &str, name: &str) -> Value {
    json!({
        "iss": "https://kubernetes.default.svc.cluster.local", "aud": ["revolve"], "jti": RUN,
        "sub": format!("system:serviceaccount:shop:{name}"),
        "kubernetes.io": {
            "namespace": "shop",
            "pod": { "name": "nightly-x7k2p", "uid": RUN },
            "serviceaccount": { "name": name, "uid": id },
        },
    })
}
