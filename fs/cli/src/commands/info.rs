//! `holdfast info`: where a file or directory is stored, how healthy it is, and who has it open.

use super::fs::jobs::counted;
use crate::args::{Info, UsageError};
use crate::bucket_path;
use crate::output::human;
use crate::table::{escaped, print_json, printable, render};
use anyhow::ensure;
use holdfast_fs_daemon::api::{self, Opener, OsdUse, PathInfo};

pub async fn run(Info { path, bucket, snapshot, json, of }: Info) -> anyhow::Result<()> {
    let is_on_mount = bucket.is_none() && bucket_path::split_bucket(&path).is_none();
    ensure!(snapshot.is_none() || !is_on_mount, UsageError("--snapshot needs --bucket, or a path such as BUCKET:/PATH"));
    let mut found = bucket_path::connect(&path, bucket, &of, "the OSDs and the other clients").await?;
    let request = api::GetPathInfoRequest { bucket: found.bucket, snapshot: snapshot.or(found.snapshot), path: found.path };
    let info = found.client.call(request).await?;
    if json {
        return print_json(&info);
    }
    print!("{}", describe(&info));
    Ok(())
}

fn describe(info: &PathInfo) -> String {
    let snapshot = info.snapshot.as_ref().map_or(String::new(), |name| format!(" in the snapshot {name}"));
    let mut lines = vec![
        ("path", format!("{}:/{}{snapshot}", info.bucket, escaped(info.raw_path.as_deref().unwrap_or(info.path.as_bytes())))),
        ("size", size(info)),
    ];
    let stripes = |code: &api::CodeUse| format!("{}: {} in {}", code.code, human(code.bytes), counted(code.stripes, "stripe", "stripes"));
    lines.extend(info.codes.iter().map(|code| ("code", stripes(code))));
    lines.extend(
        (info.inline_bytes > 0).then(|| ("inline", format!("{} in the metadata log, until it is packed", human(info.inline_bytes)))),
    );
    lines.extend((info.store_bytes > 0).then(|| ("store", format!("{} on the S3 store", human(info.store_bytes)))));
    lines.push(("health", health(info)));
    let below = |opener: &Opener| if opener.path == info.path { String::new() } else { format!("/{} ", escaped(&opener.path)) };
    lines.extend(info.open.iter().map(|opener| ("open", format!("{}by {}", below(opener), who(opener)))));
    lines.extend(info.silent.iter().map(|opener| ("open", format!("perhaps by {}, which does not answer", who(opener)))));
    lines.extend((info.kind == "file" && info.open.is_empty() && info.silent.is_empty()).then(|| ("open", "by nobody".into())));
    let summary: String = lines.iter().map(|(label, text)| format!("{label:<10} {}\n", printable(text))).collect();
    if info.osds.is_empty() { summary } else { format!("{summary}\n{}", osds(&info.osds)) }
}

fn size(info: &PathInfo) -> String {
    match info.kind.as_str() {
        "file" => human(info.bytes),
        "directory" => {
            let (files, directories) = (counted(info.files, "file", "files"), counted(info.directories, "directory", "directories"));
            let partial = if info.partial { "; the directory has more, and all figures cover only this part" } else { "" };
            format!("{} in {files} and {directories}{partial}", human(info.bytes))
        }
        "symlink" => "a symbolic link has no data".into(),
        _ => "a special file has no data".into(),
    }
}

fn health(info: &PathInfo) -> String {
    let stripes = |count| counted(count, "stripe lacks", "stripes lack");
    let spare = info.spare_shards.map(|spare| counted(spare.into(), "more shard", "more shards"));
    match (info.unreadable_stripes, info.degraded_stripes, spare) {
        (0, 0, None) => "ok".into(),
        (0, 0, Some(spare)) => format!("ok: every stripe can lose {spare}"),
        (0, degraded, spare) => format!("degraded: {} shards, and the weakest can lose {}", stripes(degraded), spare.unwrap_or_default()),
        (unreadable, ..) => format!("unreadable: {} too many shards", stripes(unreadable)),
    }
}

fn who(opener: &Opener) -> String {
    let place = opener.host.as_ref().or(opener.address.as_ref()).map_or(String::new(), |host| format!(" on {host}"));
    format!("{} ({}{place})", opener.session, opener.kind)
}

fn osds(osds: &[OsdUse]) -> String {
    let row = |osd: &OsdUse| {
        let shards = if osd.missing > 0 { format!("{} ({} missing)", osd.shards, osd.missing) } else { osd.shards.to_string() };
        vec![osd.id.clone(), osd.host.clone().unwrap_or("-".into()), osd.state.clone(), shards, human(osd.bytes), osd.path.clone()]
    };
    render(&["OSD", "HOST", "STATE", ">SHARDS", ">STORED", "PATH"], osds.iter().map(row))
}
