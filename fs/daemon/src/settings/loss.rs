//! `--on-loss` and `--after-loss`.

use holdfast_fs_fuse::OnLoss;

#[derive(Debug, Clone, Copy)]
pub struct LossOptions {
    /// `None`: a mount stops after a crash, and continues after an eviction.
    pub on_loss: Option<OnLoss>,
    pub after_loss: AfterLoss,
}

/// What the process does once one of its mounts has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterLoss {
    Wait,
    Remount,
    Exit,
}

impl std::str::FromStr for AfterLoss {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().to_ascii_lowercase().as_str() {
            "wait" => Ok(Self::Wait),
            "remount" => Ok(Self::Remount),
            "exit" => Ok(Self::Exit),
            _ => Err("write wait, remount or exit"),
        }
    }
}
