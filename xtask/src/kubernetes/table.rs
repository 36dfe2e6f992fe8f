//! The structure that the schema table and the protobuf table share: a line `=NAME ...` for each definition, followed
//! by an indented line for each field.

use std::collections::BTreeMap;

/// Precedes the minor version that added a definition or a field, at the end of its line.
pub(super) const SINCE: &str = " since:";

/// The lines of a definition.
pub(super) struct Definition {
    pub(super) header: String,
    /// The lines of the fields, by their first word: a name or a protobuf number.
    pub(super) fields: BTreeMap<String, String>,
}

impl Definition {
    /// Returns the type of a field in the schema table.
    pub(super) fn field_type(&self, name: &str) -> Option<&str> {
        self.fields.get(name)?.split_whitespace().nth(1)
    }
}

/// The definitions of a table, by name.
pub(super) struct Table(pub(super) BTreeMap<String, Definition>);

impl Table {
    pub(super) fn parse(text: &str) -> Self {
        let mut definitions = BTreeMap::new();
        let mut current = "";
        for line in text.lines() {
            let Some(first_word) = line.split_whitespace().next() else { continue };
            if let Some(name) = first_word.strip_prefix('=') {
                current = name;
                definitions.insert(name.to_owned(), Definition { header: line.to_owned(), fields: BTreeMap::new() });
            } else if let Some(definition) = definitions.get_mut(current) {
                definition.fields.insert(first_word.to_owned(), line.to_owned());
            }
        }
        Self(definitions)
    }

    /// Marks the definitions and fields that `old` lacks as added by `minor`, and copies the marks of the others. The
    /// fields of a new definition get no mark.
    pub(super) fn mark_additions(&mut self, old: &Self, minor: u32) {
        let mark = |old_line: Option<&String>| match old_line {
            Some(line) => line.find(SINCE).map(|start| line[start..].to_owned()).unwrap_or_default(),
            None => format!("{SINCE}{minor}"),
        };
        for (name, definition) in &mut self.0 {
            let old_definition = old.0.get(name);
            definition.header.push_str(&mark(old_definition.map(|old| &old.header)));
            let Some(old_definition) = old_definition else { continue };
            for (field, line) in &mut definition.fields {
                line.push_str(&mark(old_definition.fields.get(field)));
            }
        }
    }

    /// Adds the definitions and fields that only `old` has, because stored objects may have them. They become optional.
    pub(super) fn keep_removed(&mut self, old: Self) {
        for (name, Definition { header, fields }) in old.0 {
            let definition = self.0.entry(name).or_insert(Definition { header, fields: BTreeMap::new() });
            for (field, line) in fields {
                definition.fields.entry(field).or_insert_with(|| line.replace(" !", ""));
            }
        }
    }

    pub(super) fn to_text(&self, title: &str) -> String {
        let mut text = format!("# {title}; made by `cargo xtask kubernetes`, do not edit.\n");
        for definition in self.0.values() {
            let mut fields: Vec<(&String, &String)> = definition.fields.iter().collect();
            fields.sort_by_key(|(key, _)| key.parse::<u32>().ok());
            let lines = std::iter::once(&definition.header).chain(fields.into_iter().map(|(_, line)| line));
            text.extend(lines.flat_map(|line| [line.as_str(), "\n"]));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(old: &str, new: &str) -> String {
        let (mut table, old) = (Table::parse(new), Table::parse(old));
        table.mark_additions(&old, 38);
        table.keep_removed(old);
        table.to_text("Title").split_once('\n').unwrap().1.to_owned()
    }

    #[test]
    fn an_update_marks_additions_keeps_removals_and_can_be_repeated() {
        let new = "=A\n added s\n kept s !\n recent s\n=B atomic\n inner s\n";
        let expected = "=A\n added s since:38\n kept s !\n recent s since:37\n removed s\n\
            =B atomic since:38\n inner s\n=C\n";
        assert_eq!(update("=A\n kept s\n recent s since:37\n removed s !\n=C\n", new), expected);
        assert_eq!(update(expected, new), expected);
    }

    #[test]
    fn protobuf_fields_are_sorted_by_number() {
        let text = "=A\n 2 b\n 10 a\n";
        assert_eq!(update(text, text), text);
    }
}
