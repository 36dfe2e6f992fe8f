//! Orders the items of a list after a strategic merge.

use std::collections::HashMap;

/// Orders `items` (key and value) as strategic merge does: the items that `desired_order` lists follow that order, and
/// the others keep their relative order. An unlisted item precedes a listed one only if it did so in the stored list,
/// so new items come before unlisted ones. `stored_keys` holds the keys of the stored list.
pub(super) fn order_for_strategic_merge<T>(
    items: Vec<(String, T)>,
    stored_keys: &[String],
    desired_order: &[String],
) -> Vec<T> {
    let (stored_positions, desired_positions) = (positions(stored_keys), positions(desired_order));
    let precedes = |a: &str, b: &str| stored_positions.get(a).zip(stored_positions.get(b)).is_some_and(|(a, b)| a < b);
    let (mut listed, mut unlisted): (Vec<_>, Vec<_>) =
        items.into_iter().partition(|(key, _)| desired_positions.contains_key(&**key));
    listed.sort_by_key(|(key, _)| desired_positions.get(&**key).copied());
    // This brings together the items that have the same key, such as one port for TCP and UDP.
    unlisted.sort_by_key(|(key, _)| stored_positions.get(&**key).copied());
    let mut ordered = Vec::with_capacity(listed.len() + unlisted.len());
    let mut unlisted = unlisted.into_iter().peekable();
    for (key, item) in listed {
        while let Some((_, other)) = unlisted.next_if(|(other, _)| precedes(other, &key)) {
            ordered.push(other);
        }
        ordered.push(item);
    }
    ordered.extend(unlisted.map(|(_, other)| other));
    ordered
}

/// Returns the first position of each key.
fn positions(keys: &[String]) -> HashMap<&str, usize> {
    keys.iter().enumerate().rev().map(|(index, key)| (key.as_str(), index)).collect()
}

#[cfg(test)]
mod tests {
    use super::order_for_strategic_merge;

    #[test]
    fn strategic_merge_puts_new_items_first_and_keeps_the_stored_order() {
        let cases = [
            // Columns: stored, merged, desired order, result.
            ("a", "ab", "b", "ba"),
            ("abc", "abc", "b", "abc"),
            ("abc", "abc", "ca", "bca"),
            ("axb", "axbc", "bac", "xbac"),
            ("ab", "ab", "", "ab"),
            ("", "ab", "ba", "ba"),
            ("aba", "abac", "c", "caab"),
        ];
        let keys = |text: &str| text.chars().map(String::from).collect::<Vec<_>>();
        for (stored, merged, desired_order, result) in cases {
            let items = merged.chars().map(|c| (c.to_string(), c)).collect();
            let ordered: String =
                order_for_strategic_merge(items, &keys(stored), &keys(desired_order)).into_iter().collect();
            assert_eq!(ordered, result, "{merged} by {desired_order:?}, stored {stored}");
        }
    }
}
