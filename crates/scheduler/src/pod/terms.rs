//! Affinity terms and topology spread constraints. Each has a key that identifies it, so that pods with equal terms can
//! share the cached counts of matching pods.

use super::PodInfo;
use super::spec::{PodAffinity, PodAffinityTerm, TopologySpreadConstraint, WeightedPodAffinityTerm};
use kybern_api::meta::selector::{Labels, Operator, Requirement, Selector};
use kybern_json::Value;
use smol_str::SmolStr;
use std::sync::Arc;

/// Labels of an object, sorted by key.
pub(crate) type LabelList = Arc<[(SmolStr, SmolStr)]>;

/// Selects pods by namespace and labels.
#[derive(Debug, Clone)]
struct NamespacedSelector {
    namespaces: Vec<SmolStr>,
    namespace_selector: Option<Selector>,
    selector: Selector,
}

impl NamespacedSelector {
    fn matches(&self, pod: &PodInfo, namespace_labels: Option<&LabelList>) -> bool {
        let labels = || namespace_labels.map_or(&[][..], |list| &list[..]);
        let in_namespace = self.namespaces.contains(&pod.name.namespace)
            || self.namespace_selector.as_ref().is_some_and(|s| s.matches(labels()));
        in_namespace && self.selector.matches(&*pod.labels)
    }
}

impl std::fmt::Display for NamespacedSelector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let format_selector = |s: &Selector| if *s == Selector::Nothing { "-".to_owned() } else { format!("({s})") };
        let namespace_selector = self.namespace_selector.as_ref().map_or_else(String::new, format_selector);
        write!(f, "{}/{namespace_selector}/{}", self.namespaces.join(","), format_selector(&self.selector))
    }
}

/// Selects the pods that match every selector in `selectors`.
#[derive(Debug, Clone)]
pub(crate) struct PodSelector {
    /// Identifies the selector.
    pub(crate) key: Arc<str>,
    selectors: Vec<NamespacedSelector>,
    /// True if pods that are being deleted are not selected.
    skip_terminating: bool,
}

impl PartialEq for PodSelector {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl PodSelector {
    fn new(selectors: Vec<NamespacedSelector>, skip_terminating: bool) -> Self {
        let texts: Vec<String> = selectors.iter().map(NamespacedSelector::to_string).collect();
        Self { key: format!("{skip_terminating} {}", texts.join(" & ")).into(), selectors, skip_terminating }
    }
    /// Selects the pods in `namespace` that match `selector` and are not being deleted.
    pub(crate) fn non_terminating(namespace: &SmolStr, selector: Selector) -> Self {
        let namespaced_selector =
            NamespacedSelector { namespaces: vec![namespace.clone()], namespace_selector: None, selector };
        let skip_terminating = true;
        Self::new(vec![namespaced_selector], skip_terminating)
    }
    /// Selects the pods that match all of `terms`. An empty list selects no pods.
    pub(crate) fn all_of(terms: &[AffinityTerm]) -> Self {
        let skip_terminating = false;
        Self::new(terms.iter().flat_map(|t| t.selector.selectors.iter().cloned()).collect(), skip_terminating)
    }
    /// Returns true if the pod matches. `namespace_labels` are the labels of the pod's namespace.
    pub(crate) fn matches(&self, pod: &PodInfo, namespace_labels: Option<&LabelList>) -> bool {
        let ruled_out = self.selectors.is_empty() || self.skip_terminating && pod.deleting;
        !ruled_out && self.selectors.iter().all(|p| p.matches(pod, namespace_labels))
    }
    /// Returns true if the pod may match. Assumes that every namespace selector matches the pod's namespace.
    pub(crate) fn may_match(&self, pod: &PodInfo) -> bool {
        let in_namespace =
            |p: &NamespacedSelector| p.namespaces.contains(&pod.name.namespace) || p.namespace_selector.is_some();
        !self.selectors.is_empty() && self.selectors.iter().all(|p| in_namespace(p) && p.selector.matches(&*pod.labels))
    }
    /// Returns a label (key and value) that all matching pods must have. The selector can be indexed under this label.
    pub(crate) fn index_label(&self) -> Option<(SmolStr, SmolStr)> {
        let required_label = |r: &Requirement| match (r.operator, r.values.as_slice()) {
            (Operator::In, [value]) => Some((r.key.clone(), value.clone())),
            _ => None,
        };
        self.selectors.iter().find_map(|p| match &p.selector {
            Selector::Requirements(requirements) => requirements.iter().find_map(required_label),
            Selector::Nothing => None,
        })
    }
}

/// A pod affinity or anti-affinity term.
#[derive(Debug, Clone)]
pub(crate) struct AffinityTerm {
    /// Identifies the term by its selector and topology key.
    pub(crate) key: Arc<str>,
    pub(crate) selector: PodSelector,
    pub(crate) topology_key: SmolStr,
}

impl PartialEq for AffinityTerm {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

/// The affinity and anti-affinity terms of a pod.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct AffinityTerms {
    pub(crate) required_affinity: Vec<AffinityTerm>,
    pub(crate) required_anti_affinity: Vec<AffinityTerm>,
    pub(crate) preferred_affinity: Vec<(i64, AffinityTerm)>,
    pub(crate) preferred_anti_affinity: Vec<(i64, AffinityTerm)>,
}

impl AffinityTerms {
    /// Returns true if there are no terms.
    pub(crate) fn is_empty(&self) -> bool {
        self.required_affinity.is_empty()
            && self.required_anti_affinity.is_empty()
            && self.preferred_affinity.is_empty()
            && self.preferred_anti_affinity.is_empty()
    }
}

fn selector(value: Option<&Value>) -> Selector {
    // Parsing does not fail in practice, because validation rejects unknown operators.
    Selector::from_object(value).unwrap_or(Selector::Nothing)
}

fn term(api_term: PodAffinityTerm, namespace: &SmolStr) -> AffinityTerm {
    let namespace_selector = api_term.namespace_selector.as_ref().filter(|v| !v.is_null()).map(|v| selector(Some(v)));
    let mut namespaces = api_term.namespaces;
    if namespaces.is_empty() && namespace_selector.is_none() {
        namespaces.push(namespace.clone());
    }
    namespaces.sort();
    let namespaced_selector =
        NamespacedSelector { namespaces, namespace_selector, selector: selector(api_term.label_selector.as_ref()) };
    let skip_terminating = false;
    let pod_selector = PodSelector::new(vec![namespaced_selector], skip_terminating);
    AffinityTerm {
        key: format!("{}@{}", pod_selector.key, api_term.topology_key).into(),
        selector: pod_selector,
        topology_key: api_term.topology_key,
    }
}

fn weighted_terms(api_terms: Vec<WeightedPodAffinityTerm>, namespace: &SmolStr) -> Vec<(i64, AffinityTerm)> {
    api_terms.into_iter().map(|w| (w.weight, term(w.pod_affinity_term, namespace))).collect()
}

/// Reads a pod's affinity and anti-affinity terms. `namespace` is the pod's namespace.
pub(super) fn affinity_terms(affinity: PodAffinity, anti_affinity: PodAffinity, namespace: &SmolStr) -> AffinityTerms {
    let required = |api_terms: Vec<PodAffinityTerm>| {
        api_terms.into_iter().map(|api_term| term(api_term, namespace)).collect::<Vec<AffinityTerm>>()
    };
    AffinityTerms {
        required_affinity: required(affinity.required),
        required_anti_affinity: required(anti_affinity.required),
        preferred_affinity: weighted_terms(affinity.preferred, namespace),
        preferred_anti_affinity: weighted_terms(anti_affinity.preferred, namespace),
    }
}

/// A topology spread constraint.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SpreadConstraint {
    pub(crate) selector: PodSelector,
    pub(crate) topology_key: SmolStr,
    pub(crate) max_skew: i64,
    pub(crate) min_domains: i64,
    /// True for DoNotSchedule.
    pub(crate) is_hard: bool,
    pub(crate) honor_affinity: bool,
    pub(crate) honor_taints: bool,
}

/// Reads a constraint. The keys in `matchLabelKeys` get their values from the pod's labels.
pub(crate) fn spread_constraint(
    constraint: &TopologySpreadConstraint,
    namespace: &SmolStr,
    labels: &LabelList,
) -> SpreadConstraint {
    let mut label_selector = selector(constraint.label_selector.as_ref());
    if let Selector::Requirements(requirements) = &mut label_selector {
        for key in &constraint.match_label_keys {
            let Some(value) = labels.value(key) else { continue };
            let requirement = Requirement { key: key.clone(), operator: Operator::In, values: vec![value.into()] };
            if !requirements.contains(&requirement) {
                requirements.push(requirement);
            }
        }
    }
    spread_constraint_with_selector(constraint, PodSelector::non_terminating(namespace, label_selector))
}

/// Reads a constraint, but uses `selector` instead of its label selector.
pub(crate) fn spread_constraint_with_selector(
    constraint: &TopologySpreadConstraint,
    selector: PodSelector,
) -> SpreadConstraint {
    SpreadConstraint {
        selector,
        topology_key: constraint.topology_key.clone(),
        max_skew: constraint.max_skew,
        min_domains: constraint.min_domains.unwrap_or(1),
        is_hard: constraint.when_unsatisfiable == "DoNotSchedule",
        honor_affinity: constraint.node_affinity_policy.as_deref() != Some("Ignore"),
        honor_taints: constraint.node_taints_policy.as_deref() == Some("Honor"),
    }
}
