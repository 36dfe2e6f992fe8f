//! The kinds in the `certificates.k8s.io` API group.

mod certificate_signing_request;

use crate::kind::KindDef;

pub(super) fn kind_defs() -> Vec<KindDef> {
    vec![certificate_signing_request::kind_def()]
}
