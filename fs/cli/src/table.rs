//! Tables whose cells hold names that users chose.

/// Escapes the characters with which a file name could move the cursor, forge a row, reorder the line or hide. It suits whole sentences.
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        let is_invisible =
            matches!(c, '\u{200B}' | '\u{200E}' | '\u{200F}' | '\u{2028}'..='\u{202E}' | '\u{2066}'..='\u{2069}' | '\u{FEFF}');
        if c.is_control() || is_invisible {
            shown.extend(c.escape_default());
        } else {
            shown.push(c);
        }
    }
    shown
}

/// Like [`printable`], but no two names look alike. It doubles each backslash, and writes each byte that is not UTF-8 as `\xNN`.
pub fn escaped(name: impl AsRef<[u8]>) -> String {
    printable(&holdfast_objstore_base::text::distinct(name.as_ref()))
}

/// [`escaped`] for a path of the API, which has `raw` if it is not UTF-8.
pub fn escaped_path(path: &str, raw: Option<&[u8]>) -> String {
    escaped(raw.unwrap_or(path.as_bytes()))
}

/// The cell of a value that may be absent.
pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".into(), |value| value.to_string())
}

/// Prints the keys in alphabetical order, as all releases have.
pub fn print_json(reply: &impl serde::Serialize) -> anyhow::Result<()> {
    println!("{:#}", serde_json::to_value(reply)?);
    Ok(())
}

/// A heading that starts with `>` aligns its column to the right.
pub fn render(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut lines = vec![Vec::from_iter(head.iter().map(|title| title.trim_start_matches('>').to_string()))];
    lines.extend(rows.into_iter().map(|row| row.iter().map(escaped).collect()));
    let widest = |column: usize| lines.iter().map(|cells| cells[column].chars().count()).max().unwrap_or(0);
    let widths = Vec::from_iter((0..head.len()).map(widest));
    let pad = |(column, cell): (usize, &String)| {
        let width = widths[column];
        if head[column].starts_with('>') { format!("{cell:>width$}") } else { format!("{cell:<width$}") }
    };
    lines.iter().map(|cells| Vec::from_iter(cells.iter().enumerate().map(pad)).join("  ").trim_end().to_string() + "\n").collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn columns_align_and_control_characters_are_escaped() {
        let rows = [vec!["7".into(), "a\n\x1b[2J".into()], vec!["1234".into(), "é".into()]];
        assert_eq!(super::render(&[">N", "FILE"], rows), "   N  FILE\n   7  a\\n\\u{1b}[2J\n1234  é\n");
    }

    #[test]
    fn different_names_are_shown_differently() {
        let names: [&[u8]; 7] = [b"a\nb", b"a\tb", b"a?b", b"a\\nb", b"a\xffb", b"a\\xffb", "a\u{200B}b".as_bytes()];
        assert_eq!(names.map(super::escaped), [r"a\nb", r"a\tb", "a?b", r"a\\nb", r"a\xffb", r"a\\xffb", r"a\u{200b}b"]);
    }
}
