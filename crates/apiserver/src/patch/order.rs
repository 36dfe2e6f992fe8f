//! Orders a merged list: the patch's items follow the order of the patch, and all other items keep their positions.
//! Server-side apply and strategic merge differ in where they put new items.

use std::collections::{BTreeMap, HashMap, VecDeque};

/// Orders `items` (key and value) as server-side apply does, by the keys in `desired_order`. The first `stored_len`
/// items are the stored list, and the rest are new.
///
/// Items that `desired_order` does not list keep their position between their neighbours. The listed items fill the
/// remaining positions in the desired order. A new item goes directly before the next listed item that was already
/// stored, or at the end.
pub(super) fn order_for_apply<T>(items: Vec<(String, T)>, stored_len: usize, desired_order: &[String]) -> Vec<T> {
    let rank_by_key: BTreeMap<&str, usize> = desired_order.iter().enumerate().map(|(i, k)| (k.as_str(), i)).collect();
    let mut values: Vec<Option<T>> = Vec::with_capacity(items.len());
    let mut indexes_by_rank: BTreeMap<usize, VecDeque<usize>> = BTreeMap::new();
    let mut is_listed_by_index = Vec::with_capacity(items.len());
    for (index, (key, value)) in items.into_iter().enumerate() {
        let rank = rank_by_key.get(key.as_str()).copied();
        if let Some(rank) = rank {
            indexes_by_rank.entry(rank).or_default().push_back(index);
        }
        is_listed_by_index.push(rank.is_some());
        values.push(Some(value));
    }
    let mut queue: VecDeque<usize> = indexes_by_rank.into_values().flatten().collect();
    let mut order = Vec::with_capacity(values.len());
    for (index, is_listed) in is_listed_by_index.into_iter().enumerate() {
        if !is_listed {
            order.push(index);
        } else if index < stored_len {
            // A stored item was at this position. Fill the position with the queued items, up to and including the next
            // stored one.
            while let Some(next) = queue.pop_front() {
                order.push(next);
                if next < stored_len {
                    break;
                }
            }
        }
    }
    order.extend(queue);
    order.into_iter().filter_map(|index| values[index].take()).collect()
}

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
    let (mut listed, unlisted): (Vec<_>, Vec<_>) =
        items.into_iter().partition(|(key, _)| desired_positions.contains_key(&**key));
    listed.sort_by_key(|(key, _)| desired_positions.get(&**key).copied());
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
    use super::{order_for_apply, order_for_strategic_merge};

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
        ];
        let keys = |text: &str| text.chars().map(String::from).collect::<Vec<_>>();
        for (stored, merged, desired_order, result) in cases {
            let items = merged.chars().map(|c| (c.to_string(), c)).collect();
            let ordered: String =
                order_for_strategic_merge(items, &keys(stored), &keys(desired_order)).into_iter().collect();
            assert_eq!(ordered, result, "{merged} by {desired_order:?}, stored {stored}");
        }
    }

    #[test]
    fn apply_reorders_listed_items_around_unlisted_ones() {
        let cases = [
            // Columns: stored, new, desired order, result.
            ("abc", "", "cba", "cba"),
            ("abc", "", "ca", "cba"),
            ("abc", "d", "adbc", "adbc"),
            ("axb", "c", "bac", "bxac"),
            ("", "ba", "ab", "ab"),
            ("ab", "", "", "ab"),
        ];
        for (stored, new, desired_order, result) in cases {
            let items = stored.chars().chain(new.chars()).map(|c| (c.to_string(), c)).collect();
            let desired_order: Vec<String> = desired_order.chars().map(|c| c.to_string()).collect();
            let arranged: String = order_for_apply(items, stored.len(), &desired_order).into_iter().collect();
            assert_eq!(arranged, result, "{stored} + {new} by {desired_order:?}");
        }
    }
}
