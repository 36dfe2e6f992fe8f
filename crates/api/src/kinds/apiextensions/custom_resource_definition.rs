//! CustomResourceDefinition: defines a custom resource. The crate `kybern-extensions` implements its behaviour and
//! compiles its schemas.

use crate::kind::KindDef;
use crate::kinds::builder::KindDefBuilder;

pub(super) fn kind_def() -> KindDef {
    KindDefBuilder::new("apiextensions.k8s.io", "v1", "CustomResourceDefinition", "customresourcedefinitions")
        .cluster_scoped()
        .short_names(&["crd", "crds"])
        .category("api-extensions")
        .status()
        .requires_resource_version()
        .build()
}
