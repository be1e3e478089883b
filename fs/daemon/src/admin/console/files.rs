//! The files of `web/`, which are part of the binary and are served as they are written.

use crate::admin::page;

macro_rules! files {
    ($($name:literal),*) => {
        &[
            ("", include_str!("web/index.html")),
            ("status.js", page::SCRIPT),
            ("status.css", page::STYLE),
            $(($name, include_str!(concat!("web/", $name)))),*
        ]
    };
}

static FILES: &[(&str, &str)] = files! {
    "console.css", "icon.svg", "main.js", "dom.js", "dialogs.js", "values.js", "session.js", "signature.js", "s3.js", "admin.js",
    "sign-in.js", "provider.js", "files.js", "file.js", "versions.js", "deletion.js", "transfer.js", "uploads.js", "buckets.js", "keys.js",
    "health.js", "listing.js", "restore.js", "snapshot.js", "keeping.js", "owners.js", "rules.js", "lifecycle.js"
};

/// The content type and the text.
pub fn find(name: &str) -> Option<(&'static str, &'static str)> {
    let (_, text) = FILES.iter().find(|(known, _)| *known == name)?;
    let content_type = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    Some((content_type, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_are_complete_and_total_under_200_kib() {
        for (name, text) in FILES {
            for import in text.split(" from \"./").skip(1).filter_map(|rest| rest.split('"').next()) {
                assert!(find(import).is_some(), "{name} imports {import}");
            }
        }
        assert!(FILES.iter().map(|(_, text)| text.len()).sum::<usize>() < 200 << 10);
    }
}
