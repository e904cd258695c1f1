//! Compares the fields that the operator knows with the API server's own schema of a pod.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::world::{World, merged, wait_for};

/// The fields that mention a Secret, but give none to a running pod.
const NOT_READ_BY_PODS: [&str; 2] = ["imagePullSecrets", "volumes.cephfs.secretFile"];

pub async fn every_field_of_a_pod_that_names_a_secret_is_known(world: &World) {
    let (app, pods) = (world.app("fields", 2).await, pods_by_field());
    let schemas = world.api.call("GET", "/openapi/v3/api/v1")["components"]["schemas"].take();
    let mut fields = BTreeSet::new();
    collect_secret_fields(&schemas, &schemas["io.k8s.api.core.v1.PodSpec"], "", &mut fields);
    let known = BTreeSet::from_iter(pods.keys().cloned().chain(NOT_READ_BY_PODS.map(String::from)));
    assert_eq!(
        fields, known,
        "teach crates/operator/src/binding/references.rs the new fields, and add them here"
    );

    let names = BTreeSet::from_iter(pods.keys().map(|field| format!("Pod/{}", field.to_lowercase())));
    for (field, mut spec) in pods {
        let name = field.to_lowercase();
        let ephemeral = spec.as_object_mut().unwrap().remove("ephemeralContainers");
        app.create("pods", json!({ "metadata": { "name": name }, "spec": spec }));
        if let Some(containers) = ephemeral {
            let patch = json!({ "spec": { "ephemeralContainers": containers } });
            app.patch_as("kubectl-debug", &format!("pods/{name}/ephemeralcontainers"), &patch);
        }
    }
    app.bind(&json!({}));
    let users = wait_for("all users", async || {
        let users = app.wait_for_binding("Ready RolledOut").await["workloads"].take();
        if users.as_array().unwrap().len() < names.len() { Err(users) } else { Ok(users) }
    });
    assert_eq!(users.await, json!(names));
}

/// Collects the paths of the fields that have "secret" in their name, their type, or a reference's description.
fn collect_secret_fields(schemas: &Value, schema: &Value, path: &str, found: &mut BTreeSet<String>) {
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        let element = property.get("items").unwrap_or(property);
        let reference =
            element.get("allOf").map_or(element, |all| &all[0])["$ref"].as_str().unwrap_or_default();
        let type_name = reference.rsplit('/').next().unwrap();
        let is_named_object =
            type_name.ends_with("ObjectReference") || reference.is_empty() && name.ends_with("Name");
        let description =
            if is_named_object { property["description"].as_str().unwrap_or_default() } else { "" };
        if format!("{name} {type_name} {description}").to_lowercase().contains("secret") {
            found.insert(format!("{path}{name}"));
        } else {
            collect_secret_fields(schemas, &schemas[type_name], &format!("{path}{name}."), found);
        }
    }
}

/// For each field, the spec of a pod that uses the Secret through it alone.
fn pods_by_field() -> BTreeMap<String, Value> {
    let (plain, secret) =
        (json!({ "containers": [{ "name": "plain", "image": "app" }] }), json!({ "name": "db" }));
    let mut pods = BTreeMap::new();
    let variable =
        json!({ "name": "A", "valueFrom": { "secretKeyRef": { "name": "db", "key": "password" } } });
    for list in ["containers", "initContainers", "ephemeralContainers"] {
        for (field, usage) in [
            ("env.valueFrom.secretKeyRef", json!({ "env": [variable] })),
            ("envFrom.secretRef", json!({ "envFrom": [{ "secretRef": secret }] })),
        ] {
            let container = merged(json!({ "name": "app", "image": "app" }), &usage);
            pods.insert(format!("{list}.{field}"), merged(plain.clone(), &json!({ list: [container] })));
        }
    }
    let iscsi = json!({ "targetPortal": "portal", "iqn": "iqn.2001-04.com.example:disk", "lun": 0, "secretRef": secret });
    for (field, source) in [
        ("azureFile.secretName", json!({ "shareName": "share", "secretName": "db" })),
        ("cephfs.secretRef", json!({ "monitors": ["monitor"], "secretRef": secret })),
        ("cinder.secretRef", json!({ "volumeID": "1", "secretRef": secret })),
        ("csi.nodePublishSecretRef", json!({ "driver": "smb.csi.k8s.io", "nodePublishSecretRef": secret })),
        ("flexVolume.secretRef", json!({ "driver": "example/smb", "secretRef": secret })),
        ("iscsi.secretRef", iscsi),
        ("projected.sources.secret", json!({ "sources": [{ "secret": secret }] })),
        ("rbd.secretRef", json!({ "monitors": ["monitor"], "image": "disk", "secretRef": secret })),
        (
            "scaleIO.secretRef",
            json!({ "gateway": "gateway", "system": "main", "volumeName": "disk", "secretRef": secret }),
        ),
        ("secret", json!({ "secretName": "db" })),
        ("storageos.secretRef", json!({ "volumeName": "disk", "secretRef": secret })),
    ] {
        let container = json!({ "name": "app", "image": "app", "volumeMounts": [{ "name": "data", "mountPath": "/data" }] });
        let volume = json!({ "name": "data", field.split('.').next().unwrap(): source });
        pods.insert(format!("volumes.{field}"), json!({ "containers": [container], "volumes": [volume] }));
    }
    pods
}
