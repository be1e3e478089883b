//! A Raft group on the simulated network and simulated disks. Member `i` has node id `i + 1`.

use crate::machine::{self, Machine};
use bytes::Bytes;
use holdfast_meta_log::{MemberChange, Result, SharedLog, raft};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::sim::SimDisk;
use holdfast_objstore_proto::cluster::{NodeId, Term};
use holdfast_objstore_rpc::Peer;
use holdfast_objstore_rpc::sim::SimNetwork;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Follows tokio's time. Wall clocks differ between the members.
pub struct HostClock {
    start: Instant,
    skew_ns: u64,
    pub suspended_ns: AtomicU64,
}

impl Clock for HostClock {
    fn wall_ns(&self) -> u64 {
        1_700_000_000_000_000_000 - self.skew_ns + self.boot_ns()
    }
    fn boot_ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64 + self.suspended_ns.load(Ordering::SeqCst)
    }
}

pub struct Host {
    pub disk: SimDisk,
    pub clock: Arc<HostClock>,
    pub config: raft::Config,
    pub machine: Arc<Machine>,
    pub tight: Arc<AtomicBool>,
    pub log: Option<SharedLog>,
}

pub fn dirs() -> Vec<PathBuf> {
    vec!["a/wal".into(), "b/wal".into()]
}

pub fn node(i: usize) -> NodeId {
    NodeId(i as u64 + 1)
}

impl Host {
    pub async fn open(&mut self, change: impl FnOnce(&mut raft::Config)) -> Result<SharedLog> {
        self.machine = Machine::start(&self.machine.stable);
        self.config.id += 1 << 24;
        let mut config = self.config.clone();
        change(&mut config);
        raft::open(Arc::new(self.disk.clone()), dirs(), config, self.clock.clone(), self.machine.clone()).await
    }
}

pub struct Members {
    pub net: SimNetwork,
    pub hosts: Vec<Host>,
    pub acknowledged: Vec<Bytes>,
    seed: u64,
}

pub async fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    for _ in 0..12_000 {
        if let Some(found) = look() {
            return found;
        }
        sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting until {what}");
}

impl Members {
    /// Grows a mirrored single-process log, which already holds a command, to `voters` members.
    pub async fn new(seed: u64, voters: usize) -> Self {
        let mut this = Self { net: SimNetwork::new(seed), hosts: Vec::new(), acknowledged: vec!["first".into()], seed };
        this.add_host();
        let alone = this.hosts[0].open(|config| config.address.clear()).await.unwrap();
        alone.propose("first".into()).await.unwrap();
        alone.shutdown().await;
        this.start(0).await;
        this.announce(0).await;
        for _ in 1..voters {
            this.join().await;
        }
        this.set_voters(0..voters).await;
        this
    }

    fn add_host(&mut self) -> usize {
        let i = self.hosts.len();
        let mut config = raft::Config { node: node(i).0, address: format!("host{i}:1"), id: self.seed.into(), ..machine::config() };
        config.mirrors.copies = 2;
        let clock = Arc::new(HostClock { start: Instant::now(), skew_ns: i as u64 * 60_000_000_000, suspended_ns: 0.into() });
        let machine = Machine::start(&Arc::default());
        self.hosts.push(Host { disk: SimDisk::new(self.seed), clock, config, machine, tight: Arc::default(), log: None });
        i
    }

    pub async fn join(&mut self) -> usize {
        let i = self.add_host();
        raft::create_empty(Arc::new(self.hosts[i].disk.clone()), dirs(), self.hosts[i].config.clone()).await.unwrap();
        self.start(i).await;
        self.announce(i).await;
        i
    }

    pub async fn announce(&self, i: usize) {
        self.change(MemberChange::Set { node: node(i), address: self.address(i).into() }).await.unwrap();
    }

    pub async fn change(&self, change: MemberChange) -> Result<()> {
        let (leader, term) = self.leader().await;
        self.log(leader).change_members(term, change).await
    }

    pub async fn set_voters(&self, voters: impl Iterator<Item = usize>) {
        let (leader, _) = self.leader().await;
        until("all have caught up", || self.log(leader).members().iter().all(|m| m.caught_up).then_some(())).await;
        self.change(MemberChange::Voters(voters.map(node).collect())).await.unwrap();
    }

    pub fn group(&self, i: usize) -> raft::Group {
        let tight = self.hosts[i].tight.clone();
        let network = self.net.endpoint(self.address(i), Peer::Node(node(i)));
        let batches = i.is_multiple_of(2).then(tokio::runtime::Handle::current);
        raft::Group { state_tight: Arc::new(move || tight.load(Ordering::SeqCst)), batches, ..raft::Group::new(network) }
    }

    pub async fn start(&mut self, i: usize) {
        let group = self.group(i);
        self.hosts[i].log = Some(self.hosts[i].open(|config| config.group = Some(group)).await.unwrap());
    }

    pub fn cut_power(&mut self, i: usize) {
        self.net.crash(self.address(i));
        self.seed += 1;
        let host = &mut self.hosts[i];
        let after = host.disk.crash(self.seed);
        std::mem::replace(&mut host.disk, after).cut_now();
        let stable = host.machine.stable.lock().clone();
        (host.machine, host.log) = (Machine::start(&Arc::new(Mutex::new(stable))), None);
    }

    pub async fn reboot(&mut self, i: usize) {
        self.cut_power(i);
        self.start(i).await;
    }

    pub fn address(&self, i: usize) -> &str {
        &self.hosts[i].config.address
    }

    pub fn log(&self, i: usize) -> &SharedLog {
        self.hosts[i].log.as_ref().unwrap()
    }

    /// The member with a read lease. Checks that no later leader exists, and that it has the last acknowledged command.
    pub fn reader(&self) -> Option<(usize, Term)> {
        let leading = |(i, host): (usize, &Host)| Some((i, host.log.as_ref()?.leadership().leading?));
        let leaders: Vec<_> = self.hosts.iter().enumerate().filter_map(leading).collect();
        let (i, term) = leaders.iter().copied().filter(|(i, term)| self.log(*i).may_read_in(*term).is_ok()).min_by_key(|l| l.1)?;
        assert!(leaders.iter().all(|(_, other)| *other <= term), "{term:?} has a lease among {leaders:?}");
        assert!(self.hosts[i].machine.live.lock().entries.iter().rev().any(|e| Some(&e.2) == self.acknowledged.last()), "a stale read");
        Some((i, term))
    }

    pub async fn leader(&self) -> (usize, Term) {
        until("a member leads", || self.reader()).await
    }

    pub async fn leader_after(&self, term: Term) -> (usize, Term) {
        until("a later term begins", || self.reader().filter(|(_, now)| *now > term)).await
    }

    pub async fn write(&mut self, count: usize) {
        let (leader, term) = self.leader().await;
        for _ in 0..count {
            let command = Bytes::from(format!("command {}", self.acknowledged.len()));
            self.log(leader).propose_in(term, command.clone()).await.unwrap();
            self.acknowledged.push(command);
        }
    }

    /// Waits until the running members are equal, and checks that they hold each acknowledged command once.
    pub async fn converge(&self) -> Vec<Bytes> {
        let running: Vec<&Host> = self.hosts.iter().filter(|host| host.log.is_some()).collect();
        let equal = || running.iter().all(|host| host.machine.live().entries == running[0].machine.live().entries);
        until("the members agree", || self.reader().filter(|_| equal())).await;
        let commands = running[0].machine.commands();
        for command in &self.acknowledged {
            assert_eq!(commands.iter().filter(|c| *c == command).count(), 1, "{command:?}");
        }
        commands
    }

    pub fn elections(&self) -> u64 {
        self.hosts.iter().map(|host| host.config.metrics.elections()).sum()
    }
}
