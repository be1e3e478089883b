//! How a caller wants to use a volume.

use crate::{Result, csi, parse};
use std::collections::BTreeMap;
use tonic::Status;

const READER_MODES: [i32; 2] = [2, 3];

pub struct Access {
    pub options: Vec<String>,
    pub is_read_only: bool,
    /// The pod's `fsGroup`.
    pub group: Option<u32>,
}

impl Access {
    /// kubelet passes only the first of a volume's access modes. The attribute [`parse::WRITABLE`] stands for the others.
    pub fn of(capability: Option<&csi::VolumeCapability>, attributes: &BTreeMap<String, String>) -> Result<Access> {
        let capability = capability.ok_or_else(|| Status::invalid_argument("the volume capability is missing"))?;
        let Some(mount) = &capability.mount else {
            return Err(Status::invalid_argument("a Holdfast volume is a filesystem; use volumeMode Filesystem"));
        };
        let mode = capability.access_mode.as_ref().map(|access| access.mode).filter(|mode| *mode != 0);
        let mode = mode.ok_or_else(|| Status::invalid_argument("the access mode is missing"))?;
        let options = holdfast_fs_fuse::parse_options(&mount.mount_flags.join(",")).map_err(Status::invalid_argument)?;
        let group = match mount.volume_mount_group.as_str() {
            "" => None,
            text => Some(parse::owner_id(text).ok_or_else(|| Status::invalid_argument(format!("{text:?} is not a group id")))?),
        };
        let is_writable = attributes.get(parse::WRITABLE).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
        let is_read_only = (READER_MODES.contains(&mode) && !is_writable) || options.read_only || options.snapshot.is_some();
        Ok(Access { options: mount.mount_flags.clone(), is_read_only, group })
    }

    /// Whether a mount with these options shows the same directory and snapshot.
    pub fn has_view_of(&self, options: &[String]) -> bool {
        let view = |options: &[String]| holdfast_fs_fuse::parse_options(&options.join(",")).map(|parsed| (parsed.subdir, parsed.snapshot));
        view(&self.options) == view(options)
    }
}
