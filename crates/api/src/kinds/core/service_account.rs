//! ServiceAccount: an identity for pods.

use crate::kind::{KindDef, Strategy};
use crate::kinds::builder::{KindDefBuilder, age, name};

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
    fn returns_deleted_object(&self) -> bool {
        true
    }
}
