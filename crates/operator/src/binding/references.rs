//! Finds every place where a pod spec gives a Secret to a container.
//!
//! `imagePullSecrets` is left out, because the kubelet reads that Secret again for each pull.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

/// The fields of a volume that name the Secret with which its driver mounts it.
const DRIVER_SECRETS: [&str; 9] = [
    "/azureFile/secretName",
    "/cephfs/secretRef/name",
    "/cinder/secretRef/name",
    "/csi/nodePublishSecretRef/name",
    "/flexVolume/secretRef/name",
    "/iscsi/secretRef/name",
    "/rbd/secretRef/name",
    "/scaleIO/secretRef/name",
    "/storageos/secretRef/name",
];
/// The lists of containers in a pod's spec and in its status.
const CONTAINER_LISTS: [(&str, &str); 3] = [
    ("initContainers", "initContainerStatuses"),
    ("containers", "containerStatuses"),
    ("ephemeralContainers", "ephemeralContainerStatuses"),
];

/// One use of a Secret by one container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecretReference {
    /// `None` stands for all keys.
    pub keys: Option<BTreeSet<String>>,
    /// The keys of an `envFrom` whose variables the container's `env` sets too, which takes precedence.
    pub overridden_keys: BTreeSet<String>,
    /// The prefix of an `envFrom`.
    pub prefix: String,
    /// Each source that follows in `envFrom`, and so takes precedence, with its prefix.
    pub later_sources: Vec<(EnvSource, String)>,
    pub mode: ReadMode,
    /// When the container last started.
    pub started: Option<Timestamp>,
    pub has_restarted: bool,
}

/// The object that an entry of `envFrom` names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EnvSource {
    Secret(String),
    ConfigMap(String),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadMode {
    /// The kubelet reads the Secret each time it starts the container.
    #[default]
    Variable,
    /// A file that the container cannot see change, because it is a `subPath` or the container runs only at the start.
    FixedFile,
    /// A file that the kubelet updates while the container runs.
    UpdatedFile,
    /// The driver of a volume reads the Secret once for the pod.
    Driver,
}

impl SecretReference {
    pub fn includes(&self, key: &str) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.contains(key))
    }

    /// Whether the application gets the Secret's value of `key`.
    pub fn delivers(&self, key: &str) -> bool {
        self.includes(key) && !self.overridden_keys.contains(key)
    }

    /// Each later source, with the key by which it would set the same variable as `key`.
    pub fn shadowing_keys(&self, key: &str) -> Vec<(EnvSource, String)> {
        let variable = format!("{}{key}", self.prefix);
        self.later_sources
            .iter()
            .filter_map(|(source, prefix)| {
                Some((source.clone(), variable.strip_prefix(prefix.as_str())?.to_owned()))
            })
            .collect()
    }
}

/// Returns the references of a pod or a pod template, by the name of the Secret.
pub fn references_of(pod: &Value) -> BTreeMap<&str, Vec<SecretReference>> {
    let (spec, mut found) = (&pod["spec"], BTreeMap::<_, Vec<_>>::new());
    for (list, statuses) in CONTAINER_LISTS {
        for container in items(&spec[list]) {
            let status = items(&pod["status"][statuses]).find(|status| status["name"] == container["name"]);
            let status = status.unwrap_or(&Value::Null);
            if list == "ephemeralContainers" && !status["state"]["terminated"].is_null() {
                continue;
            }
            let starts = ["/state/running", "/state/terminated", "/lastState/terminated"];
            let started = starts.iter().find_map(|state| parse_time(&status.pointer(state)?["startedAt"]));
            let has_restarted = status["restartCount"].as_u64().is_some_and(|count| count > 0);
            let runs_once = list == "initContainers" && container["restartPolicy"] != "Always";
            for (secret, keys, mode) in variables(container).chain(mounts(spec, container, runs_once)) {
                let is_env_from = mode == ReadMode::Variable && keys.is_none();
                let overridden_keys =
                    if is_env_from { keys_set_by_env(container, secret) } else { BTreeSet::new() };
                let (prefix, later_sources) =
                    if is_env_from { env_from_order(container, secret) } else { Default::default() };
                let reference = SecretReference {
                    keys,
                    overridden_keys,
                    prefix,
                    later_sources,
                    mode,
                    started,
                    has_restarted,
                };
                found.entry(secret).or_default().push(reference);
            }
        }
    }
    found
}

type NamedReference<'a> = (&'a str, Option<BTreeSet<String>>, ReadMode);

fn variables(container: &Value) -> impl Iterator<Item = NamedReference<'_>> {
    let whole = items(&container["envFrom"]).map(|source| &source["secretRef"]);
    let single = items(&container["env"]).map(|variable| &variable["valueFrom"]["secretKeyRef"]);
    whole.chain(single).filter_map(|selector| {
        let keys = selector["key"].as_str().map(|key| [key.to_owned()].into());
        Some((selector["name"].as_str()?, keys, ReadMode::Variable))
    })
}

/// The prefix of the last `envFrom` of `secret`, and each source after it with its prefix.
fn env_from_order(container: &Value, secret: &str) -> (String, Vec<(EnvSource, String)>) {
    let (mut own_prefix, mut later) = (String::new(), Vec::new());
    for source in items(&container["envFrom"]) {
        let prefix = source["prefix"].as_str().unwrap_or_default().to_owned();
        match (source["secretRef"]["name"].as_str(), source["configMapRef"]["name"].as_str()) {
            (Some(name), _) if name == secret => {
                own_prefix = prefix;
                later.clear();
            }
            (Some(name), _) => later.push((EnvSource::Secret(name.to_owned()), prefix)),
            (None, Some(name)) => later.push((EnvSource::ConfigMap(name.to_owned()), prefix)),
            (None, None) => {}
        }
    }
    (own_prefix, later)
}

fn keys_set_by_env(container: &Value, secret: &str) -> BTreeSet<String> {
    let source = items(&container["envFrom"]).find(|source| source["secretRef"]["name"] == secret);
    let prefix = source.and_then(|source| source["prefix"].as_str()).unwrap_or_default();
    // `$(NAME)` can expand to the Secret's value.
    let fixed =
        items(&container["env"]).filter(|it| it["value"].as_str().is_none_or(|text| !text.contains("$(")));
    fixed.filter_map(|it| Some(it["name"].as_str()?.strip_prefix(prefix)?.to_owned())).collect()
}

fn mounts<'a>(spec: &'a Value, container: &'a Value, runs_once: bool) -> Vec<NamedReference<'a>> {
    let mut found = Vec::new();
    for mount in items(&container["volumeMounts"]).chain(items(&container["volumeDevices"])) {
        let Some(volume) = items(&spec["volumes"]).find(|volume| volume["name"] == mount["name"]) else {
            continue;
        };
        let drivers = DRIVER_SECRETS.iter().filter_map(|field| volume.pointer(field)?.as_str());
        found.extend(drivers.map(|secret| (secret, None, ReadMode::Driver)));

        let sub_path = mount["subPath"].as_str().map(normalize_path).filter(|path| !path.is_empty());
        let is_fixed = runs_once || sub_path.is_some() || !mount["subPathExpr"].is_null();
        let mode = if is_fixed { ReadMode::FixedFile } else { ReadMode::UpdatedFile };
        let projected = items(&volume["projected"]["sources"]).map(|source| (&source["secret"], "name"));
        for (source, name) in projected.chain([(&volume["secret"], "secretName")]) {
            found.extend(source[name].as_str().map(|secret| (secret, mounted_keys(source, sub_path), mode)));
        }
    }
    found
}

fn mounted_keys(source: &Value, sub_path: Option<&str>) -> Option<BTreeSet<String>> {
    // `..data` is the kubelet's link to the directory with all files.
    let sub_path = sub_path.filter(|path| !path.starts_with(".."));
    if items(&source["items"]).next().is_none() {
        return sub_path.map(|key| [key.to_owned()].into());
    }
    let is_mounted = |item: &&Value| {
        let path = normalize_path(item["path"].as_str().unwrap_or_default());
        sub_path.is_none_or(|sub_path| std::path::Path::new(path).starts_with(sub_path))
    };
    let mounted = items(&source["items"]).filter(is_mounted);
    Some(mounted.filter_map(|item| Some(item["key"].as_str()?.to_owned())).collect())
}

fn normalize_path(path: &str) -> &str {
    let path = path.trim_start_matches("./").trim_end_matches('/');
    if path == "." { "" } else { path }
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub fn parse_time(text: &Value) -> Option<Timestamp> {
    text.as_str()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn describe(spec: &Value) -> Vec<String> {
        let pod = json!({ "spec": spec });
        let references = references_of(&pod).into_iter();
        let lines = references.flat_map(|(secret, references)| {
            references
                .into_iter()
                .map(move |it| format!("{secret} {:?} {:?}", it.mode, it.keys.map(Vec::from_iter)))
        });
        lines.collect()
    }

    #[test]
    fn a_mount_has_only_the_keys_of_its_items_and_its_sub_path() {
        let listed = json!([{"key": "ca.crt", "path": "tls/ca"}, {"key": "password", "path": "tlsx"}]);
        let spec = json!({
            "containers": [{"volumeMounts": [
                {"name": "all", "subPath": "./url"}, {"name": "all", "subPath": "."}, {"name": "all", "subPathExpr": "$(KEY)"},
                {"name": "listed", "subPath": "tls/"}, {"name": "listed"},
            ]}],
            "volumes": [
                {"name": "all", "secret": {"secretName": "a", "items": []}},
                {"name": "listed", "projected": {"sources": [{"secret": {"name": "b", "items": listed}}]}},
                {"name": "unmounted", "secret": {"secretName": "c"}},
            ],
        });
        let expected = [
            r#"a FixedFile Some(["url"])"#,
            "a UpdatedFile None",
            "a FixedFile None",
            r#"b FixedFile Some(["ca.crt"])"#,
            r#"b UpdatedFile Some(["ca.crt", "password"])"#,
        ];
        assert_eq!(describe(&spec), expected);
    }

    #[test]
    fn a_variable_overrides_the_same_key_of_env_from() {
        let pod = json!({"spec": {"containers": [{
            "envFrom": [{"prefix": "DB_", "secretRef": {"name": "db"}}],
            "env": [
                {"name": "DB_USER", "value": "app_a"},
                {"name": "PASSWORD", "value": "other"},
                {"name": "DB_URL", "value": "$(DB_URL)?sslmode=require"},
            ],
        }]}});
        let references = references_of(&pod).remove("db").unwrap();
        assert_eq!(["USER", "PASSWORD", "URL"].map(|key| references[0].delivers(key)), [false, true, true]);
    }

    #[test]
    fn only_a_later_env_from_with_a_matching_prefix_can_shadow_a_key() {
        let pod = json!({"spec": {"containers": [{"envFrom": [
            {"secretRef": {"name": "earlier"}},
            {"configMapRef": {"name": "earlier"}},
            {"prefix": "DB_", "secretRef": {"name": "db"}},
            {"prefix": "MAIL_", "secretRef": {"name": "mail"}},
            {"secretRef": {"name": "later"}},
            {"prefix": "DB_", "configMapRef": {"name": "db"}},
        ]}]}});
        let references = references_of(&pod).remove("db").unwrap();
        assert_eq!(
            references[0].shadowing_keys("PASSWORD"),
            [
                (EnvSource::Secret("later".to_owned()), "DB_PASSWORD".to_owned()),
                (EnvSource::ConfigMap("db".to_owned()), "PASSWORD".to_owned())
            ]
        );
    }

    #[test]
    fn only_an_init_container_that_keeps_running_sees_a_file_change() {
        let mounts = json!([{"name": "login"}]);
        let spec = json!({
            "initContainers": [{"volumeMounts": mounts}, {"restartPolicy": "Always", "volumeMounts": mounts}],
            "volumes": [{"name": "login", "secret": {"secretName": "db"}}],
        });
        assert_eq!(describe(&spec), ["db FixedFile None", "db UpdatedFile None"]);
    }
}
