//! The indexes that several controllers use. Each controller that looks up objects in an index requests it on its
//! watch, and the shared informer builds it once.

use kybern_api::endpoints::SERVICE_NAME_LABEL;
use kybern_client::store::Index;

/// EndpointSlices by the name of their Service.
pub(crate) const SLICES_BY_SERVICE: Index = Index::Label(SERVICE_NAME_LABEL);
