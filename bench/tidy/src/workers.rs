//! The requests and the workers of `meta/server` meet only through handles and effects. `Service` alone knows both sides.

use crate::layers::tokens;
use crate::tree::{files, read};

const SERVICE: &str = "meta/server/src/service";

/// The path and the text of each file of the service, except its tests: those of the workers, and all others.
fn sides() -> (Vec<(String, String)>, Vec<(String, String)>) {
    let all = files(SERVICE, ".rs").into_iter().map(|path| (path.to_string_lossy().into_owned(), read(path)));
    all.filter(|(path, _)| !path.contains("/tests")).partition(|(path, _)| path.starts_with(&format!("{SERVICE}/work")))
}

/// The items at the top level of a file. The semicolon after a group of imports is an item of its own.
fn items(text: &str) -> Vec<Vec<&str>> {
    let mut depth = 0;
    let ends_item = |token: &&str| {
        depth += i32::from(*token == "{") - i32::from(*token == "}");
        depth == 0 && [";", "}"].contains(token)
    };
    tokens(text).split_inclusive(ends_item).map(<[&str]>::to_vec).collect()
}

fn has(tokens: &[&str], phrase: &[&str]) -> bool {
    tokens.windows(phrase.len()).any(|window| window == phrase)
}

/// `core` is both the module and the field of `Service`.
fn names_core(text: &str) -> bool {
    tokens(text).iter().any(|token| ["Core", "core"].contains(token))
}

/// Whether anything but a method of `Service` reaches the workers, or `Core` reaches `Service`.
fn names_work(text: &str) -> bool {
    items(text).iter().any(|item| {
        let head = item.split(|token| *token == "{").next().unwrap_or_default();
        match head {
            [.., "Service"] if head.contains(&"impl") => false,
            [.., "Core"] if item.contains(&"Service") => true,
            // It says what has become available, and names no worker.
            ["use", .., "Supply", ";"] => false,
            _ => item.contains(&"Work") || has(item, &["work", ":", ":"]) || has(item, &[":", ":", "work"]) || has(item, &[".", "work"]),
        }
    })
}

#[test]
fn no_worker_names_core() {
    for (path, text) in sides().0 {
        assert!(!names_core(&text), "{path} names Core; a worker uses the types of handles.rs");
        let holds_service = |item: &Vec<&str>| item.contains(&"struct") && item.contains(&"Service") && !has(item, &["mod", "tests"]);
        assert!(!items(&text).iter().any(holds_service), "{path} keeps a Service, which reaches all of Core");
    }
}

#[test]
fn core_names_no_worker() {
    for (path, text) in sides().1 {
        assert!(!names_work(&text), "{path} reaches the workers outside `impl Service`; publish an effect instead");
    }
}

#[test]
fn no_handle_gives_out_core() {
    for (path, text) in sides().1 {
        let tokens = tokens(&text);
        let is_alias = |statement: &[&str]| statement.iter().skip_while(|token| **token != "type").any(|token| *token == "Core");
        assert!(!tokens.split(|token| *token == ";").any(is_alias) && !has(&tokens, &["Core", "as"]), "{path} gives Core another name");
    }
    for item in items(&read(format!("{SERVICE}/handles.rs"))).iter().filter(|item| item.contains(&"Core")) {
        let is_private_field = item.ends_with(&["(", "Arc", "<", "Core", ">", ")", ";"]);
        assert!(item[0] == "use" || is_private_field || has(item, &["fn", "of"]), "this could give out Core: {}", item.join(" "));
    }
}

#[test]
fn the_list_names_each_worker_once() {
    let list = read(format!("{SERVICE}/work.rs"));
    let list = tokens(&list);
    let mut workers = 0;
    for (path, text) in sides().0 {
        for head in tokens(&text).windows(4).filter(|head| head.starts_with(&["impl", "Worker", "for"])) {
            let is_start = |call: &&[&str]| matches!(call, ["spawn", "(", _, ":", ":", name] if *name == head[3]);
            assert_eq!(list.windows(6).filter(is_start).count(), 1, "{} of {path}", head[3]);
            workers += 1;
        }
    }
    assert!(workers > 0);
    assert_eq!(list.iter().filter(|token| **token == "spawn").count(), workers);
}

#[test]
fn a_call_across_the_border_is_found() {
    assert!(names_core("fn run(service: Arc<Core>) {}") && names_core("impl Service { fn f(&self) { self.core.sessions.lock(); } }"));
    assert!(!names_core("use holdfast_meta_core::read; // Core\n"));
    for (text, is_forbidden) in [
        ("use super::work::{Supply, packs};", true),
        ("use super::work;", true),
        ("struct Core { background: super::Work }", true),
        ("struct Core { owner: Weak<Service> }", true),
        ("impl Service {} fn wake(service: &Service) { service.work.join(); }", true),
        ("use super::work::Supply; impl Service { fn f(&self) { if x {} self.work.join(); } }", false),
        ("impl Core { async fn f(work: impl Future) { work.await } }", false),
    ] {
        assert_eq!(names_work(text), is_forbidden, "{text}");
    }
}
