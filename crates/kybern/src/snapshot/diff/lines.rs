//! Compares two YAML documents line by line.

/// Number of unchanged lines that are shown before and after a difference.
const CONTEXT_LINES: usize = 3;
/// Maximum number of line pairs to compare. Comparing this many takes a few milliseconds. Above this limit, all lines
/// between the first and the last difference count as changed.
const MAX_PAIRS: usize = 4 << 20;
/// In a hunk's field path, a list item is identified by its first line, as in `containers[name: a]`. That line is
/// truncated to this many characters.
const MAX_ITEM_LENGTH: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Line<'a> {
    Unchanged(&'a str),
    Removed(&'a str),
    Added(&'a str),
}

/// Returns the changed lines, prefixed with `-` or `+`, with context lines. Each hunk starts with the path of its
/// parent fields.
pub(super) fn diff_lines(old: &str, new: &str) -> String {
    let lines = compare(&old.lines().collect::<Vec<_>>(), &new.lines().collect::<Vec<_>>());
    let is_changed = |line: &Line<'_>| !matches!(line, Line::Unchanged(_));
    let changed_indexes: Vec<usize> = (0..lines.len()).filter(|index| is_changed(&lines[*index])).collect();
    let (mut text, mut path, mut next_change, mut was_shown) = (String::new(), FieldPath::default(), 0, false);
    for (index, line) in lines.iter().enumerate() {
        while changed_indexes.get(next_change).is_some_and(|change_index| change_index + CONTEXT_LINES < index) {
            next_change += 1;
        }
        let is_shown =
            changed_indexes.get(next_change).is_some_and(|change_index| *change_index <= index + CONTEXT_LINES);
        let (sign, content) = match line {
            Line::Unchanged(content) => (' ', content),
            Line::Removed(content) => ('-', content),
            Line::Added(content) => ('+', content),
        };
        path.push_line(content);
        if is_shown && !was_shown {
            text += format!("@@ {}", path.parent_path()).trim_end();
            text.push('\n');
        }
        if is_shown {
            text += &format!("{sign}{content}\n");
        }
        was_shown = is_shown;
    }
    text
}

fn compare<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<Line<'a>> {
    let prefix_len = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let (old_rest, new_rest) = (&old[prefix_len..], &new[prefix_len..]);
    let suffix_len = old_rest.iter().rev().zip(new_rest.iter().rev()).take_while(|(a, b)| a == b).count();
    let (old_middle, common_suffix) = old_rest.split_at(old_rest.len() - suffix_len);
    let mut lines: Vec<Line<'a>> = old[..prefix_len].iter().copied().map(Line::Unchanged).collect();
    compare_middle(old_middle, &new_rest[..new_rest.len() - suffix_len], &mut lines);
    lines.extend(common_suffix.iter().copied().map(Line::Unchanged));
    lines
}

/// Appends the diff between `old` and `new` to `lines`, based on their longest common subsequence.
fn compare_middle<'a>(old: &[&'a str], new: &[&'a str], lines: &mut Vec<Line<'a>>) {
    let (mut i, mut j) = (0, 0);
    if old.len().saturating_mul(new.len()) <= MAX_PAIRS {
        // The element (i, j) is the number of common lines in old[i..] and new[j..].
        let width = new.len() + 1;
        let mut common = vec![0_u32; (old.len() + 1) * width];
        for i in (0..old.len()).rev() {
            for j in (0..new.len()).rev() {
                let (below, right) = (common[(i + 1) * width + j], common[i * width + j + 1]);
                let is_common = old[i] == new[j];
                common[i * width + j] = if is_common { common[(i + 1) * width + j + 1] + 1 } else { below.max(right) };
            }
        }
        while i < old.len() && j < new.len() {
            if old[i] == new[j] {
                lines.push(Line::Unchanged(old[i]));
                (i, j) = (i + 1, j + 1);
            } else if common[(i + 1) * width + j] >= common[i * width + j + 1] {
                lines.push(Line::Removed(old[i]));
                i += 1;
            } else {
                lines.push(Line::Added(new[j]));
                j += 1;
            }
        }
    }
    lines.extend(old[i..].iter().copied().map(Line::Removed));
    lines.extend(new[j..].iter().copied().map(Line::Added));
}

/// The current field and its parents, with their depths.
#[derive(Default)]
struct FieldPath(Vec<(usize, String)>);

impl FieldPath {
    /// Updates the path for the next line.
    fn push_line(&mut self, line: &str) {
        let content = line.trim_start();
        // A list item may have the same indentation as the field that contains it, so a leading `-` adds to the depth.
        let depth = 2 * (line.len() - content.len()) + usize::from(content.starts_with('-'));
        while self.0.last().is_some_and(|(parent_depth, _)| *parent_depth >= depth) {
            self.0.pop();
        }
        let name = match content.strip_prefix("- ") {
            Some(item) => format!("[{}]", item.chars().take(MAX_ITEM_LENGTH).collect::<String>()),
            None => format!(".{}", content.split(':').next().unwrap_or_default()),
        };
        self.0.push((depth, name));
    }

    /// Returns the path of the current field's parent.
    fn parent_path(&self) -> String {
        let parents = self.0.split_last().map_or(&[][..], |(_, parents)| parents);
        let path: String = parents.iter().map(|(_, name)| name.as_str()).collect();
        path.trim_start_matches('.').to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_are_shown_with_context_lines() {
        let old = "\
metadata:
  name: web
spec:
  replicas: 2
  template:
    spec:
      containers:
      - name: a
        image: a:1
        env:
        - name: x
          value: y
      dnsPolicy: Default
";
        let expected = "\
@@
 metadata:
   name: web
 spec:
-  replicas: 2
+  replicas: 3
   template:
     spec:
       containers:
@@ spec.template.spec.containers[name: a]
         env:
         - name: x
           value: y
-      dnsPolicy: Default
+      dnsPolicy: None
";
        let new = old.replace("replicas: 2", "replicas: 3").replace("Default", "None");
        assert_eq!(diff_lines(old, &new), expected);
        assert_eq!(diff_lines(old, old), "");
        assert_eq!(diff_lines("a: 1\nb: 2\nc: 3\n", "b: 2\nd: 4\n"), "@@\n-a: 1\n b: 2\n-c: 3\n+d: 4\n");
        assert_eq!(diff_lines("", "a: 1\n"), "@@\n+a: 1\n");
    }

    #[test]
    fn large_documents_are_compared_in_bounded_time() {
        let document = |from: usize| (from..from + 50_000).map(|n| format!("k{n}: v\n")).collect::<String>();
        let diff = diff_lines(&document(0), &document(1));
        assert_eq!(diff.lines().filter(|line| line.starts_with(['-', '+'])).count(), 100_000);
    }
}
