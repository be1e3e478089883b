//! How directories become, or return as, a member: founding, growth from a single process, joining and restart.
//!
//! The identity is durable before any cluster file says `member`. A join writes nothing until the cluster has admitted the node.
//! The cluster replaces an admitted node that never started when another joins at its address, so a crashed join can be repeated.

use super::Plan;
use crate::node::join::{self, Admitted, NewNode};
use crate::settings::{NetworkOptions, Options};
use crate::storage::etcd::StoredNode;
use crate::storage::files::{self, NodeFile};
use crate::storage::migrate;
use crate::storage::sealing::{self, SealingKeys};
use anyhow::{Context, bail, ensure};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::credentials::Credentials;
use holdfast_objstore_host::layout::{Layout, Membership, State};
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::cluster::{ClusterMap, NodeId, Roles};
use holdfast_objstore_rpc::Peer;
use holdfast_objstore_rpc::pki::Authority;
use holdfast_objstore_rpc::token::{Kind, Token};
use std::net::TcpListener;

/// A node whose flags and directories have been checked.
pub struct Candidate {
    pub(super) options: NetworkOptions,
    pub(super) listener: TcpListener,
    pub(super) address: String,
    host: String,
    pub(super) roles: Roles,
    /// Nobody chose the code of the cluster that this node founds.
    pub(super) automatic_code: bool,
    /// Set until a new node has been admitted.
    token: Option<Token>,
    admitted: Option<(NodeFile, Option<ClusterMap>)>,
}

impl Candidate {
    /// Returns `None` for a single process. Writes nothing. Empty directories return as the node `recovered`.
    pub fn examine(
        args: &Options,
        layout: &mut Layout,
        recovered: Option<StoredNode>,
        disk: &RealDisk,
    ) -> anyhow::Result<Option<Candidate>> {
        let stored = layout.member.map(|_| files::load_identity(layout, disk)).transpose()?;
        let stored = stored.or(recovered.as_ref().map(|node| node.file.clone()));
        layout.member = layout.member.or(recovered.as_ref().map(|node| node.membership));

        let Some(options) = args.network.clone() else {
            ensure!(
                stored.is_none(),
                "{} belongs to a networked cluster; start it with --listen ADDRESS:PORT; nothing was changed",
                layout.home().display()
            );
            return Ok(None);
        };

        let roles =
            layout.member.map(|own| own.roles).or(options.roles).unwrap_or(Roles { meta: true, osd: layout.backends.store.is_none() });
        let (host, token) = match stored {
            Some(file) => (check_member(&options, file.host, roles)?, None),
            None => (
                options.host.clone().or_else(crate::hostname).context("this machine has no hostname; add --host NAME")?,
                check_newcomer(&options, layout, roles)?,
            ),
        };

        if layout.member.is_none() && !roles.osd && layout.backends.store.is_none() {
            let has_osds =
                !layout.fresh || args.osds.is_some() || args.capacity.is_some() || layout.places.len() > 1 || layout.is_on_devices();
            ensure!(!has_osds, "a node without the osd role has one new directory and takes no --osds or --capacity; nothing was changed");
            layout.assign_osd_ids(&[]);
        }

        let listen = options.listen;
        ensure!(
            options.advertise.is_some() || !listen.ip().is_unspecified(),
            "other nodes cannot connect to {listen}; add --advertise HOST:PORT with an address of this machine; nothing was changed"
        );
        let listener = TcpListener::bind(listen).with_context(|| format!("cannot listen on {listen}"))?;
        let address = options.advertise.clone().unwrap_or(listener.local_addr()?.to_string());

        if layout.fresh && recovered.is_none() {
            layout.member = Some(Membership { node: NodeId::FOUNDER, roles, replicated: false });
        }
        // A single process may have got its code from `--code` at an earlier startup.
        let automatic_code = args.code.is_none() && (layout.automatic_code || layout.code == Code::default_for(layout.places.len()));
        Ok(Some(Candidate {
            options,
            listener,
            address,
            host,
            roles,
            automatic_code,
            token,
            admitted: recovered.map(|node| (node.file, None)),
        }))
    }

    /// Exchanges the token for an identity and gives `layout` the ids that the cluster assigned.
    pub async fn join(&mut self, layout: &mut Layout) -> anyhow::Result<()> {
        let Some(token) = self.token.take() else { return Ok(()) };
        let node = NewNode {
            host: self.host.clone(),
            address: self.address.clone(),
            meta: self.roles.meta,
            osds: layout.places.len() as u32,
            etcd: layout.backends.etcd.clone(),
            store: layout.backends.store.clone(),
        };
        let (identity, admitted, _) = join::enroll(&self.options.join, &token, Some(node)).await.context("cannot join the cluster")?;
        let Admitted { admission, keys, sealing, authority, format_level } =
            admitted.filter(|node| node.admission.osds.len() == layout.places.len()).context("the cluster's reply is incomplete")?;
        migrate::refuse_cluster(format_level.map(u64::from))
            .with_context(|| format!("cannot join the cluster (run `holdfast node remove {}` there)", self.host))?;

        (layout.cluster, layout.code) = (token.cluster, admission.map.code);
        layout.member = Some(Membership { node: admission.node, roles: self.roles, replicated: true });
        layout.assign_osd_ids(&admission.osds);
        layout.start_at_level(format_level.map_or(FormatLevel::OLDEST_SERVED, FormatLevel));
        self.admitted =
            Some((NodeFile { host: self.host.clone(), identity, authority, sealing, keys, removed: false }, Some(admission.map)));
        Ok(())
    }

    /// The S3 keys that came with the admission.
    pub fn keys(&self) -> Option<Credentials> {
        self.admitted.as_ref().map(|(file, _)| file.keys.clone())
    }

    /// The cluster of the token, until the node has been admitted.
    pub fn cluster_to_join(&self) -> Option<u128> {
        self.token.as_ref().map(|token| token.cluster)
    }

    /// The sealing keys that came with the admission, or from etcd.
    pub fn sealing_keys(&self) -> Option<SealingKeys> {
        self.admitted.as_ref().map(|(file, _)| file.sealing.clone())
    }

    /// Stores the identity of a new member. For a founder, this creates the certificate authority.
    pub fn write_files(&self, layout: &Layout, disk: &RealDisk, keys: &Credentials) -> anyhow::Result<()> {
        if let Some((file, map)) = &self.admitted {
            map.iter().try_for_each(|map| files::store(layout, disk, files::MAP, map))?;
            return files::store(layout, disk, files::IDENTITY, file);
        }
        let authority = Authority::generate(layout.cluster)?;
        let identity = authority.identity(Peer::Node(NodeId::FOUNDER))?;
        let file = NodeFile {
            host: self.host.clone(),
            identity,
            authority: Some(authority),
            sealing: sealing::load(layout, disk).unwrap_or_else(SealingKeys::generate),
            keys: keys.clone(),
            removed: false,
        };
        files::store(layout, disk, files::IDENTITY, &file)
    }

    /// Turns a single process into a founder if necessary, and restores missing copies of the identity.
    pub fn into_plan(self, layout: &mut Layout, disk: &RealDisk, keys: &Credentials) -> anyhow::Result<Plan> {
        if layout.member.is_none() {
            self.write_files(layout, disk, keys)?;
            layout.member = Some(Membership { node: NodeId::FOUNDER, roles: self.roles, replicated: false });
            layout.epoch += 1;
            layout.write(disk, State::Ready)?;
        }
        let (file, map) = (files::load_identity(layout, disk)?, files::load_map(layout, disk));
        ensure!(
            map.is_some() || !layout.is_replicated() || !self.options.join.is_empty() || layout.backends.etcd.is_some(),
            "{} is missing or damaged; start once with --join and the address of another node",
            layout.home().join(files::MAP).display()
        );
        files::store(layout, disk, files::IDENTITY, &file)?;
        Ok(Plan { candidate: self, file, map, is_forced: false })
    }
}

/// Returns the member's host name. The host and the roles are fixed, because the placement of stored data depends on them.
fn check_member(options: &NetworkOptions, host: String, roles: Roles) -> anyhow::Result<String> {
    let way = "to change that, remove the node and join again; nothing was changed";
    ensure!(options.host.as_ref().is_none_or(|given| given.eq_ignore_ascii_case(&host)), "this node has --host {host}; {way}");
    let names = match (roles.meta, roles.osd) {
        (true, true) => "meta,osd",
        (true, false) => "meta",
        (false, true) => "osd",
        (false, false) => "gateway",
    };
    ensure!(options.roles.is_none_or(|given| given == roles), "this node has --roles {names}; {way}");
    Ok(host)
}

/// Checks directories that are not a member yet. Returns the token if they join a cluster.
fn check_newcomer(options: &NetworkOptions, layout: &Layout, roles: Roles) -> anyhow::Result<Option<Token>> {
    let home = layout.home().display();
    if !options.join.is_empty() {
        ensure!(layout.fresh, "{home} holds a cluster of its own, and only empty directories can join; nothing was changed");
        let token = join::read_token(options.token_file.as_deref(), Kind::Node)?;
        return token.context("--join needs --token-file; create a token on a member with `holdfast token create`").map(Some);
    }
    if layout.fresh && !options.init {
        bail!("{home} is empty; add --join ADDRESS --token-file FILE to join a cluster, or --init to found a new one; nothing was changed");
    }
    ensure!(options.token_file.is_none(), "--token-file needs --join; nothing was changed");
    ensure!(roles.meta, "the first node of a cluster needs the meta role; nothing was changed");
    Ok(None)
}
