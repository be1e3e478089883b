//! How a filter's prefix and suffix select keys. They mean what they mean to the system whose protocol the subscriber uses.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syntax {
    Literal,
    /// `+` is a space, and `%3D` is `=`. The text as it is written matches too, as it did in release 0.5.0.
    Aws,
    /// The pattern is the prefix, `*` and the suffix. `*` is any text, and `?` is one byte.
    Minio,
}

impl Syntax {
    pub fn of_arn(arn: &str) -> Syntax {
        match arn.split(':').nth(1) {
            Some("aws") => Syntax::Aws,
            Some("minio") => Syntax::Minio,
            _ => Syntax::Literal,
        }
    }

    pub fn matches(self, prefix: &str, suffix: &str, key: &str) -> bool {
        match self {
            Syntax::Literal => key.starts_with(prefix) && key.ends_with(suffix),
            Syntax::Aws => {
                (key.starts_with(prefix) || key.starts_with(&decoded(prefix))) && (key.ends_with(suffix) || key.ends_with(&decoded(suffix)))
            }
            Syntax::Minio => matches_pattern(format!("{prefix}*{suffix}").as_bytes(), key.as_bytes()),
        }
    }

    /// Each key that the prefix selects starts with one of these texts. A subscriber must be allowed to list them all.
    pub fn listed_prefixes(self, prefix: &str) -> Vec<String> {
        match self {
            Syntax::Literal => vec![prefix.into()],
            Syntax::Aws => vec![prefix.into(), decoded(prefix)],
            Syntax::Minio => vec![prefix[..prefix.find(['*', '?']).unwrap_or(prefix.len())].into()],
        }
    }
}

/// A percent sign without two hexadecimal digits stands for itself. So does a text whose escapes are not UTF-8.
fn decoded(text: &str) -> String {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, others)) = rest.split_first() {
        if let [b'%', high, low, after @ ..] = rest
            && let Some((high, low)) = digit(high).zip(digit(low))
        {
            bytes.push(high * 16 + low);
            rest = after;
        } else {
            bytes.push(if *first == b'+' { b' ' } else { *first });
            rest = others;
        }
    }
    String::from_utf8(bytes).unwrap_or_else(|_| text.into())
}

/// The pattern has at least one star. Each part between two stars takes its first place, which leaves the most text for the others.
fn matches_pattern(pattern: &[u8], key: &[u8]) -> bool {
    let fits = |part: &[u8], text: &[u8]| part.iter().zip(text).all(|(wanted, found)| *wanted == b'?' || wanted == found);
    let mut parts = pattern.split(|byte| *byte == b'*');
    let first = parts.next().unwrap_or_default();
    let last = parts.next_back().unwrap_or_default();
    let Some(middle_bytes) = key.len().checked_sub(first.len() + last.len()) else { return false };
    if !fits(first, key) || !fits(last, &key[key.len() - last.len()..]) {
        return false;
    }
    let mut middle = &key[first.len()..first.len() + middle_bytes];
    for part in parts.filter(|part| !part.is_empty()) {
        let Some(start) = middle.windows(part.len()).position(|text| fits(part, text)) else { return false };
        middle = &middle[start + part.len()..];
    }
    true
}

#[cfg(test)]
mod tests {
    use super::Syntax::{Aws, Minio};

    #[test]
    fn each_system_reads_a_filter_in_its_own_way() {
        for (syntax, prefix, suffix, key, is_selected) in [
            (Minio, "", "*.jpg", "in/a.jpg", true),
            (Minio, "", "*.jpg", "in/a.jpg.txt", false),
            (Minio, "*/raw/", ".cr?", "2027/raw/a.cr3", true),
            (Minio, "*/raw/", ".cr?", "raw/a.cr3", false),
            (Minio, "a*b*", "b", "ab", false),
            (Minio, "a+b", "", "a b", false),
            (Aws, "", "*.jpg", "a.jpg", false),
            (Aws, "my+photos/year%3d2027/", "%C3%A9", "my photos/year=2027/\u{e9}", true),
            (Aws, "c++/", "100%", "c++/100%", true),
            (Aws, "%ff", "", "\u{fffd}", false),
        ] {
            assert_eq!(syntax.matches(prefix, suffix, key), is_selected, "{syntax:?} {prefix} {suffix} {key}");
            assert!(!is_selected || syntax.listed_prefixes(prefix).iter().any(|listed| key.starts_with(listed)));
        }
    }
}
