//! Reads a variable from the `EnvironmentFile=` of a unit, as systemd does.

use std::iter::Peekable;
use std::str::Chars;

/// The words that `$name` stands for in `ExecStart=`. The last assignment counts.
pub fn words_of(text: &str, name: &str) -> Option<Vec<String>> {
    let text = text.trim_start_matches('\u{FEFF}').replace("\r\n", "\n").replace('\r', "\n");
    let mut chars = text.chars().peekable();
    let mut found = None;

    while let Some(first) = chars.find(|c| !c.is_whitespace()) {
        let is_comment = matches!(first, '#' | ';');
        let mut key = String::from(first);
        while let Some(c) = chars.next_if(|c| *c != '\n' && (is_comment || *c != '=')) {
            key.push(c);
        }

        if chars.next() == Some('=') {
            let value = read_value(&mut chars);
            found = if key.trim_end() == name { Some(value) } else { found };
        }
    }
    found.map(|value| split(&value))
}

/// Quotes count only at the start of the value, or directly after other quoted text.
fn read_value(chars: &mut Peekable<Chars<'_>>) -> String {
    let mut value = String::new();
    while let Some(quote) = chars.next_if(|c| matches!(c, ' ' | '\t' | '"' | '\'')) {
        if quote.is_whitespace() {
            continue;
        }
        while let Some(c) = chars.next().filter(|c| *c != quote) {
            let escaped = chars.next_if(|next| quote == '"' && c == '\\' && matches!(next, '"' | '\\' | '`' | '$' | '\n'));
            if escaped != Some('\n') {
                value.push(escaped.unwrap_or(c));
            }
        }
    }

    while let Some(c) = chars.next().filter(|c| *c != '\n') {
        value.extend(if c == '\\' { chars.next().filter(|escaped| *escaped != '\n') } else { Some(c) });
    }
    value
}

/// Splits at white space outside quotes, and removes the quotes.
fn split(value: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;

    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (_, '\\') => word.get_or_insert_default().extend(chars.next()),
            (None, ' ' | '\t' | '\n') => words.extend(word.take()),
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), _) if open == c => quote = None,
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_are_those_that_systemd_passes() {
        for (text, words) in [
            ("A=\"/a --s3 9000\"\n#A=\"/b\"\n", Some("/a|--s3|9000")),
            ("\u{FEFF}; it's = a comment\r\n  A = /a  /b \r\n", Some("/a|/b")),
            ("A=/old\nA='/a \"/b c\"'", Some("/a|/b c")),
            ("A=\"/a \\\n  /b\n  \\\"/c d\\\"\"\nB=1", Some("/a|/b|/c d")),
            ("A=/a \\\n /b\n", Some("/a|/b")),
            ("B=\"x\nA=/a\"\nexport A=/b\nAA=/c\nA\n", None),
        ] {
            assert_eq!(words_of(text, "A").map(|words| words.join("|")).as_deref(), words, "{text:?}");
        }
    }
}
