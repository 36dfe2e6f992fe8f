//! ServiceAccount: an identity for pods.

use crate::kind::{Context, KindDef, Strategy};
use crate::kinds::builder::{KindDefBuilder, age, name};
use crate::tree;
use kybern_json::Value;

pub(super) fn kind_def() -> KindDef {
    KindDefBuilder::new("", "v1", "ServiceAccount", "serviceaccounts")
        .short_names(&["sa"])
        .subresource_in_group("token", "authentication.k8s.io", "v1", "TokenRequest", &["create"])
        .columns([name(), age()])
        .strategy(&ServiceAccount)
        .build()
}

struct ServiceAccount;

impl Strategy for ServiceAccount {
    /// Keeps only the name of each reference to a Secret.
    fn prepare(&self, _ctx: &Context<'_>, obj: &mut Value, _old: Option<&Value>) {
        tree::for_each(obj, "secrets", |reference| {
            for key in ["apiVersion", "fieldPath", "kind", "namespace", "resourceVersion", "uid"] {
                tree::remove(reference, key);
            }
        });
    }
    fn returns_deleted_object(&self) -> bool {
        true
    }
}
