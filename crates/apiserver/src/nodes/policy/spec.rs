//! Converts NetworkPolicies to rules in which each pod selector is replaced by a reference to a set of pod addresses.

use kybern_api::meta::selector::Selector;
use kybern_api::object::Object;
use kybern_api::tree;
use kybern_json::Value;
use kybern_wire::node::{PolicyBlock, PolicyPort, PolicyRule, PolicyRules};
use sha2::{Digest, Sha256};
use smol_str::SmolStr;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The namespaces in which a pod selector applies.
#[derive(Debug, Clone)]
pub(super) enum NamespaceScope {
    One(SmolStr),
    Matching(Selector),
}

/// Defines a set of pod addresses. If `port` is set, the set contains only the pods that have that named port, each
/// with its port number.
#[derive(Debug, Clone)]
pub(super) struct SetDef {
    pub(super) scope: NamespaceScope,
    pub(super) pods: Selector,
    pub(super) port: Option<NamedPort>,
}

/// A container port that a policy refers to by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NamedPort {
    pub(super) protocol: SmolStr,
    pub(super) name: SmolStr,
}

impl SetDef {
    /// Returns an ID that is the same for equal definitions in different policies.
    fn id(&self) -> String {
        let scope = match &self.scope {
            NamespaceScope::One(namespace) => format!("={namespace}"),
            NamespaceScope::Matching(selector) => format!("~{selector:?}"),
        };
        let text = format!("{scope}\n{:?}\n{:?}", self.pods, self.port);
        hex::encode(&Sha256::digest(text.as_bytes())[..10])
    }
}

/// A parsed policy.
#[derive(Debug, Clone)]
pub(super) struct Policy {
    pub(super) revision: u64,
    pub(super) selector: Selector,
    pub(super) rules: Arc<PolicyRules>,
    pub(super) sets: BTreeMap<String, SetDef>,
}

impl Policy {
    /// Parses a policy.
    ///
    /// # Errors
    /// If the policy is invalid. The error describes the invalid part.
    pub(super) fn read(object: &Object) -> Result<Self, String> {
        let tree = object.tree().map_err(|e| e.to_string())?;
        let spec = tree::at(&tree, "spec").ok_or("there is no spec")?;
        let mut parser = PolicyParser {
            namespace: object.metadata.namespace.clone(),
            selector: pod_selector(spec)?,
            sets: BTreeMap::new(),
        };
        let types = tree::list(spec, "policyTypes");
        let applies = |direction: &str| types.iter().any(|t| t == direction);
        let mut rules = PolicyRules {
            name: object.metadata.key(),
            ingress: applies("Ingress"),
            egress: applies("Egress"),
            ..PolicyRules::default()
        };
        if rules.ingress {
            rules.from = parser.parse_rules(spec, "ingress", "from")?;
        }
        if rules.egress {
            rules.to = parser.parse_rules(spec, "egress", "to")?;
        }
        Ok(Self { revision: object.revision, selector: parser.selector, rules: Arc::new(rules), sets: parser.sets })
    }

    /// Returns a policy that denies all traffic in the namespace. It stands in for a policy that cannot be decoded.
    pub(super) fn deny_all(object: &Object) -> Self {
        let rules = PolicyRules { name: object.metadata.key(), ingress: true, egress: true, ..PolicyRules::default() };
        Self {
            revision: object.revision,
            selector: Selector::everything(),
            rules: Arc::new(rules),
            sets: BTreeMap::new(),
        }
    }
}

/// Parses the pod selector of a policy or a peer. A missing selector selects all pods.
fn pod_selector(parent: &Value) -> Result<Selector, String> {
    match tree::at(parent, "podSelector") {
        None | Some(Value::Null) => Ok(Selector::everything()),
        found => Selector::from_object(found),
    }
}

struct PolicyParser {
    namespace: SmolStr,
    selector: Selector,
    sets: BTreeMap<String, SetDef>,
}

impl PolicyParser {
    fn parse_rules(&mut self, spec: &Value, direction: &str, peers_field: &str) -> Result<Vec<PolicyRule>, String> {
        let mut out = Vec::new();
        for rule in tree::list(spec, direction) {
            self.parse_rule(rule, peers_field, &mut out)?;
        }
        Ok(out)
    }

    fn parse_rule(&mut self, rule: &Value, peers_field: &str, out: &mut Vec<PolicyRule>) -> Result<(), String> {
        let mut parsed_rule = PolicyRule { any_port: tree::list(rule, "ports").is_empty(), ..PolicyRule::default() };
        let peers = tree::list(rule, peers_field);
        parsed_rule.any_peer = peers.is_empty();
        let mut pod_peers = Vec::new();
        for peer in peers {
            match tree::at(peer, "ipBlock").filter(|b| !b.is_null()) {
                Some(block) => parsed_rule.blocks.push(ip_block(block)),
                None => {
                    let def = self.parse_peer(peer)?;
                    parsed_rule.sets.push(self.add_set(def.clone()));
                    pod_peers.push(def);
                }
            }
        }
        for port in tree::list(rule, "ports") {
            match named_port(port) {
                None => parsed_rule.ports.push(port_range(port)),
                // For ingress, the name refers to a port on the pods that the policy selects.
                Some(port) if peers_field == "from" => {
                    let scope = NamespaceScope::One(self.namespace.clone());
                    let target_pods = SetDef { scope, pods: self.selector.clone(), port: Some(port) };
                    parsed_rule.ports.push(self.add_named_port(target_pods));
                }
                // For egress, the name refers to a port on each peer, so one address set holds both the peers'
                // addresses and their port numbers.
                Some(port) => out.extend(self.named_port_egress_rule(&parsed_rule, &pod_peers, &port)),
            }
        }
        if parsed_rule.any_port || !parsed_rule.ports.is_empty() {
            out.push(parsed_rule);
        }
        Ok(())
    }

    /// Returns the egress rule for a named port, or `None` if all peers are IP blocks, which have no named ports.
    fn named_port_egress_rule(
        &mut self,
        rule: &PolicyRule,
        pod_peers: &[SetDef],
        port: &NamedPort,
    ) -> Option<PolicyRule> {
        let all_pods = SetDef {
            scope: NamespaceScope::Matching(Selector::everything()),
            pods: Selector::everything(),
            port: None,
        };
        let peers = if rule.any_peer { std::slice::from_ref(&all_pods) } else { pod_peers };
        let ports: Vec<_> =
            peers.iter().map(|peer| self.add_named_port(SetDef { port: Some(port.clone()), ..peer.clone() })).collect();
        (!ports.is_empty()).then(|| PolicyRule { any_peer: true, ports, ..PolicyRule::default() })
    }

    fn parse_peer(&self, peer: &Value) -> Result<SetDef, String> {
        let scope = match tree::at(peer, "namespaceSelector") {
            None | Some(Value::Null) => NamespaceScope::One(self.namespace.clone()),
            found => NamespaceScope::Matching(Selector::from_object(found)?),
        };
        Ok(SetDef { scope, pods: pod_selector(peer)?, port: None })
    }

    fn add_set(&mut self, def: SetDef) -> String {
        let id = def.id();
        self.sets.insert(id.clone(), def);
        id
    }

    fn add_named_port(&mut self, def: SetDef) -> PolicyPort {
        let protocol = def.port.as_ref().map_or("TCP", |p| p.protocol.as_str()).to_owned();
        PolicyPort { protocol, targets: self.add_set(def), ..PolicyPort::default() }
    }
}

fn protocol(port: &Value) -> &str {
    match tree::text(port, "protocol") {
        "" => "TCP",
        name => name,
    }
}

fn named_port(port: &Value) -> Option<NamedPort> {
    let name = tree::text(port, "port");
    (!name.is_empty()).then(|| NamedPort { protocol: protocol(port).into(), name: name.into() })
}

fn port_range(port: &Value) -> PolicyPort {
    let number = |key: &str| tree::int(port, key).and_then(|n| u32::try_from(n).ok()).unwrap_or_default();
    let first = number("port");
    PolicyPort { protocol: protocol(port).into(), first, last: number("endPort").max(first), targets: String::new() }
}

fn ip_block(block: &Value) -> PolicyBlock {
    let except = tree::list(block, "except").iter().filter_map(|e| e.as_str().map(str::to_owned)).collect();
    PolicyBlock { cidr: tree::text(block, "cidr").into(), except }
}
