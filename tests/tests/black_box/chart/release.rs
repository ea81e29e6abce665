//! A small stand-in for Kubernetes: it runs what `helm template` renders as processes.
//!
//! Pod N has the address 127.0.0.N, and its volumes are directories. So a test needs a network namespace of its own.

use std::{
    collections::BTreeMap,
    env,
    fs::{self, File},
    io::Write,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
};

use onceward_tests::{client::ApiClient, node::binary};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{WAIT_MAX, docs::ROOT, until};

/// Returns the objects of the release `onceward` in the namespace `shop`, or why Helm refuses the values.
pub fn render(values: &Value) -> Result<Vec<Value>, String> {
    render_chart(&format!("{ROOT}/cluster/chart"), values)
}

pub fn render_chart(chart: &str, values: &Value) -> Result<Vec<Value>, String> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    write!(file, "{values}").unwrap();
    let mut helm = Command::new("helm");
    helm.args(["template", "onceward", chart, "--namespace", "shop", "--values"]);
    helm.arg(file.path());
    Ok(serde_saphyr::from_multiple(&run(helm)?).unwrap())
}

/// Returns the standard output of a command, or all that it printed if it fails.
fn run(mut command: Command) -> Result<String, String> {
    let Output { status, stdout, stderr } = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if status.success() { Ok(text(stdout)) } else { Err(text([stdout, stderr].concat())) }
}

pub fn of_kind<'a>(objects: &'a [Value], kind: &str) -> Option<&'a Value> {
    objects.iter().find(|object| object["kind"] == kind)
}

fn named<'a>(objects: &'a [Value], kind: &str, name: &Value) -> &'a Value {
    objects.iter().find(|object| object["kind"] == kind && object["metadata"]["name"] == *name).unwrap()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no string"))
}

/// The process group of a container. Dropping this kills all its processes.
struct Container(Child);

impl Drop for Container {
    fn drop(&mut self) {
        // An error means that they are gone.
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}

pub struct HelmRelease {
    values: Value,
    objects: Vec<Value>,
    /// The keys and values of the Secret.
    pub secret: Value,
    pods: BTreeMap<u16, Container>,
    dir: TempDir,
}

impl HelmRelease {
    /// Starts all pods. `secret` is the existing Secret, if the values name one.
    pub fn install(values: Value, secret: Option<Value>) -> HelmRelease {
        let objects = render(&values).unwrap();
        let secret = secret.unwrap_or_else(|| of_kind(&objects, "Secret").unwrap()["stringData"].clone());
        let mut release =
            HelmRelease { values, objects, secret, pods: BTreeMap::new(), dir: tempfile::tempdir().unwrap() };
        // Argo CD runs the pre-upgrade hook on the first install too.
        release.run_job(&release.objects, "drain", "pre-upgrade").unwrap();
        release.scale();
        release
    }

    /// Changes one value as `helm upgrade` does: it runs the job, scales, and replaces the pods in turn if their
    /// template has changed. Returns whether it has. If the job fails, nothing changes, and the error is the job's log.
    pub async fn upgrade(&mut self, name: &str, value: Value) -> Result<bool, String> {
        let mut values = self.values.clone();
        values[name] = value;
        let objects = render(&values).unwrap();
        self.run_job(&objects, "drain", "pre-upgrade")?;
        let before = self.set()["template"].clone();
        (self.values, self.objects) = (values, objects);
        self.scale();
        let rolls = self.set()["template"] != before;
        for id in self.ids().into_iter().rev().filter(|_| rolls) {
            self.stop(id).await;
            self.start(id);
            self.wait_started(id).await;
        }
        until("the job succeeds again", WAIT_MAX, async || {
            self.run_job(&self.objects, "drain", "post-upgrade").is_ok()
        })
        .await;
        Ok(rolls)
    }

    /// Runs the job that applies the value `configuration`.
    pub fn apply(&self) -> Result<String, String> {
        self.run_job(&self.objects, "apply", "post-install")
    }

    fn run_job(&self, objects: &[Value], name: &str, hook: &str) -> Result<String, String> {
        let job = named(objects, "Job", &json!(format!("onceward-{name}")));
        assert!(text(&job["metadata"]["annotations"]["helm.sh/hook"]).contains(hook));
        let template = &job["spec"]["template"];
        run(self.command(template, 0, &template["spec"]["containers"][0]["command"]))
    }

    fn set(&self) -> &Value {
        &of_kind(&self.objects, "StatefulSet").unwrap()["spec"]
    }

    fn node_container(&self) -> &Value {
        &self.set()["template"]["spec"]["containers"][0]
    }

    pub fn ids(&self) -> Vec<u16> {
        let [first, count] = [&self.set()["ordinals"]["start"], &self.set()["replicas"]].map(|it| it.as_u64().unwrap());
        (first as u16..).take(count as usize).collect()
    }

    /// Starts the pods that are missing, and kills those that are too many. Their volumes stay.
    pub fn scale(&mut self) {
        let ids = self.ids();
        self.pods.retain(|id, _| ids.contains(id));
        for id in ids {
            if !self.pods.contains_key(&id) {
                self.start(id);
            }
        }
    }

    pub fn start(&mut self, id: u16) {
        let container = self.node_container();
        let words = json!([list(&container["command"]), list(&container["args"])].concat());
        let mut command = self.command(&self.set()["template"], id, &words);
        let log = File::create(self.pod_dir(id).join("log")).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log).process_group(0);
        self.pods.insert(id, Container(command.spawn().unwrap()));
    }

    /// Sends SIGTERM to the first process only, as Kubernetes does.
    pub async fn stop(&mut self, id: u16) {
        let mut pod = self.pods.remove(&id).unwrap();
        kill_process(Pid::from_child(&pod.0), Signal::TERM).unwrap();
        until("the pod ends", WAIT_MAX, async || pod.0.try_wait().unwrap().is_some()).await;
        assert!(pod.0.wait().unwrap().success(), "pod {id} did not stop in order");
    }

    pub fn kill(&mut self, id: u16) {
        self.pods.remove(&id).unwrap();
    }

    /// Starts the pod again with a new volume.
    pub fn lose_volume(&mut self, id: u16) {
        self.kill(id);
        fs::remove_dir_all(self.pod_dir(id).join("data")).unwrap();
        self.start(id);
    }

    /// Returns a pod's log since its last start.
    pub fn log(&self, id: u16) -> String {
        String::from_utf8_lossy(&fs::read(self.pod_dir(id).join("log")).unwrap()).into_owned()
    }

    /// Returns an API client for the pod, with the token stored under `key` in the Secret.
    pub fn api(&self, id: u16, key: &str) -> ApiClient {
        let port = &self.node_container()["ports"][0]["containerPort"];
        ApiClient::with_token(format!("http://127.0.0.{id}:{port}"), text(&self.secret[key]), [127, 0, 0, 1].into())
    }

    pub async fn passes(&self, id: u16, probe: &str) -> bool {
        let path = text(&self.node_container()[probe]["httpGet"]["path"]);
        self.api(id, "api.token").try_get(path).await.is_ok_and(|answer| answer.status == 200)
    }

    pub async fn wait_started(&self, id: u16) {
        until(&format!("pod {id} has started"), WAIT_MAX, async || self.passes(id, "startupProbe").await).await;
    }

    pub async fn wait_all_started(&self) {
        for id in self.ids() {
            self.wait_started(id).await;
        }
    }

    /// Runs a command in a pod, as `kubectl exec` does.
    pub fn exec(&self, id: u16, line: &str) -> Result<String, String> {
        let words = json!(line.split(' ').collect::<Vec<_>>());
        run(self.command(&self.set()["template"], id, &words))
    }

    fn pod_dir(&self, id: u16) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    /// Returns a command with the variables and volumes of a pod. Jobs use the id 0.
    fn command(&self, template: &Value, id: u16, words: &Value) -> Command {
        let container = &template["spec"]["containers"][0];
        let mut names = vec![
            (
                format!("onceward-{{id}}.{}.shop.svc.cluster.local", text(&self.set()["serviceName"])),
                "127.0.0.{id}".into(),
            ),
            // The Service always chooses pod 2.
            ("onceward.shop.svc.cluster.local".into(), "127.0.0.2".into()),
            ("0.0.0.0".into(), format!("127.0.0.{id}")),
        ];
        let mut files = Vec::new();
        for mount in list(&container["volumeMounts"]) {
            let volume = list(&template["spec"]["volumes"]).iter().find(|volume| volume["name"] == mount["name"]);
            let mut dir = self.pod_dir(id).join(text(&mount["name"]));
            match volume {
                None => assert_eq!(self.set()["volumeClaimTemplates"][0]["metadata"]["name"], mount["name"]),
                Some(volume) if volume["secret"].is_object() => files.push((dir.clone(), &self.secret)),
                Some(volume) if volume["configMap"].is_object() => {
                    files.push((dir.clone(), &named(&self.objects, "ConfigMap", &volume["configMap"]["name"])["data"]));
                }
                Some(volume) => dir = text(&volume["hostPath"]["path"]).into(),
            }
            fs::create_dir_all(&dir).unwrap();
            names.push((text(&mount["mountPath"]).into(), dir.to_str().unwrap().into()));
        }
        let local =
            |value: &Value| names.iter().fold(text(value).to_owned(), |text, (from, to)| text.replace(from, to));
        for (dir, contents) in files {
            for (name, content) in contents.as_object().unwrap() {
                // A running pod may be reading the file.
                fs::write(dir.join("new"), local(content)).unwrap();
                fs::rename(dir.join("new"), dir.join(name)).unwrap();
            }
        }

        let words: Vec<String> = list(words).iter().map(local).collect();
        assert!(!words.concat().contains("$$"), "Kubernetes would change this");
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdin(Stdio::null()).env_clear().env("PATH", self.path());
        for variable in list(&container["env"]) {
            let source = &variable["valueFrom"];
            let value = match (source["fieldRef"]["fieldPath"].as_str(), source["secretKeyRef"]["key"].as_str()) {
                (Some("metadata.name"), _) => format!("onceward-{id}"),
                // Without the label, the variable is empty. Only the nodes that join get a zone here, to have both
                // cases.
                (Some("metadata.labels['topology.kubernetes.io/zone']"), _) if id > 3 => format!("zone-{id}"),
                (Some("metadata.labels['topology.kubernetes.io/zone']"), _) => String::new(),
                (_, Some(key)) => text(&self.secret[key]).to_owned(),
                _ if source["configMapKeyRef"].is_object() && self.pods.is_empty() => continue,
                _ if source["configMapKeyRef"].is_object() => {
                    let reference = &source["configMapKeyRef"];
                    text(&named(&self.objects, "ConfigMap", &reference["name"])["data"][text(&reference["key"])])
                        .to_owned()
                }
                _ => local(&variable["value"]),
            };
            command.env(text(&variable["name"]), value);
        }
        command
    }

    /// A search path in which `onceward` is the program under test.
    fn path(&self) -> String {
        let link = self.dir.path().join("onceward");
        if !link.exists() {
            std::os::unix::fs::symlink(binary(), link).unwrap();
        }
        format!("{}:{}", self.dir.path().display(), env::var("PATH").unwrap())
    }
}

impl Drop for HelmRelease {
    fn drop(&mut self) {
        for id in self.pods.keys().filter(|_| std::thread::panicking()) {
            let log = self.log(*id);
            let lines: Vec<&str> = log.lines().collect();
            println!("--- pod {id}\n{}", lines[lines.len().saturating_sub(25)..].join("\n"));
        }
    }
}
