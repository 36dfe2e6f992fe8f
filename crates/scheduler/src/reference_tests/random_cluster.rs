//! Generates random nodes and pods as JSON.

use super::{HOST, ZONE};
use crate::event_loop::random_below;
use kybern_json::{Value, json};

/// A generator of random nodes and pods. The field is the state of its random number generator.
pub(super) struct RandomCluster(pub(super) u64);

impl RandomCluster {
    pub(super) fn below(&mut self, n: usize) -> usize {
        random_below(&mut self.0, n)
    }
    pub(super) fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }
    fn pick<'a>(&mut self, words: &[&'a str]) -> &'a str {
        words[self.below(words.len())]
    }

    pub(super) fn node(&mut self, i: usize) -> Value {
        let mut labels = json!({HOST: format!("n{i}"), ZONE: self.pick(&["z1", "z2", "z3"])});
        if !self.one_in(4) {
            labels["rack"] = json!(self.pick(&["r1", "r2", "r3", "r4"]));
        }
        if self.one_in(2) {
            labels["disk"] = json!(self.pick(&["ssd", "hdd"]));
        }
        let mut taints = Vec::new();
        if self.one_in(5) {
            taints.push(
                json!({"key": "k", "value": self.pick(&["a", "b"]), "effect": self.pick(&["NoSchedule", "NoExecute"])}),
            );
        }
        if self.one_in(4) {
            taints.push(json!({"key": "soft", "effect": "PreferNoSchedule"}));
        }
        let mut allocatable = json!({"cpu": (4 + self.below(12)).to_string(), "memory": ((4 + self.below(8)) << 30).to_string(),
            "pods": (4 + self.below(12)).to_string()});
        if self.one_in(3) {
            allocatable["example.com/gpu"] = json!("2");
        }
        let mut images = Vec::new();
        for image in ["web:1", "db:1"] {
            if self.one_in(3) {
                images.push(json!({"names": [image], "sizeBytes": (50 + self.below(1500)) << 20}));
            }
        }
        json!({"metadata": {"name": format!("n{i}"), "labels": labels},
            "spec": {"taints": taints, "unschedulable": self.one_in(12)},
            "status": {"allocatable": allocatable, "images": images}})
    }
    fn selector(&mut self) -> Value {
        match self.below(6) {
            0 => json!({}),
            1 => json!({"matchExpressions": [{"key": "tier", "operator": "Exists"}]}),
            2 => json!({"matchExpressions": [{"key": "app", "operator": "NotIn", "values": [self.pick(&["a", "b"])]}]}),
            3 => json!({"matchLabels": {"app": self.pick(&["a", "b", "c"]), "tier": self.pick(&["x", "y"])}}),
            _ => json!({"matchLabels": {"app": self.pick(&["a", "b", "c"])}}),
        }
    }
    fn topology_key(&mut self) -> &'static str {
        self.pick(&[HOST, ZONE, "rack"])
    }
    fn affinity_term(&mut self) -> Value {
        let mut term = json!({"topologyKey": self.topology_key(), "labelSelector": self.selector()});
        match self.below(5) {
            0 => term["namespaces"] = json!([self.pick(&["one", "two"])]),
            1 => term["namespaceSelector"] = json!({"matchLabels": {"team": self.pick(&["red", "blue"])}}),
            2 if self.one_in(2) => term["namespaceSelector"] = json!({}),
            _ => {}
        }
        term
    }
    fn affinity(&mut self) -> Value {
        let mut affinity = json!({});
        for affinity_field in ["podAffinity", "podAntiAffinity"] {
            if self.one_in(4) {
                let terms: Vec<Value> = (0..=self.below(2)).map(|_| self.affinity_term()).collect();
                affinity[affinity_field]["requiredDuringSchedulingIgnoredDuringExecution"] = json!(terms);
            }
            if self.one_in(4) {
                let terms: Vec<Value> = (0..=self.below(2))
                    .map(|_| json!({"weight": 1 + self.below(100), "podAffinityTerm": self.affinity_term()}))
                    .collect();
                affinity[affinity_field]["preferredDuringSchedulingIgnoredDuringExecution"] = json!(terms);
            }
        }
        let node_requirement = |random: &mut Self| match random.below(3) {
            0 => json!({"key": "disk", "operator": "In", "values": [random.pick(&["ssd", "hdd"])]}),
            1 => json!({"key": "rack", "operator": "Exists"}),
            _ => json!({"key": ZONE, "operator": "NotIn", "values": [random.pick(&["z1", "z2"])]}),
        };
        if self.one_in(5) {
            let terms: Vec<Value> =
                (0..=self.below(2)).map(|_| json!({"matchExpressions": [node_requirement(self)]})).collect();
            affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
                json!({"nodeSelectorTerms": terms});
        }
        if self.one_in(4) {
            let preferred = json!([
                {"weight": 1 + self.below(100), "preference": {"matchExpressions": [node_requirement(self)]}},
                {"weight": 1 + self.below(100), "preference": {"matchExpressions": [node_requirement(self)]}},
            ]);
            affinity["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] = preferred;
        }
        affinity
    }
    fn spread_constraint(&mut self) -> Value {
        let mut constraint = json!({"maxSkew": 1 + self.below(3), "topologyKey": self.topology_key(),
            "labelSelector": self.selector(), "whenUnsatisfiable": self.pick(&["DoNotSchedule", "ScheduleAnyway"])});
        if self.one_in(4) {
            constraint["nodeAffinityPolicy"] = json!("Ignore");
        }
        if self.one_in(3) {
            constraint["nodeTaintsPolicy"] = json!("Honor");
        }
        if constraint["whenUnsatisfiable"] == "DoNotSchedule" && self.one_in(4) {
            constraint["minDomains"] = json!(1 + self.below(4));
        }
        constraint
    }
    pub(super) fn pod(&mut self, name: &str) -> Value {
        let mut labels = json!({"app": self.pick(&["a", "b", "c"])});
        if self.one_in(2) {
            labels["tier"] = json!(self.pick(&["x", "y"]));
        }
        let mut containers = Vec::new();
        for _ in 0..=self.below(2) {
            let mut requests = json!({});
            if !self.one_in(3) {
                requests["cpu"] = json!((1 + self.below(3)).to_string());
            }
            if !self.one_in(3) {
                requests["memory"] = json!(((1 + self.below(8)) << 28).to_string());
            }
            if self.one_in(10) {
                requests["example.com/gpu"] = json!("1");
            }
            let mut container =
                json!({"image": self.pick(&["web:1", "db:1", "none:1"]), "resources": {"requests": requests}});
            if self.one_in(10) {
                container["ports"] = json!([{"hostPort": 80 + self.below(3), "protocol": "TCP"}]);
            }
            containers.push(container);
        }
        let mut spec = json!({"containers": containers, "affinity": self.affinity()});
        let constraint_count = if self.one_in(2) { self.below(3) } else { 0 };
        spec["topologySpreadConstraints"] =
            json!((0..constraint_count).map(|_| self.spread_constraint()).collect::<Vec<_>>());
        if self.one_in(3) {
            spec["tolerations"] = json!([{"key": "k", "operator": "Equal", "value": self.pick(&["a", "b"])}]);
        } else if self.one_in(8) {
            spec["tolerations"] = json!([{"operator": "Exists"}]);
        }
        if self.one_in(8) {
            spec["nodeSelector"] = json!({"disk": self.pick(&["ssd", "hdd"])});
        }
        let mut metadata =
            json!({"name": name, "uid": name, "namespace": self.pick(&["one", "two"]), "labels": labels});
        if self.one_in(12) {
            metadata["deletionTimestamp"] = json!("2030-01-01T00:00:00Z");
        }
        json!({"metadata": metadata, "spec": spec})
    }
}
