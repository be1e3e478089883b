//! Has a running cluster measure its hardware before the jobs, and words what is missing.

use crate::hardware::{Hardware, Survey, Surveyor};
use crate::link::MeasureLink;
use crate::session::Session;
use std::path::Path;
use std::time::Duration;

/// A shorter step is mostly startup, and a longer one only keeps the disks from their clients.
const STEP_MIN: Duration = Duration::from_millis(250);
const STEP_MAX: Duration = Duration::from_secs(2);
const STEPS: u32 = 6;
const NAMED_MAX: usize = 6;

/// Sets the hardware, the code and the link of the session. A failure becomes a sentence of the report.
pub fn take(
    session: &mut Session,
    surveyor: &dyn Surveyor,
    mount: &Path,
    measure_link: MeasureLink,
    runtime: Duration,
) -> anyhow::Result<()> {
    let step = runtime.clamp(STEP_MIN, STEP_MAX);
    let announce = || {
        let seconds = (STEPS * step).as_secs_f64().ceil();
        session
            .progress
            .say(&format!("The nodes now measure their disks. That loads each fully for {seconds} s, and slows other clients."));
    };

    session.progress.label("measuring the disks".into());
    let has_store = surveyor.survey(false).is_ok_and(|survey| survey.hardware.has_store);
    let refusal = if has_store { None } else { surveyor.measure_disks(step, &announce).err() };
    let refusal = refusal.map(|error| format!("The disks were not measured in this run: {error:#}."));
    refusal.iter().for_each(|refusal| session.progress.say(refusal));
    session.common.stop.check()?;

    session.progress.label("measuring the link".into());
    let (mut hardware, code) = match surveyor.survey(true) {
        Ok(Survey { mut hardware, code, .. }) => {
            hardware.lacks = lacks(&hardware, refusal);
            (hardware, code)
        }
        Err(error) => {
            let lacks = vec![format!("The jobs have no ceilings, because the mount did not describe its cluster: {error:#}.")];
            (Hardware { lacks, ..Hardware::default() }, String::new())
        }
    };

    // A single node reaches its disks without a link.
    if !hardware.has_store && (hardware.is_remote || hardware.hosts.len() != 1) {
        match measure_link(mount) {
            Ok(link) => hardware.link = Some(link),
            Err(error) => hardware.lacks.push(format!("The link to the nodes was not measured: {error:#}.")),
        }
    }

    let environment = &mut session.environment;
    environment.code = Some(code).filter(|code| !code.is_empty()).unwrap_or_else(|| environment.code.clone());
    environment.hardware = Some(hardware);
    Ok(())
}

fn lacks(hardware: &Hardware, refusal: Option<String>) -> Vec<String> {
    if hardware.has_store {
        return vec!["The jobs have no ceilings, because the data is in an S3 store. Its speed and its link were not measured.".into()];
    }

    let silent = hardware.hosts.iter().filter_map(|host| Some(format!("{} did not answer ({})", host.name, host.error.as_ref()?)));
    let mut gaps = Vec::from_iter(silent.take(NAMED_MAX));
    let unmeasured = Vec::from_iter(hardware.disks().filter(|(_, disk)| disk.speeds.is_none()).map(|(_, disk)| disk.name()));
    match (unmeasured.len(), hardware.disks().count()) {
        (_, 0) if gaps.is_empty() => gaps.push("no disk for the bucket is in service".into()),
        (0, _) => {}
        (missing, all) if missing == all => gaps.push("the disks have no stored figures".into()),
        (missing, _) if missing > NAMED_MAX => gaps.push(format!("{missing} disks have no stored figures")),
        _ => gaps.push(format!("there are no stored figures for {}", unmeasured.join(", "))),
    }

    let oldest = hardware.disks().filter_map(|(_, disk)| Some(disk.speeds.as_ref()?.date.as_str())).min();
    let consequence = if gaps.is_empty() {
        oldest.filter(|_| refusal.is_some()).map(|date| format!("The ceilings use the figures that the nodes stored at {date}."))
    } else {
        Some(format!("The jobs have no ceilings, because {}.", gaps.join(", and ")))
    };
    refusal.into_iter().chain(consequence).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hardware::tests::three_hosts;

    #[test]
    fn the_report_says_what_it_lacks() {
        assert!(lacks(&three_hosts(), None).is_empty());

        let cases: [(fn(&mut Hardware), &str); 6] = [
            (|_| (), "use the figures that the nodes stored at 2027-01-09T05:00:00Z."),
            (|hardware| hardware.hosts[1].disks[1].speeds = None, "no stored figures for osd.3."),
            (
                |hardware| hardware.hosts.iter_mut().flat_map(|host| &mut host.disks).for_each(|disk| disk.speeds = None),
                "no stored figures.",
            ),
            (|hardware| hardware.hosts[2].error = Some("it is down".into()), "because c did not answer (it is down)."),
            (|hardware| hardware.class = Some("hdd".into()), "no disk for the bucket is in service."),
            (|hardware| hardware.has_store = true, "Its speed and its link were not measured."),
        ];
        for (change, ending) in cases {
            let mut hardware = three_hosts();
            change(&mut hardware);
            let sentences = lacks(&hardware, Some("Refused.".into()));
            assert!(sentences.last().unwrap().ends_with(ending) && (sentences[0] == "Refused.") != hardware.has_store, "{sentences:?}");
        }
    }
}
