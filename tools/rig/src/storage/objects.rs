//! The objects that are stored. The same number and version always give the same bytes, so every read can be checked.

use bytes::Bytes;
use quorate_harness::noise::Noise;
use serde_json::{Value, json};

/// Generated objects. Each is a template whose `#` are replaced by random `digits` of its own.
pub(crate) struct Objects {
    templates: Vec<Template>,
    digits: Vec<u8>,
}

struct Template {
    prefix: String,
    text: Vec<u8>,
    holes: Vec<usize>,
}

impl Objects {
    /// Kubernetes' pods as JSON of 10 to 20 KB, from 500 deployments.
    pub(crate) fn pods() -> Objects {
        let templates = (0..).map(|seed| {
            let noise = &mut Noise(seed);
            let (namespace, name) = (words(noise, 1), words(noise, 3));
            Template::new(
                format!("/registry/pods/{namespace}/{name}-"),
                pod(noise, &namespace, &name).to_string(),
            )
        });
        let fitting = templates.filter(|template| (10_000..20_000).contains(&template.text.len()));
        Objects {
            templates: fitting.take(500).collect(),
            digits: HEXADECIMAL.into(),
        }
    }

    /// Values of this many bytes: an eighth is random digits, the rest is one of 16 texts.
    pub(crate) fn of_size(bytes: usize) -> Objects {
        let template = |seed| {
            let text = "#".repeat(bytes / 8) + &words(&mut Noise(seed), bytes);
            Template::new(format!("/registry/items/{seed}/"), text[..bytes].to_owned())
        };
        Objects {
            templates: (0..16).map(template).collect(),
            digits: HEXADECIMAL.into(),
        }
    }

    /// Values of this many random bytes, as encrypted ones are.
    pub(crate) fn random(bytes: usize) -> Objects {
        Objects {
            templates: vec![Template::new("/registry/secrets/".into(), "#".repeat(bytes))],
            digits: (0..=u8::MAX).collect(),
        }
    }

    /// The mean size of a value in bytes.
    pub(crate) fn mean_bytes(&self) -> u64 {
        let sizes = self.templates.iter().map(|template| template.text.len());
        (sizes.sum::<usize>() / self.templates.len()) as u64
    }

    /// The key of an object. Objects that follow each other have keys that are far apart.
    pub(crate) fn key(&self, number: u64) -> String {
        let scattered = number.wrapping_mul(0x9e37_79b1) & 0xffff_ffff;
        format!("{}{scattered:08x}", self.template(number).prefix)
    }

    pub(crate) fn value(&self, number: u64, version: u64) -> Bytes {
        let (template, mut noise) = (self.template(number), Noise(number << 8 | version));
        let mut value = template.text.clone();
        for hole in &template.holes {
            value[*hole] = noise.pick(&self.digits);
        }
        value.into()
    }

    fn template(&self, number: u64) -> &Template {
        &self.templates[number as usize % self.templates.len()]
    }
}

impl Template {
    fn new(prefix: String, text: String) -> Template {
        let holes = text.match_indices('#').map(|(at, _)| at).collect();
        Template {
            prefix,
            text: text.into(),
            holes,
        }
    }
}

fn pod(noise: &mut Noise, namespace: &str, name: &str) -> Value {
    let containers: Vec<Value> = (0..noise.pick(&[2, 3, 4, 5])).map(|_| container(noise)).collect();
    let running = |container: &Value| {
        json!({
            "name": container["name"], "image": container["image"], "imageID": format!("sha256:{DIGEST}"),
            "containerID": format!("containerd://{DIGEST}"), "ready": true, "started": true, "restartCount": 0,
            "state": {"running": {"startedAt": TIME}},
        })
    };
    let condition = |kind| json!({"type": kind, "status": "True", "lastTransitionTime": TIME});
    let status = json!({
        "phase": "Running", "podIP": "fd00::####:####", "hostIP": "fd01::###", "startTime": TIME,
        "conditions": (["Initialized", "Ready", "ContainersReady", "PodScheduled"].map(condition)),
        "containerStatuses": Vec::from_iter(containers.iter().map(running)),
    });
    let spec = json!({
        "containers": containers, "nodeName": "node-####", "serviceAccountName": name,
        "restartPolicy": "Always", "dnsPolicy": "ClusterFirst", "terminationGracePeriodSeconds": 30,
    });
    let managed = |manager, part| json!({"manager": manager, "time": TIME, "fieldsV1": fields(part)});
    let metadata = json!({
        "name": format!("{name}-########"), "namespace": namespace, "uid": UID, "creationTimestamp": TIME,
        "labels": {"app.kubernetes.io/name": name, "pod-template-hash": "##########"},
        "annotations": {"checksum/config": DIGEST},
        "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": name, "uid": UID}],
        "managedFields": [managed("kube-controller-manager", &spec), managed("kubelet", &status)],
    });
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": status})
}

fn container(noise: &mut Noise) -> Value {
    let variables = noise.pick(&[8, 12, 16, 20]);
    let variable = |_| {
        let value = noise.pick(&["true", "####", "https://@.svc.cluster.local:####", "@", UID]);
        json!({"name": words(noise, 3).to_uppercase(), "value": value.replace('@', &words(noise, 2))})
    };
    let env = Vec::from_iter((0..variables).map(variable));
    let probe =
        json!({"httpGet": {"path": "/healthz", "port": 8080}, "periodSeconds": 10, "failureThreshold": 3});
    let resources = json!({"cpu": "##0m", "memory": "###Mi"});
    json!({
        "name": words(noise, 2), "image": format!("images.example/{}:v#.##", words(noise, 2)), "env": env,
        "livenessProbe": probe, "readinessProbe": probe, "resources": {"limits": resources, "requests": resources},
        "volumeMounts": [{"name": "api-access", "mountPath": "/var/run/secrets/kubernetes.io/serviceaccount"}],
        "terminationMessagePath": "/dev/termination-log", "imagePullPolicy": "IfNotPresent",
    })
}

/// The shape of a value, as Kubernetes notes it in `managedFields`.
fn fields(value: &Value) -> Value {
    let parts = match value {
        Value::Object(named) => Vec::from_iter(named.iter().map(|(name, part)| (format!("f:{name}"), part))),
        Value::Array(listed) => {
            let name = |part: &Value| format!("k:{{\"name\":{}}}", part["name"]);
            Vec::from_iter(listed.iter().map(|part| (name(part), part)))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Vec::new(),
    };
    parts
        .into_iter()
        .map(|(name, part)| (name, fields(part)))
        .collect()
}

fn words(noise: &mut Noise, count: usize) -> String {
    let words = Vec::from_iter(WORDS.split(' '));
    Vec::from_iter((0..count).map(|_| noise.pick(&words))).join("-")
}

const WORDS: &str = "account admin agent alert archive backend basket broker bucket build cache cart chart client \
    cluster console cursor delivery device digest driver feed filter fleet front health history index invoice ledger \
    limit login market merge mirror monitor offer parcel planner policy portal profile quota ranking region relay \
    replica review runner sample schema sensor shard signal storage survey tenant ticket trace upload vault wallet";
const HEXADECIMAL: &str = "0123456789abcdef";
const TIME: &str = "2026-0#-1#T0#:##:##Z";
const UID: &str = "########-####-####-####-############";
const DIGEST: &str = "################################################################";
