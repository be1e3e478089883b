//! `holdfast alias …`: sets, lists and removes the names of clusters. No cluster is asked.

use crate::args::alias::{Alias, directory, file, find};
use crate::table::{print_json, render};
use anyhow::{Context, ensure};
use holdfast_fs_daemon::node::read_any_token;
use serde_json::json;

pub fn run(command: Alias) -> anyhow::Result<()> {
    match command {
        Alias::Set { name, nodes, token_file } => {
            let (token, _) = read_any_token(Some(&token_file))?.context("name the token's file")?;
            ensure!(token_file.is_file(), "an alias records the path of its token, so the token must be in a file");
            ensure!(token.kind.name() == "admin", "an alias needs an admin token; create one with `holdfast token create --admin`");
            let token_file = serde_json::to_string(&std::path::absolute(token_file)?)?;
            let (path, text) = (file(&name)?, format!("cluster = {}\ntoken-file = {token_file}\n", json!(nodes.all)));
            let written = std::fs::create_dir_all(directory()?).and_then(|()| std::fs::write(&path, text));
            written.with_context(|| format!("cannot write {}", path.display()))?;
            println!("--cluster {name} now means {}", nodes.all.join(","));
            Ok(())
        }
        Alias::List { json } => list(json),
        Alias::Remove { name } => {
            ensure!(file(&name)?.exists(), "there is no alias {name}; see `holdfast alias list`");
            std::fs::remove_file(file(&name)?).with_context(|| format!("cannot remove the alias {name}"))
        }
    }
}

fn list(as_json: bool) -> anyhow::Result<()> {
    let (dir, mut aliases) = (directory()?, Vec::new());
    for entry in dir.exists().then(|| dir.read_dir()).transpose()?.into_iter().flatten() {
        if let Some(name) = entry?.file_name().to_string_lossy().strip_suffix(".toml") {
            aliases.extend(find(name)?.map(|(nodes, token_file)| (name.to_string(), nodes.all, token_file.display().to_string())));
        }
    }
    aliases.sort();
    if as_json {
        let rows = aliases.iter().map(|(name, nodes, file)| json!({ "name": name, "cluster": nodes, "token_file": file }));
        return print_json(&Vec::from_iter(rows));
    }
    print!("{}", render(&["NAME", "NODES", "TOKEN"], aliases.into_iter().map(|(name, nodes, file)| vec![name, nodes.join(","), file])));
    Ok(())
}
