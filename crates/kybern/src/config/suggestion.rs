//! Suggests the intended word for a misspelled one.

/// Words longer than this get no suggestion, since no valid key or name is that long.
const MAX_LENGTH: usize = 100;

/// Returns the most similar candidate, or None if none is similar enough.
pub fn closest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if word.len() > MAX_LENGTH {
        return None;
    }
    let max_distance = (word.chars().count() / 3).max(1);
    let distances = candidates.into_iter().map(|candidate| (edit_distance(word, candidate), candidate));
    distances.filter(|(distance, _)| *distance <= max_distance).min().map(|(_, candidate)| candidate)
}

/// Returns the edit distance: the number of insertions, deletions, substitutions and swaps of adjacent characters that
/// turn one word into the other.
fn edit_distance(from: &str, to: &str) -> usize {
    let (from, to): (Vec<char>, Vec<char>) = (from.chars().collect(), to.chars().collect());
    // `rows[i][j]` is the distance between the first `i` characters of `from` and the first `j` characters of `to`.
    let mut rows: Vec<Vec<usize>> = vec![(0..=to.len()).collect()];
    for (i, from_char) in from.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, to_char) in to.iter().enumerate() {
            let mut cost = (rows[i][j] + usize::from(from_char != to_char)).min(rows[i][j + 1] + 1).min(row[j] + 1);
            if i > 0 && j > 0 && *from_char == to[j - 1] && from[i - 1] == *to_char {
                cost = cost.min(rows[i - 1][j - 1] + 1);
            }
            row.push(cost);
        }
        rows.push(row);
    }
    rows[from.len()][to.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_words_are_recognised() {
        let keys = ["cluster-cidr", "cluster-init", "service-cidr", "token", "vip"];
        for (word, expected) in [
            ("cluster-cdir", Some("cluster-cidr")),
            ("clustercidr", Some("cluster-cidr")),
            ("Token", Some("token")),
            ("toekn", Some("token")),
            ("vpi", Some("vip")),
            ("flannel-backend", None),
            ("x", None),
            ("", None),
            (&*"token".repeat(1000), None),
        ] {
            assert_eq!(closest(word, keys), expected, "{word:.20}");
        }
    }
}
