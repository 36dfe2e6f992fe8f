//! The OpenAPI paths and operations for the served resources. The operation IDs match those in Kubernetes, because
//! client generators derive function names from them.

use super::common::{SpecVersion, capitalize, group_version_path};
use super::definitions::list_definition_name;
use super::parameters::{DELETE, DELETE_COLLECTION, LIST, PATCH, Parameter, WRITE, subresource_parameters};
use super::path::{Operation, path_item};
use crate::discovery::kinds_in_version;
use kybern_api::kind::{KindDef, ServedVersion, Subresource};
use kybern_api::schema;
use kybern_json::Map;

/// Describes how an API verb, such as `list` or `create`, appears as an OpenAPI operation.
struct Action {
    verb: &'static str,
    /// The HTTP method.
    method: &'static str,
    /// The value of `x-kubernetes-action`.
    action: &'static str,
    /// The prefix of operation IDs.
    id_prefix: &'static str,
    /// The prefix of descriptions.
    description_prefix: &'static str,
    query: &'static [Parameter],
    /// The HTTP status codes of successful responses.
    success_codes: &'static [&'static str],
}

// The five strings in each action are its `verb`, `method`, `action`, `id_prefix` and `description_prefix`.
const CREATE: Action = action(["create", "post", "post", "create", "Creates"], WRITE, &["200", "201", "202"]);
const COLLECTION_ACTIONS: [Action; 3] = [
    action(["list", "get", "list", "list", "Lists or watches"], LIST, &["200"]),
    CREATE,
    action(["deletecollection", "delete", "deletecollection", "delete", "Deletes all"], DELETE_COLLECTION, &["200"]),
];
const OBJECT_ACTIONS: [Action; 4] = [
    action(["get", "get", "get", "read", "Reads"], &[], &["200"]),
    action(["update", "put", "put", "replace", "Replaces"], WRITE, &["200", "201"]),
    action(["patch", "patch", "patch", "patch", "Patches"], PATCH, &["200", "201"]),
    action(["delete", "delete", "delete", "delete", "Deletes"], DELETE, &["200", "202"]),
];

const fn action(words: [&'static str; 5], query: &'static [Parameter], codes: &'static [&'static str]) -> Action {
    let [verb, method, action, id_prefix, description_prefix] = words;
    Action { verb, method, action, id_prefix, description_prefix, query, success_codes: codes }
}

/// The paths in an OpenAPI document.
pub(super) struct Paths {
    spec_version: SpecVersion,
    /// The Path Item object for each path, which holds its operations.
    pub(super) items: Map,
    /// The names of the definitions that the paths refer to directly.
    pub(super) referenced_definitions: Vec<String>,
}

impl Paths {
    pub(super) fn new(spec_version: SpecVersion) -> Self {
        Self { spec_version, items: Map::new(), referenced_definitions: Vec::new() }
    }

    /// Adds a path unless it has no operations.
    pub(super) fn add(&mut self, path: String, operations: &[Operation]) {
        if !operations.is_empty() {
            let item = path_item(&path, operations, self.spec_version, &mut self.referenced_definitions);
            self.items.insert(path, item);
        }
    }

    /// Adds all paths in a group version.
    pub(super) fn add_version(&mut self, kinds: &[&KindDef], group: &str, version: &str) {
        let (path, operation) = discovery_of_version(group, version);
        self.add(path, &[operation]);
        for (def, served) in kinds_in_version(kinds, group, version) {
            self.add_kind(def, served);
        }
    }

    /// Adds the paths for a kind in one version.
    pub(super) fn add_kind(&mut self, def: &KindDef, served: &ServedVersion) {
        let base = format!("/{}", group_version_path(&def.group, &served.version));
        let (kind, plural) = (KindVersion { def, served }, &def.plural);
        let scope = if def.namespaced() { "/namespaces/{namespace}" } else { "" };
        let collection = format!("{scope}/{plural}");
        if def.namespaced() {
            self.add(format!("{base}/{plural}"), &kind.list_all_namespaces());
        }
        self.add(format!("{base}{collection}"), &kind.allowed_operations(&COLLECTION_ACTIONS));
        self.add(format!("{base}{collection}/{{name}}"), &kind.allowed_operations(&OBJECT_ACTIONS));
        for sub in &def.subresources {
            let path = format!("{base}{collection}/{{name}}/{}", sub.name);
            if sub.kind.ends_with("ProxyOptions") {
                self.add(format!("{path}/{{path}}"), &kind.connect_operations(sub, "WithPath"));
            }
            self.add(path, &kind.subresource_operations(sub));
        }
        if kind.allows("watch") {
            if def.namespaced() {
                let all_namespaces = kind.watch_operation("watchlist", "", "ListForAllNamespaces");
                self.add(format!("{base}/watch/{plural}"), &[all_namespaces]);
            }
            self.add(format!("{base}/watch{collection}"), &[kind.watch_operation("watchlist", kind.scope(), "List")]);
            self.add(format!("{base}/watch{collection}/{{name}}"), &[kind.watch_operation("watch", kind.scope(), "")]);
        }
    }
}

/// Returns the discovery paths outside any group version, each with its single operation.
pub(super) fn discovery(groups: &[&str]) -> Vec<(String, Operation)> {
    let fixed_paths = [
        ("/api/", "getCoreAPIVersions", "core", Some("APIVersions")),
        ("/apis/", "getAPIVersions", "apis", Some("APIGroupList")),
        ("/version/", "getCodeVersion", "version", Some("Info")),
        ("/openid/v1/jwks/", "getServiceAccountIssuerOpenIDKeyset", "openid", None),
        ("/.well-known/openid-configuration/", "getServiceAccountIssuerOpenIDConfiguration", "WellKnown", None),
    ];
    let fixed_paths = fixed_paths.map(|(path, id, tag, response)| {
        (path.to_owned(), Operation::discovery(id.to_owned(), tag.to_owned(), response))
    });
    let groups = groups.iter().filter(|group| !group.is_empty()).map(|group| discovery_of_group(group));
    fixed_paths.into_iter().chain(groups).collect()
}

/// Returns the path that lists a group's versions, and its operation.
pub(super) fn discovery_of_group(group: &str) -> (String, Operation) {
    let id = format!("get{}APIGroup", capitalize(&camel_case_group(group)));
    (format!("/apis/{group}/"), Operation::discovery(id, camel_case_group(group), Some("APIGroup")))
}

/// Returns the path that lists a group version's resources, and its operation.
pub(super) fn discovery_of_version(group: &str, version: &str) -> (String, Operation) {
    let id = format!("get{}{}APIResources", capitalize(&camel_case_group(group)), capitalize(version));
    let operation = Operation::discovery(id, tag(group, version), Some("APIResourceList"));
    (format!("/{}/", group_version_path(group, version)), operation)
}

/// A kind in one of its versions.
struct KindVersion<'a> {
    def: &'a KindDef,
    served: &'a ServedVersion,
}

impl KindVersion<'_> {
    fn allows(&self, verb: &str) -> bool {
        self.def.verbs.iter().any(|v| v == verb)
    }

    fn allowed_operations(&self, actions: &[Action]) -> Vec<Operation> {
        actions.iter().filter(|action| self.allows(action.verb)).map(|action| self.operation(action)).collect()
    }

    /// Returns the word that marks the kind's scope in operation IDs: `Namespaced`, or nothing for a cluster-scoped
    /// kind.
    fn scope(&self) -> &'static str {
        if self.def.namespaced() { "Namespaced" } else { "" }
    }

    /// Builds an operation ID. `middle` goes between the version and the kind.
    fn id(&self, prefix: &str, middle: &str, suffix: &str) -> String {
        let (group, version) = (capitalize(&self::camel_case_group(&self.def.group)), capitalize(&self.served.version));
        format!("{prefix}{group}{version}{middle}{}{suffix}", self.def.kind)
    }

    fn operation(&self, action: &Action) -> Operation {
        let schema = || Some(self.served.schema.to_string());
        let (body, response) = match action.verb {
            "create" | "update" => (schema(), schema()),
            "patch" => (meta_definition("Patch"), schema()),
            "delete" if self.def.strategy.returns_deleted_object() => (meta_definition("DeleteOptions"), schema()),
            "delete" | "deletecollection" => (meta_definition("DeleteOptions"), meta_definition("Status")),
            "list" => (None, Some(list_definition_name(self.def, self.served))),
            _ => (None, schema()),
        };
        let collection = if action.verb == "deletecollection" { "Collection" } else { "" };
        Operation {
            method: action.method,
            action: Some(action.action),
            id: self.id(action.id_prefix, &format!("{collection}{}", self.scope()), ""),
            description: format!("{} {}", action.description_prefix, self.def.kind),
            tag: tag(&self.def.group, &self.served.version),
            query: action.query,
            success_codes: action.success_codes,
            body,
            response,
            kind: [self.def.group.as_str(), &self.served.version, &self.def.kind].map(str::to_owned),
            is_custom: self.def.is_custom(),
        }
    }

    fn list_all_namespaces(&self) -> Vec<Operation> {
        let list = self.allowed_operations(&COLLECTION_ACTIONS[..1]).into_iter();
        list.map(|operation| Operation { id: self.id("list", "", "ForAllNamespaces"), ..operation }).collect()
    }

    fn watch_operation(&self, action: &'static str, middle: &str, suffix: &str) -> Operation {
        Operation {
            action: Some(action),
            id: self.id("watch", middle, suffix),
            description: format!("Watches {}; deprecated, use a list with the watch parameter", self.def.kind),
            response: meta_definition("WatchEvent"),
            ..self.operation(&COLLECTION_ACTIONS[0])
        }
    }

    fn subresource_operations(&self, sub: &Subresource) -> Vec<Operation> {
        if sub.kind.ends_with("Options") {
            return self.connect_operations(sub, "");
        }
        let version = if sub.kind == self.def.kind { &self.served.version } else { &sub.version };
        let definition = match sub.name.as_str() {
            "log" => None,
            _ if self.def.is_custom() && sub.kind == self.def.kind => Some(self.served.schema.to_string()),
            _ => definition_of(&sub.group, version, &sub.kind),
        };
        let operation = |action: &Action| {
            let base = self.operation(action);
            Operation {
                id: self.id(action.id_prefix, self.scope(), &capitalize(&sub.name)),
                description: format!("{} {} of a {}", action.description_prefix, sub.name, self.def.kind),
                query: if sub.name == "log" { subresource_parameters("log") } else { action.query },
                body: if action.verb == "patch" { base.body } else { base.body.and(definition.clone()) },
                response: definition.clone(),
                // All paths of a custom resource name its own kind, even `scale`.
                kind: if base.is_custom {
                    base.kind
                } else {
                    [sub.group.as_str(), version, &sub.kind].map(str::to_owned)
                },
                ..base
            }
        };
        let actions = OBJECT_ACTIONS.iter().chain([&CREATE]);
        actions.filter(|action| sub.verbs.iter().any(|v| v == action.verb)).map(operation).collect()
    }

    /// Returns the operations for a connect subresource, such as `exec` or `proxy`: one for each HTTP method that its
    /// verbs map to.
    fn connect_operations(&self, sub: &Subresource, suffix: &str) -> Vec<Operation> {
        let is_proxy = sub.kind.ends_with("ProxyOptions");
        let actions =
            OBJECT_ACTIONS.iter().chain([&CREATE]).filter(|action| sub.verbs.iter().any(|v| v == action.verb));
        let methods = actions.map(|action| action.method).chain(["head", "options"].into_iter().filter(|_| is_proxy));
        let operation = |method: &'static str| Operation {
            method,
            action: Some("connect"),
            id: self.id(
                "connect",
                &format!("{}{}", capitalize(method), self.scope()),
                &(capitalize(&sub.name) + suffix),
            ),
            description: format!("Connects to the {} subresource of a {}", sub.name, self.def.kind),
            query: subresource_parameters(&sub.name),
            response: None,
            kind: [sub.group.as_str(), &sub.version, &sub.kind].map(str::to_owned),
            ..self.operation(&OBJECT_ACTIONS[0])
        };
        methods.map(operation).collect()
    }
}

/// Returns the full name of a `meta.v1` definition, which all groups share.
fn meta_definition(name: &str) -> Option<String> {
    Some(format!("io.k8s.apimachinery.pkg.apis.meta.v1.{name}"))
}

/// Returns a group's name in camel case: `core`, `apps`, `rbacAuthorization`.
fn camel_case_group(group: &str) -> String {
    let mut labels = group.trim_end_matches(".k8s.io").split(['.', '-']);
    let first = labels.next().filter(|g| !g.is_empty()).unwrap_or("core");
    labels.fold(first.to_owned(), |word, label| word + &capitalize(label))
}

fn tag(group: &str, version: &str) -> String {
    format!("{}_{version}", camel_case_group(group))
}

/// Returns the name of the definition that has this group, version and kind.
fn definition_of(group: &str, version: &str, kind: &str) -> Option<String> {
    let has_gvk = |d: &&schema::Definition| {
        d.gvk.as_ref().is_some_and(|g| g.group == group && g.version == version && g.kind == kind)
    };
    schema::all().iter().find(has_gvk).map(|d| d.name.to_string())
}

#[cfg(test)]
mod tests {
    #[test]
    fn hyphens_in_a_group_separate_words() {
        assert_eq!(super::camel_case_group("my-a.x-k8s.io"), "myAXK8sIo");
    }
}
