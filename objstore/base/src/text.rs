//! Users' names and paths within messages.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// One argument of a command that a message asks the user to run.
pub fn shell_word(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref();
    let visible = word.to_str().filter(|text| !text.contains(char::is_control));

    // Plain quotes would leave a control character to the terminal, and cannot hold a byte that is not UTF-8.
    visible.and_then(|text| shlex::try_quote(text).ok()).map_or_else(|| format!("$'{}'", word.as_bytes().escape_ascii()), String::from)
}

/// A text that differs for different names. It doubles each backslash, and writes each byte that is not UTF-8 as `\xNN`.
pub fn distinct(name: &[u8]) -> String {
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        text += &chunk.valid().replace('\\', r"\\");
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_each_word_as_it_was() {
        assert_eq!(["/mnt/disk-1/a_b.c", "my data"].map(shell_word), ["/mnt/disk-1/a_b.c", "'my data'"]);

        let words: [&[u8]; 8] = [b"", b"my data", b"it's", b"$(id) `id` \"*\"", b"~a!\\", b"a\n'b\x1b", b"caf\xe9f", "café".as_bytes()];
        for word in words {
            let script = format!("printf '%s.' {}", shell_word(OsStr::from_bytes(word)));
            let printed = std::process::Command::new("bash").args(["-c", &script]).output().unwrap().stdout;
            assert_eq!(printed, [word, b"."].concat(), "{script}");
        }
    }
}
