//! Lists objects that need conversion. Selectors are evaluated on the converted objects.

use super::Converter;
use crate::cache::kind::Snapshot;
use crate::cache::selector::Selector;
use crate::registry::kinds::Resource;
use crate::response::ListPage;
use crate::verbs::list_options::{ListOptions, encode_continue};
use bytes::Bytes;
use kybern_api::error::Status;
use kybern_api::object::Object;

/// Returns a page of the objects whose key suffix starts with `prefix`.
///
/// # Errors
/// 500 if one of them cannot be converted.
pub(crate) async fn list_page(
    converter: &Converter,
    resource: &Resource,
    snapshot: &Snapshot,
    prefix: &str,
    selector: &Selector,
    options: &ListOptions,
) -> Result<ListPage, Status> {
    let start = options.start.as_deref().map(str::as_bytes);
    let matches_name = |object: &Object| selector.name().is_none_or(|name| object.metadata.name == name);
    let found = snapshot.range(prefix, start).filter(|(_, object)| matches_name(object));
    let (suffixes, stored_objects): (Vec<Bytes>, Vec<Object>) = found.map(|(s, o)| (s.clone(), o.clone())).unzip();
    let limit = if options.limit == 0 { usize::MAX } else { options.limit };
    let mut page =
        ListPage { revision: snapshot.revision, items: Vec::new(), continue_token: None, remaining_item_count: None };
    let (mut index, mut last_item_index) = (0, 0);
    while index < stored_objects.len() {
        // Convert one object more than the limit to find out whether there is another page.
        let batch = &stored_objects[index..stored_objects.len().min(index.saturating_add(limit).saturating_add(1))];
        for object in converter.convert_objects(resource, batch.to_vec()).await? {
            if selector.matches(&object.metadata) {
                if page.items.len() == limit {
                    let revision = i64::try_from(snapshot.revision).unwrap_or(i64::MAX);
                    // The next page starts right after this key, even if the object is deleted meanwhile.
                    let start = format!("{}\0", String::from_utf8_lossy(&suffixes[last_item_index]));
                    page.continue_token = Some(encode_continue(revision, &start));
                    page.remaining_item_count = selector.is_everything().then(|| (stored_objects.len() - index) as u64);
                    return Ok(page);
                }
                page.items.push(object);
                last_item_index = index;
            }
            index += 1;
        }
    }
    Ok(page)
}
