//! Users who change the cluster at random. Each seed enables only some kinds and actions, so that those meet often.

mod request;
mod resources;
mod workloads;

use crate::kinds::{self, Kind};
use crate::nodes::up_to_seconds;
use crate::objects::{Object, Objects};
use crate::world::World;
use kybern_client::write::{Propagation, Writer};
use kybern_fuzz::Random;
use kybern_json::{Value, json};
use request::{Request, Verb};
use std::cell::RefCell;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The namespaces of the users.
pub(crate) const NAMESPACES: [&str; 2] = ["shop", "lab"];
/// The key of the `NoExecute` taint that users set.
pub(crate) const MAINTENANCE_TAINT: &str = "example.com/maintenance";
const USER_COUNT: usize = 2;
/// The number of attempts at requests that must succeed, one second apart.
const MAX_ATTEMPTS: usize = 120;

/// A function that returns the requests of one step, or `None` if the cluster has nothing to apply it to.
type Action = fn(&mut Choices<'_>) -> Option<Vec<Request>>;

/// The actions that a seed may enable, with their weights.
const ACTIONS: &[(Action, usize)] = &[
    (workloads::roll_out, 4),
    (workloads::scale, 3),
    (workloads::pause, 1),
    (workloads::delete_pod, 2),
    (workloads::release_pod, 1),
    (workloads::evict_pods, 2),
    (workloads::drain_node, 1),
    (workloads::taint_node, 1),
    (workloads::delete_node, 1),
    (resources::create_service, 2),
    (resources::create_volume, 2),
    (resources::create_owners, 2),
    (resources::upgrade_operator, 2),
    (resources::set_quota, 1),
    (resources::protect, 2),
    (resources::delete_object, 4),
    (resources::delete_namespace, 1),
];

/// The inputs of an action.
struct Choices<'a> {
    random: &'a mut Random,
    objects: &'a Objects,
    workload_kinds: &'a [Kind],
}

impl<'a> Choices<'a> {
    /// Returns the objects of these kinds that are cluster-scoped or belong to the users.
    fn existing(&self, kinds: &[Kind]) -> Vec<&'a Object> {
        let objects = self.objects;
        let all = kinds.iter().flat_map(|kind| objects.of(*kind));
        all.filter(|object| object.namespace.is_empty() || NAMESPACES.contains(&object.namespace.as_str())).collect()
    }
    fn object(&mut self, kinds: &[Kind]) -> Option<&'a Object> {
        let objects = self.existing(kinds);
        objects.get(self.random.below(objects.len())).copied()
    }
    fn namespace(&mut self) -> &'static str {
        NAMESPACES[usize::from(self.random.one_in(4))]
    }
    /// Returns one of `count` names, so that names are used again.
    fn name(&mut self, kind: Kind, count: usize) -> String {
        format!("{}{}", kind.name.to_lowercase(), self.random.below(count))
    }
    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        *self.random.choose(choices)
    }
}

/// The users of one run.
pub(crate) struct Users<'a> {
    world: &'a World,
    objects: &'a RefCell<Objects>,
    actions: Vec<Action>,
    workload_kinds: Vec<Kind>,
}

impl<'a> Users<'a> {
    pub(crate) fn new(world: &'a World, objects: &'a RefCell<Objects>) -> Self {
        let mut random = world.random();
        let mut actions = vec![workloads::create as Action; 3];
        actions.push(workloads::roll_out);
        for (action, weight) in ACTIONS.iter().filter(|_| random.one_in(2)) {
            actions.extend(std::iter::repeat_n(*action, *weight));
        }
        let workload_kinds = (0..=random.below(3)).map(|_| *random.choose(workloads::KINDS)).collect();
        Self { world, objects, actions, workload_kinds }
    }

    /// Creates the namespaces and policies.
    pub(crate) async fn prepare(&self) -> Result<(), String> {
        self.repeat_until_done(resources::missing_prerequisites).await
    }

    /// Performs random actions until `end`.
    pub(crate) async fn run(&self, end: Instant) {
        let user = |_| async move {
            let (mut random, writer) = (self.world.random(), Writer::new(self.world.admin(), "user", 0));
            let mut action: Action = workloads::create;
            while Instant::now() < end {
                let requests = self.choose_requests(action, &mut random);
                let is_hasty = requests.is_empty() || random.one_in(3);
                self.send(&writer, requests).await;
                sleep(up_to_seconds(&mut random, 12) / if is_hasty { 30 } else { 1 }).await;
                action = *random.choose(&self.actions);
            }
        };
        futures::future::join_all((0..USER_COUNT).map(user)).await;
    }

    /// Suspends CronJobs, raises quotas and serves all versions of the custom kind, so that the cluster can converge.
    /// All other obstacles stay, because removing them would hide a controller's missed wake-up.
    pub(crate) async fn finish(&self) -> Result<(), String> {
        self.repeat_until_done(|objects| {
            let cron_jobs = objects.of(kinds::CRON_JOB).filter(|job| !job.flag("spec.suspend"));
            let quotas = objects.of(kinds::QUOTA).filter(|quota| quota.text("spec.hard.pods") != "500");
            cron_jobs
                .map(|job| Request::patch_spec(job, json!({"suspend": true})))
                .chain(quotas.map(|quota| Request::patch_spec(quota, json!({"hard": {"pods": "500"}}))))
                .chain(resources::serve_all_versions(objects))
                // As in Kubernetes, a server with a late cache may have put objects into a removed namespace.
                .chain(resources::missing_prerequisites(objects))
                .collect()
        })
        .await
    }

    /// Lifts all protections, and deletes the namespaces.
    pub(crate) async fn clean_up(&self) -> Result<(), String> {
        self.repeat_until_done(|objects| {
            let protected = objects.all().filter(|object| object.is_protected());
            let namespaces = NAMESPACES.iter().filter_map(|name| objects.get(kinds::NAMESPACE, "", name));
            let deletions = namespaces.filter(|n| !n.is_deleted()).map(|n| Request::delete(n, Propagation::Background));
            protected.map(|object| resources::set_label(object, "protected", None)).chain(deletions).collect()
        })
        .await
    }

    fn choose_requests(&self, action: Action, random: &mut Random) -> Vec<Request> {
        let objects = self.objects.borrow();
        let mut requests = resources::missing_prerequisites(&objects);
        let mut choices = Choices { random, objects: &objects, workload_kinds: &self.workload_kinds };
        requests.extend(action(&mut choices).unwrap_or_default());
        requests
    }

    /// Sends requests one after the other, and returns the last error.
    async fn send(&self, writer: &Writer, requests: Vec<Request>) -> Option<String> {
        let (mut previous, mut last_error) = (Value::Null, None);
        for request in requests {
            if let Verb::Delete(options) = &request.verb {
                self.objects.borrow_mut().requested_deletions.extend(options.uid.clone());
            }
            let response = request.send(writer, &previous).await;
            previous = response.map_err(|error| last_error = Some(error.to_string())).unwrap_or_default();
        }
        last_error
    }

    async fn repeat_until_done(&self, remaining: fn(&Objects) -> Vec<Request>) -> Result<(), String> {
        let (writer, mut last_error) = (Writer::new(self.world.admin(), "user", 0), None);
        for _ in 0..MAX_ATTEMPTS {
            let requests = remaining(&self.objects.borrow());
            if requests.is_empty() {
                return Ok(());
            }
            last_error = self.send(&writer, requests).await;
            sleep(Duration::from_secs(1)).await;
        }
        Err(format!("a user's requests keep failing without a fault: {}", last_error.unwrap_or_default()))
    }
}
