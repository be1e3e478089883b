//! `holdfast bucket create`: makes a bucket, and gives it the settings that other commands would.
//!
//! Everything is checked before the first change. Each step is one command, so after a failure the rest can be printed and run later.

use crate::args::bucket::CreateBucket;
use crate::args::duration::{Period, in_words};
use crate::args::versions::Keeping;
use crate::output::human;
use crate::prompt::Asking;
use crate::signals::Signals;
use anyhow::{anyhow, ensure};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api::{self, milliseconds};
use holdfast_meta_server::SCHEDULED_SNAPSHOTS_MAX;
use holdfast_objstore_base::text::shell_word;
use holdfast_objstore_base::units::format_duration;
use holdfast_objstore_proto::Code;
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Create(Option<Code>),
    Quota {
        bytes: u64,
    },
    /// `None` keeps them for ever.
    Versions {
        days: Option<u32>,
    },
    Schedule {
        every: Duration,
        keep: Duration,
    },
    Group {
        gid: u32,
    },
}

pub async fn run(args: CreateBucket) -> anyhow::Result<()> {
    let steps = plan(&args)?;
    let name = args.name.as_str();
    let mut client = args.of.connect().await?;
    if let [only] = steps[..] {
        return only.run(&mut client, name).await;
    }

    let mut check = api::CheckNewBucketRequest { name: name.into(), ..Default::default() };
    for step in &steps {
        match step {
            Step::Quota { .. } => check.live_only_quota = true,
            Step::Schedule { every, keep } => check.scheduled_snapshots.push(snapshots_kept(*every, *keep)),
            _ => {}
        }
    }
    client.call(check).await?;

    let mut signals = Signals::take()?;
    for (done, step) in steps.iter().enumerate() {
        let outcome = tokio::select! {
            outcome = step.run(&mut client, name) => outcome,
            () = signals.any() => Err(anyhow!("interrupted")),
        };
        let Err(error) = outcome else { continue };

        // A bucket that existed before must not get these settings.
        let is_refused = error.downcast_ref::<api::Error>().is_some_and(|error| error.kind != api::Kind::Unavailable);
        if done > 0 {
            eprintln!("the bucket {name} exists, but lacks some settings. These commands add them:");
        } else if is_refused {
            return Err(error);
        } else {
            eprintln!("the bucket {name} may have been created, without its settings. These commands remain:");
        }
        steps[done..].iter().for_each(|step| eprintln!("  holdfast {}{}", step.command(name), args.of.as_typed()));
        return Err(error);
    }
    Ok(())
}

/// The group comes last, so nobody writes before the limits and the protection are in place.
fn plan(args: &CreateBucket) -> anyhow::Result<Vec<Step>> {
    let mut steps = vec![Step::Create(args.code)];
    steps.extend(args.quota.filter(|bytes| *bytes > 0).map(|bytes| Step::Quota { bytes }));
    steps.extend(match args.keep_versions {
        Some(Keeping::Days(days)) => Some(Step::Versions { days: Some(days) }),
        Some(Keeping::Forever) => Some(Step::Versions { days: None }),
        Some(Keeping::Off) | None => None,
    });
    steps.extend(schedules(&args.snapshots, Asking::only_if(!args.yes))?);
    steps.extend(args.group.map(|gid| Step::Group { gid }));
    Ok(steps)
}

fn schedules(typed: &[(Period, Period)], asking: Asking) -> anyhow::Result<Vec<Step>> {
    let mut steps = Vec::new();
    for (every, keep) in typed {
        let text = format!("--snapshots {}:{}", every.text, keep.text);
        let every = asking.duration("the interval", every.clone())?;
        let keep = asking.duration("the retention", keep.clone().of_schedule(every, "snapshot"))?;

        ensure!(every.as_secs() > 0 && every.subsec_nanos() == 0, "{text}: the interval is a whole number of seconds");
        ensure!(keep >= every, "{text}: a snapshot is kept for at least one interval; the interval comes first");
        let count = snapshots_kept(every, keep);
        ensure!(count <= SCHEDULED_SNAPSHOTS_MAX, "{text}: a schedule keeps at most {SCHEDULED_SNAPSHOTS_MAX} snapshots");
        let is_repeated = steps.iter().any(|step| matches!(step, Step::Schedule { every: earlier, .. } if *earlier == every));
        ensure!(!is_repeated, "{text}: a bucket has one schedule for each interval");

        steps.push(Step::Schedule { every, keep });
    }
    Ok(steps)
}

fn snapshots_kept(every: Duration, keep: Duration) -> u64 {
    keep.as_nanos().div_ceil(every.as_nanos()) as u64
}

impl Step {
    async fn run(self, client: &mut Client, name: &str) -> anyhow::Result<()> {
        let bucket = name.to_owned();
        match self {
            Step::Create(code) => {
                client.call(api::CreateBucketRequest { name: bucket, code: code.map(|code| code.to_string()).unwrap_or_default() }).await?;
                // The bucket exists now, so a failure to describe it is no error.
                report_created(name, super::find(client, name).await.ok());
            }
            Step::Quota { bytes } => {
                let reply = client.call(api::SetBucketQuotaRequest { bucket, bytes: Some(bytes), files: None, live_only: true }).await?;
                ensure!(!reply.postponed, "the bucket's files are still being counted");
                println!("{name} is limited to {}, without its old versions", human(bytes));
            }
            Step::Versions { days } => {
                crate::commands::versions::keep(client, name, days.map_or(Keeping::Forever, Keeping::Days), false).await?;
            }
            Step::Schedule { every, keep } => {
                client.call(api::SetScheduleRequest { bucket, every_ms: milliseconds(every), keep_ms: Some(milliseconds(keep)) }).await?;
                println!("{name} gets a snapshot every {}, each kept for {}", in_words(every), in_words(keep));
            }
            Step::Group { gid } => give_to_group(client, name, gid).await?,
        }
        Ok(())
    }

    /// The arguments of the command that does the same.
    fn command(self, name: &str) -> String {
        let name = shell_word(name);
        match self {
            Step::Create(None) => format!("bucket create {name}"),
            Step::Create(Some(code)) => format!("bucket create {name} --code {code}"),
            Step::Quota { bytes } => format!("quota set {name} --bytes {bytes} --live-only"),
            Step::Versions { days: Some(days) } => format!("bucket set {name} --keep-versions {days}d"),
            Step::Versions { days: None } => format!("bucket set {name} --keep-versions forever"),
            Step::Schedule { every, keep } => {
                let [every, keep] = [every, keep].map(format_duration);
                format!("snapshot schedule {name} --every {every} --keep {keep}")
            }
            Step::Group { gid } => format!("bucket set {name} --group {gid}"),
        }
    }
}

pub(super) async fn give_to_group(client: &mut Client, name: &str, gid: u32) -> anyhow::Result<()> {
    client.call(api::SetBucketGroupRequest { name: name.into(), gid }).await?;
    println!("the group {gid} may write to {name}, and owns its new files");
    Ok(())
}

fn report_created(name: &str, bucket: Option<api::Bucket>) {
    let Some(bucket) = bucket else { return println!("created the bucket {name}; holdfast bucket list shows its code") };
    println!("created the bucket {name} with the code {}", bucket.code);
    if let Some(warning) = bucket.warning {
        eprintln!("warning: {warning}");
    }
}
