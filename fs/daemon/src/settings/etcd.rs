//! The `--etcd*` flags and the files that they name.

use super::pem::{read_pem, read_text};
use anyhow::{anyhow, ensure};
use holdfast_meta_etcd::{Access, Address, Etcd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone)]
pub struct EtcdOptions {
    /// Empty without `--etcd`.
    pub addresses: Vec<String>,
    /// The name and the password file.
    pub user: Option<(String, PathBuf)>,
    pub authority: Option<PathBuf>,
    /// The certificate and its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    pub quota_bytes: u64,
    pub timeout: Option<Duration>,
}

impl EtcdOptions {
    /// A client that has not connected yet.
    pub(crate) fn client(&self) -> anyhow::Result<Option<Arc<Etcd>>> {
        if self.addresses.is_empty() {
            return Ok(None);
        }
        let address: Address = self.addresses.join(",").parse().map_err(|why| anyhow!("invalid --etcd: {why}"))?;
        ensure!(
            address.tls || (self.authority.is_none() && self.certificate.is_none()),
            "--etcd-ca and --etcd-cert need https:// endpoints"
        );
        let options = self.clone();
        let read_again = Box::new(move || options.read_access().map_err(|error| format!("{error:#}")));
        Ok(Some(Etcd::new(address, self.read_access()?, read_again)?))
    }

    fn read_access(&self) -> anyhow::Result<Access> {
        let authority = self.authority.as_ref().map(|path| read_pem("--etcd-ca", path, "CERTIFICATE")).transpose()?;
        let mut access = Access { authority, ..Access::default() };
        if let Some((certificate, key)) = &self.certificate {
            access.certificate = Some((read_pem("--etcd-cert", certificate, "CERTIFICATE")?, read_pem("--etcd-key", key, "PRIVATE KEY")?));
        }
        if let Some((name, path)) = &self.user {
            let text = read_text("--etcd-password-file", path)?;
            let password = text.trim_matches(['\r', '\n']);
            ensure!(!password.is_empty() && !password.contains('\n'), "{} must hold the etcd password on one line", path.display());
            access.user = Some((name.clone(), password.into()));
        }
        Ok(access)
    }
}
