//! Simulates controllers on an in-memory API server, one write at a time, in random order.
//!
//! Steps that are concurrent in a real cluster are executed one after the other: a controller computes a plan (a list
//! of writes) and executes it, or a pod advances to its next state. Each test supplies a check that runs after every
//! write. The seed determines all steps, so failures can be reproduced.

use jiff::Timestamp;
use kybern_api::environment::{FixedClock, SystemIdGenerator};
use kybern_client::memory::MemoryApi;
use kybern_client::store::{Item, Store};
use kybern_client::transport::{MERGE_PATCH, Transport};
use kybern_client::write::{ObjectPath, Writer};
use kybern_client::{codec, typed};
use kybern_controller_manager::{definitions, extract_fns};
use kybern_json::{Value, json};
use kybern_reconcile::def::{ControllerDef, Key};
use kybern_reconcile::events::EventRecorder;
use kybern_reconcile::executor::{Executor, PlanFailure};
use kybern_reconcile::memory::Memory;
use kybern_reconcile::plan::{Plan, PlanStep};
use kybern_reconcile::steady_clock::SteadyClock;
use kybern_reconcile::view::{PlanContext, Source, View};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

use k8s_openapi::api::core::v1::Pod;

/// A finalizer that keeps a deleted pod until its simulated node has terminated it.
pub const GRACE_FINALIZER: &str = "sim.kybern.io/grace";
/// Pods with this image never become ready.
pub const BROKEN_IMAGE: &str = "broken";

/// A seeded random number generator (xorshift64*).
pub struct SeededRng(u64);

impl SeededRng {
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }
    /// Returns a number below `n`.
    pub fn below(&mut self, n: usize) -> usize {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        let high_bits = self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33;
        usize::try_from(high_bits).expect("31 bits") % n
    }
}

/// A check that runs after every write.
pub type Check<'c> = &'c dyn Fn(&MemoryApi);

pub struct Sim {
    pub api: MemoryApi,
    pub rng: SeededRng,
    pub now: Timestamp,
    defs: Vec<ControllerDef>,
    executor: Executor,
    writer: Writer,
    steady_clock: SteadyClock,
}

impl Sim {
    /// Creates a simulation that runs only the controllers named in `controllers`.
    pub fn new(seed: u64, controllers: &[&str]) -> Self {
        let api = MemoryApi::default();
        let transport: Arc<dyn Transport> = Arc::new(api.clone());
        let now = "2030-01-01T00:00:00Z".parse().expect("a time");
        let clock = Arc::new(FixedClock::new(now));
        let writer = Writer::new(transport, "sim", 0);
        // Events are not needed here, so the recorder is cancelled from the start.
        let cancelled_token = CancellationToken::new();
        cancelled_token.cancel();
        let recorder =
            EventRecorder::start(writer.clone(), "sim", clock.clone(), Arc::new(SystemIdGenerator), cancelled_token);
        Self {
            executor: Executor::new(writer.clone(), recorder, Arc::new(SystemIdGenerator)),
            defs: definitions().into_iter().filter(|d| controllers.contains(&d.name)).collect(),
            rng: SeededRng::new(seed),
            steady_clock: SteadyClock::new(clock),
            api,
            now,
            writer,
        }
    }

    pub async fn create<K: k8s_openapi::Resource>(&self, object: Value) {
        let resource = typed::resource::<K>();
        let namespace = if object["metadata"]["namespace"].is_null() { "" } else { "shop" };
        self.writer
            .create(ObjectPath { resource: &resource, namespace, name: "", subresource: "" }, &object)
            .await
            .expect("create");
    }

    pub async fn patch<K: k8s_openapi::Resource>(&self, name: &str, patch: Value) {
        let resource = typed::resource::<K>();
        let path = ObjectPath { resource: &resource, namespace: "shop", name, subresource: "" };
        self.writer.patch(path, MERGE_PATCH, &patch).await.expect("patch");
    }

    pub fn pods(&self) -> Vec<Value> {
        self.api.trees(&typed::resource::<Pod>())
    }

    /// Executes a number of random steps.
    pub async fn run_random_steps(&mut self, steps: usize, check: Check<'_>) {
        for _ in 0..steps {
            if self.rng.below(2) == 0 {
                let index = self.rng.below(self.defs.len());
                self.run_controller(index, check).await;
            } else {
                let pods = self.pods();
                if !pods.is_empty() {
                    let pod = pods[self.rng.below(pods.len())].clone();
                    self.advance_pod(&pod).await;
                    check(&self.api);
                }
            }
        }
    }

    /// Executes steps until nothing changes any more.
    pub async fn run_until_idle(&mut self, check: Check<'_>) {
        for _ in 0..400 {
            let writes_before = self.api.writes();
            self.run_random_steps(20, check).await;
            for index in 0..self.defs.len() {
                self.run_controller(index, check).await;
            }
            for pod in self.pods() {
                self.advance_pod(&pod).await;
                check(&self.api);
            }
            if self.api.writes() == writes_before {
                return;
            }
        }
        panic!("the simulation does not converge: {:#?}", self.pods());
    }

    /// Runs one controller for all its objects.
    async fn run_controller(&mut self, index: usize, check: Check<'_>) {
        let def = self.defs[index].clone();
        for key in self.keys(&def) {
            let view = View::new(self.sources(&def));
            let context = PlanContext {
                view: &view,
                now: self.now,
                steady_now: self.steady_clock.now(),
                failure: None,
                memory: &Memory::default(),
            };
            let plan = (def.plan)(&context, &key).expect("a plan");
            drop(view);
            self.execute(plan, check).await;
        }
    }

    async fn execute(&self, plan: Plan, check: Check<'_>) {
        for step in plan.flat_steps() {
            let single_steps = match step.clone() {
                PlanStep::Batch(actions) => actions.into_iter().map(PlanStep::Action).collect(),
                PlanStep::Groups(groups) => groups.into_iter().flatten().map(PlanStep::Action).collect(),
                other => vec![other],
            };
            for step in single_steps {
                let outcome = self.executor.execute(&Plan { steps: vec![step], ..Plan::none() }).await;
                check(&self.api);
                match outcome.failure {
                    None => {}
                    // An earlier status update in this plan changed the object's `resourceVersion`. The next plan will
                    // see the new one.
                    Some(PlanFailure::Stale(_)) => return,
                    Some(PlanFailure::Rejected(status)) => panic!("write rejected: {status}"),
                }
            }
        }
    }

    fn keys(&self, def: &ControllerDef) -> Vec<Key> {
        let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
        let objects = self.api.trees(&def.watches[0].resource);
        objects.iter().map(|o| Key::new(text(&o["metadata"]["namespace"]), text(&o["metadata"]["name"]))).collect()
    }

    fn sources(&self, def: &ControllerDef) -> Arc<[Source]> {
        let extract_fns = extract_fns(&self.steady_clock);
        let source = |resource: &kybern_client::transport::Resource| {
            let extract_fn = extract_fns.get(resource);
            let item = |tree: Value| {
                let object = codec::parse_object(tree.to_string().as_bytes()).expect("an object");
                let extract = extract_fn.map(|f| f(&object));
                Item { object, extract }
            };
            let store: Store = self.api.trees(resource).into_iter().map(item).collect();
            Source::Fixed(resource.clone(), store)
        };
        def.watches.iter().map(|w| source(&w.resource)).collect()
    }

    /// Advances a pod to its next state: bound, started, ready, or terminated if it is being deleted.
    async fn advance_pod(&self, pod: &Value) {
        let (resource, name) = (typed::resource::<Pod>(), pod["metadata"]["name"].as_str().expect("a name"));
        let (subresource, patch) = if !pod["metadata"]["deletionTimestamp"].is_null() {
            ("", json!({"metadata": {"finalizers": null}}))
        } else if pod["spec"]["nodeName"].is_null() {
            let affinity_pointer = "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution\
                /nodeSelectorTerms/0/matchFields/0/values/0";
            ("", json!({"spec": {"nodeName": pod.pointer(affinity_pointer).cloned().unwrap_or(json!("n1"))}}))
        } else if pod["status"]["phase"] != "Running" {
            ("status", json!({"status": {"phase": "Running"}}))
        } else if pod["status"]["conditions"].is_null() && pod["spec"]["containers"][0]["image"] != BROKEN_IMAGE {
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": "2029-12-31T00:00:00Z"});
            ("status", json!({"status": {"conditions": [ready]}}))
        } else {
            return;
        };
        let path = ObjectPath { resource: &resource, namespace: "shop", name, subresource };
        self.writer.patch(path, MERGE_PATCH, &patch).await.expect("patch the pod");
    }
}

/// Returns true if the pod is not being deleted.
pub fn is_not_deleting(pod: &Value) -> bool {
    pod["metadata"]["deletionTimestamp"].is_null()
}

/// Returns true if the pod is available.
pub fn is_available(pod: &Value) -> bool {
    is_not_deleting(pod) && !pod["status"]["conditions"].is_null()
}

pub fn image(pod: &Value) -> &str {
    pod["spec"]["containers"][0]["image"].as_str().unwrap_or_default()
}

/// Returns a template with `GRACE_FINALIZER`, so that a deleted pod disappears only in a later step.
pub fn template(image: &str) -> Value {
    json!({"metadata": {"labels": {"app": "web"}, "finalizers": [GRACE_FINALIZER]}, "spec": {"containers": [{"name": "c", "image": image}]}})
}
