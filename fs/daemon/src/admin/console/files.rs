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
    "health.js", "listing.js", "restore.js", "snapshot.js", "keeping.js", "sizes.js", "owners.js", "rules.js", "lifecycle.js",
    "callers.js", "shared.html", "shared.js", "sharing.js"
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
    use std::collections::BTreeSet;

    /// The names between `start` and the next quote.
    fn named(text: &'static str, start: &'static str) -> impl Iterator<Item = &'static str> {
        text.split(start).skip(1).filter_map(|rest| rest.split('"').next())
    }

    /// What a browser fetches before it can draw the page.
    fn first_load(page: &'static str) -> BTreeSet<&'static str> {
        let (mut found, mut left) = (BTreeSet::new(), vec![page]);
        while let Some(name) = left.pop() {
            let (content_type, text) = find(name).unwrap_or_else(|| panic!("{page:?} needs {name}"));
            if !found.insert(name) {
                continue;
            }
            left.extend(named(text, " from \"./"));
            if content_type.starts_with("text/html") {
                left.extend(named(text, " href=\"").chain(named(text, " src=\"")).filter(|name| !name.starts_with('#')));
            }
        }
        found
    }

    #[test]
    fn every_import_is_served() {
        for &(name, text) in FILES {
            for import in named(text, " from \"./").chain(named(text, "import(\"./")) {
                assert!(find(import).is_some(), "{name} imports {import}");
            }
        }
    }

    /// The files are neither compressed nor cached, so every visit fetches them again. Load a rarely used page with `import()`.
    #[test]
    fn the_first_load_of_a_page_is_under_200_kib() {
        for &(page, _) in FILES.iter().filter(|(name, _)| name.is_empty() || name.ends_with(".html")) {
            let files = first_load(page);
            let bytes: usize = files.iter().filter_map(|name| find(name)).map(|(_, text)| text.len()).sum();
            assert!(files.contains("s3.js") && bytes < 200 << 10, "{page:?} loads {bytes} bytes in {files:?}");
        }
    }
}
