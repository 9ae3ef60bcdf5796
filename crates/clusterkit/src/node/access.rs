//! Keeps the certificates and tokens of this node up to date, creates the CA of a new cluster, and lets nodes join with a
//! token.
//!
//! The file `access` is a copy of the last [`Access`] that the node has adopted. With it, a restarted node can connect to
//! other nodes and authenticate clients before the control plane runs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::access::{
    Access, AccessChange, AccessRefusal, Authority, FOUNDER, Token, TokenHash, TokenPurpose,
};
use clusterkit_core::control::{Applied, Command};
use clusterkit_core::id::NodeId;
use clusterkit_core::topology::{MembershipStage, RaftRole};
use futures_util::future::{FutureExt as _, join, join_all};
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};

use super::identity::DataDir;
use super::message::{self, EnrolRequest, EnrolResponse, kind};
use super::notes::StoredRecord;
use super::shared::{CONTROLLER_TIMEOUT, Shared, StopReason};
use crate::coordinator::raft::RaftGroup;
use crate::error::{BoxError, ChangeError, StartError, reason_of};
use crate::security::{
    AUDIT_LOG, CertificateError, JoinSecret, JoinToken, KeyPin, RELOAD_INTERVAL, Tls, ValidTokens,
    create_authority, hash_token, log_denial, random_secret,
};
use crate::transport::{self, CallError, NotSent, Target};

const LOG: &str = "clusterkit::security";
pub(crate) const ACCESS_FILE: &str = "access";
/// Pause between two attempts to enrol, to create the CA, or to get a response from another node.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Pause before a node that has started without its join token presents the token again.
const ENROL_PAUSE: Duration = Duration::from_secs(2);
/// How long such a node presents its token at most.
const ENROL_TIMEOUT: Duration = Duration::from_hours(24);
/// Timeout of a request to another node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a node keeps trying after a seed has refused its join token. The seed may not use a new CA yet.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest time to catch up with the controller because of an unknown token. Clients wait only 2 s for a topology,
/// and should get the reason for a failure before that.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest time between two looks at the wall clock, which can jump.
const WALL_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Pause before a node that isn't up to date asks other nodes about revoked tokens.
const REVOCATIONS_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of nodes that are asked about revoked tokens.
const REVOCATION_SOURCES_MAX: usize = 16;

/// The task that follows the cluster's [`Access`].
pub(super) struct AccessTask {
    shared: Arc<Shared>,
    tls: Arc<Tls>,
    file: StoredRecord<Arc<Access>>,
    /// When the certificate of this node was issued, in milliseconds since 1970.
    issued_at: u64,
    /// The adopted directory lacks the tokens that had expired at this time, in milliseconds since 1970.
    adopted_at: u64,
    /// True if the file lacks the adopted version.
    unsaved: bool,
    /// Version in the file at the start. The adopted version can be lower if it is of another cluster.
    version_at_start: u64,
    /// True if the data directory belonged to a cluster at the start.
    is_member: bool,
}

impl AccessTask {
    /// Adopts what the data directory has, or else the CA of a founding token. Returns `None` if the node is insecure.
    pub(super) fn open(shared: &Arc<Shared>, data_dir: &DataDir) -> Result<Option<Self>, StartError> {
        let Some(tls) = shared.tls.clone() else { return Ok(None) };
        let file = StoredRecord::<Arc<Access>>::new(shared, data_dir, ACCESS_FILE);
        let mut access = file.load().unwrap_or_else(|error| {
            // The message of the error would advise an empty data directory.
            warn!(target: LOG, ?error, "cannot read the file of certificates and tokens; taking them from the log of the control plane; the node rewrites the file, so keep the data directory");
            Arc::default()
        });
        if let Some(JoinSecret::Authority(authority)) =
            tls.options.join_token.as_ref().map(|token| &token.secret)
            && access.authorities.is_empty()
        {
            Arc::make_mut(&mut access).authorities.push(authority.clone());
        }
        let mut task = Self {
            shared: Arc::clone(shared),
            tls,
            file,
            issued_at: 0,
            adopted_at: 0,
            unsaved: false,
            version_at_start: access.version,
            is_member: data_dir.identity().membership.is_some(),
        };
        task.adopt(access)?;
        Ok(Some(task))
    }

    /// Gets the CA from a seed, if the node has a join token for a CA that it doesn't know.
    pub(super) async fn enrol(&mut self) -> Result<(), StartError> {
        let Some(token) = token_for_unknown_authority(&self.shared) else { return Ok(()) };
        let JoinSecret::Pin { pin, generation } = token.secret else {
            warn!(
                target: LOG,
                "ignoring the founding token, because the cluster has another CA, which is normal after several rotations; that CA and existing tokens stay valid, so \
                 if you meant to replace them, check `clusterkit token list` and run `clusterkit ca rotate`"
            );
            return Ok(());
        };
        if self.is_member && !may_trust_seeds(&self.shared, generation) {
            if !self.shared.access().authorities.is_empty() {
                warn!(target: LOG, "ignoring the join token, because its CA is retired; remove the token from the settings, or create a new one if this node can't connect");
            }
            return Ok(());
        }
        // A member may have an outdated token in its settings, which must not keep it from starting.
        let is_needed = self.shared.access().authorities.is_empty() && !self.is_member;
        let patience = if is_needed { self.shared.settings.join_timeout } else { Duration::ZERO };
        match ask_seeds(&self.shared, token, pin, patience).await {
            Ok(access) => self.adopt_from_seed(access).await,
            Err(reason) if is_needed => Err(StartError::JoinToken { reason }),
            Err(reason) => {
                warn!(target: LOG, reason, "no seed has accepted the join token; starting without it, and asking again until this node is ready, for at most 24 hours");
                Ok(())
            }
        }
    }

    async fn adopt_from_seed(&mut self, access: Arc<Access>) -> Result<(), StartError> {
        // Without a common CA, the token may be of another cluster. A member then keeps its file until it is ready.
        let is_common =
            |own: &Authority| access.authorities.iter().any(|it| it.certificate == own.certificate);
        self.unsaved = self.is_member && !self.shared.access().authorities.iter().any(is_common);
        if !self.unsaved {
            self.file.save(Arc::clone(&access)).await?;
        }
        Ok(self.adopt(access)?)
    }

    /// Follows the control plane once the node has one, renews certificates, and ends the requests of expired tokens.
    pub(super) async fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let mut phase = shared.phase.subscribe();
        let work = async {
            let (mut logged, mut expired) = (None, Vec::new());
            let mut enrolment =
                Box::pin(timeout(ENROL_TIMEOUT, repeat_enrolment(&shared, self.is_member)).fuse());
            loop {
                let latest = shared.raft.get().map(|raft| Arc::clone(&raft.view().state.access));
                let updated = self.update(latest.clone()).await;
                let problem = updated.and(self.reload_files().await).err().map(|error| error.to_string());
                if let Some(error) = problem.as_ref().filter(|_| problem != logged) {
                    warn!(target: LOG, error, "cannot update certificates and tokens; trying again");
                }
                expired = self.log_expired(&expired);
                let pause = match &problem {
                    Some(_) => RELOAD_INTERVAL,
                    None if latest.is_none() || self.lacks_authority() => RETRY_PAUSE,
                    None => self.until_due(),
                };
                logged = problem;
                tokio::select! {
                    Some(()) = replaced(&shared, latest) => {}
                    Ok(()) = phase.changed() => {}
                    Ok(Some(access)) = &mut enrolment => {
                        if let Err(error) = self.adopt_from_seed(access).await {
                            shared.stop_reason.send_replace(Some(StopReason::Failed(error)));
                        }
                    }
                    () = sleep(pause) => {}
                }
            }
        };
        shared.stop.run_until_cancelled(join(work, follow_revocations(&shared))).await;
    }

    async fn update(&mut self, latest: Option<Arc<Access>>) -> Result<(), BoxError> {
        // If the file was lost, the log has the CA. Nothing of the log is applied until the node reaches a leader.
        let logged = self.shared.logged_access.get().filter(|_| self.shared.access().version == 0).cloned();
        if let Some(access) =
            logged.filter(|access| access.version > 0).or(latest).filter(|access| !self.is_followed(access))
        {
            // Adopted even if the disk fails, so that revocations take effect.
            self.unsaved = self.file.save(Arc::clone(&access)).await.is_err();
            self.adopt(access)?;
        }
        self.maintain()?;
        if self.unsaved {
            if !self.shared.is_ready() {
                return Ok(());
            }
            self.file.save(self.shared.access()).await?;
            self.unsaved = false;
        }
        let generation = self.shared.access().authority().map_or(0, |authority| authority.generation);
        self.shared.authority_in_use.store(generation, Ordering::Relaxed);
        if self.lacks_authority() && self.shared.is_active_controller() {
            self.create_first_authority().await?;
        }
        self.revoke_used_token().await
    }

    /// Revokes the single-use token with which this node has joined. Once the node is removed or has another disk, the
    /// token would admit anyone who knows the node's store.
    async fn revoke_used_token(&self) -> Result<(), BoxError> {
        let (access, used) = (self.shared.access(), TokenPurpose::JoinOnce(Some(self.shared.store)));
        let found = access.tokens.iter().find(|(_, token)| token.purpose == used);
        if let Some((&hash, _)) = found.filter(|_| self.shared.is_ready()) {
            let change = AccessChange::RevokeToken { hash };
            self.shared.change(Command::ChangeAccess { change, by: None }).await?;
        }
        Ok(())
    }

    /// Returns true unless `access` of the control plane should replace the adopted one. The control plane of a starting
    /// node replays older versions first.
    fn is_followed(&self, access: &Access) -> bool {
        let (own, is_ready) = (self.shared.access(), self.shared.is_ready());
        // Until the CA of a founding token is in the control plane, the nodes need it to reach each other.
        let awaits_founding = access.authorities.is_empty() && !own.authorities.is_empty();
        awaits_founding
            || *access == *own
            || (access.version <= own.version.max(self.version_at_start) && !is_ready)
    }

    fn adopt(&mut self, access: Arc<Access>) -> Result<(), CertificateError> {
        let known = self.shared.directory();
        let renewed =
            if access.authorities == known.access.authorities { Ok(()) } else { self.renew(&access) };
        self.adopted_at = self.now();
        self.shared.directory.send_modify(|it| *it = Arc::new(it.succeed(access, self.adopted_at)));
        renewed
    }

    fn renew(&mut self, access: &Access) -> Result<(), CertificateError> {
        let settings = &self.shared.settings;
        let addrs = [self.shared.public_addr(), self.shared.node_addr()];
        let hosts = addrs.iter().chain(&settings.allowed_hosts).map(|addr| crate::net::host_of(addr));
        let hosts: BTreeSet<_> = hosts.chain([&settings.node, "localhost", "127.0.0.1", "::1"]).collect();
        self.issued_at = 0;
        self.tls.renew(&access.authorities, hosts.into_iter().map(str::to_owned).collect())?;
        self.issued_at = self.now();
        Ok(())
    }

    /// Removes expired tokens, and renews the node's certificate when it is due.
    fn maintain(&mut self) -> Result<(), BoxError> {
        let (directory, now) = (self.shared.directory(), self.now());
        // Both checks also notice a clock that was set back.
        if !(self.adopted_at..directory.next_expiry().unwrap_or(u64::MAX)).contains(&now) {
            self.adopt(Arc::clone(&directory.access))?;
        }
        if !(self.issued_at..self.renewal_at()).contains(&now) {
            self.renew(&directory.access)?;
        }
        Ok(())
    }

    async fn reload_files(&self) -> Result<(), BoxError> {
        if self.has_files() {
            let tls = Arc::clone(&self.tls);
            if self.shared.settings.io.run(1, move || tls.reload()).await? {
                info!(target: LOG, "loaded the changed certificate files");
            }
        }
        Ok(())
    }

    /// Returns the ports whose certificate has expired, and logs those that aren't `known`.
    fn log_expired(&self, known: &[&str]) -> Vec<&'static str> {
        let expiries = self.tls.expiries().into_iter();
        let expired: Vec<_> =
            expiries.filter_map(|(port, at)| (at < self.now() / 1_000).then_some(port)).collect();
        for port in expired.iter().filter(|port| !known.contains(port)) {
            error!(target: LOG, port, "the certificate has expired, so new TLS connections fail; replace the certificate, or check the clock");
        }
        expired
    }

    fn until_due(&self) -> Duration {
        let due = self.shared.directory().next_expiry().unwrap_or(u64::MAX).min(self.renewal_at());
        let pause_max = if self.has_files() { RELOAD_INTERVAL } else { WALL_CHECK_INTERVAL };
        Duration::from_millis(due.saturating_sub(self.now())).min(pause_max)
    }

    fn renewal_at(&self) -> u64 {
        self.issued_at.saturating_add(crate::net::millis(self.tls.options.certificate_lifetime / 3))
    }

    fn has_files(&self) -> bool {
        self.tls.options.node_files.is_some() || self.tls.options.public_files.is_some()
    }

    /// Returns true if the cluster has formed and needs a CA.
    fn lacks_authority(&self) -> bool {
        let lacks = |raft: &RaftGroup| {
            let state = &raft.view().state;
            state.topology.cluster.is_some() && state.access.authorities.is_empty()
        };
        self.tls.options.node_files.is_none() && self.shared.raft.get().is_some_and(lacks)
    }

    async fn create_first_authority(&self) -> Result<(), BoxError> {
        let (authority, founder) = match &self.tls.options.join_token {
            Some(token @ JoinToken { secret: JoinSecret::Authority(authority), .. }) => {
                let purpose = TokenPurpose::User(FOUNDER.to_owned());
                let record = Token { purpose, created_at: self.now(), expires_at: None };
                (authority.clone(), Some((hash_token(token.reveal().as_bytes()), record, random_secret()?)))
            }
            _ => (create_authority(None, self.shared.settings.clock.wall())?, None),
        };
        let change = AccessChange::AddAuthority { authority, founder };
        self.shared.change(Command::ChangeAccess { change, by: None }).await?;
        Ok(())
    }

    fn now(&self) -> u64 {
        self.shared.settings.clock.wall().0
    }
}

/// Enforces revocations that this node can't adopt, because its disk hangs or it has no controller. Such a node can still forward
/// requests, and the receivers don't check tokens.
async fn follow_revocations(shared: &Shared) {
    loop {
        let applied = shared.raft.get().map(|raft| Arc::clone(&raft.view().state.access));
        sleep(REVOCATIONS_PAUSE).await;
        // After the pause, the applied version is adopted unless the disk hangs.
        if let Some(access) = applied {
            shared.enforce_revocations(&access);
        }
        // A hung disk also stops `AccessTask::maintain`.
        let (directory, now) = (shared.directory(), shared.settings.clock.wall().0);
        if directory.missed.is_some() && directory.next_expiry().is_some_and(|at| at <= now) {
            shared.directory.send_modify(|it| *it = Arc::new(it.succeed(Arc::clone(&it.access), now)));
        }
        if shared.is_up_to_date() {
            // Otherwise a wrong version from another node would lock tokens out until a restart.
            if directory.missed.is_some() && shared.confirm_access(Instant::now()).await {
                let now = shared.settings.clock.wall().0;
                shared.directory.send_modify(|directory| Arc::make_mut(directory).confirm(now));
            }
            continue;
        }
        let (topology, version) = (shared.topology(), message::encode(&directory.latest_version()));
        let logged = shared.last_known.get().map(|(logged, _)| logged);
        let topology = logged.filter(|logged| logged.version > topology.version).unwrap_or(&topology);
        let others = topology
            .nodes
            .values()
            .filter(|node| node.id != shared.node && node.stage != MembershipStage::Left);
        let mut others: Vec<_> = others.collect();
        others.sort_by_key(|node| (!node.is_live(), node.role != RaftRole::Voter));
        let requests = others.into_iter().take(REVOCATION_SOURCES_MAX).map(async |node| {
            let target = Target::from(&**node);
            if let Ok(Some(valid)) =
                shared.ask(&target, kind::VALID_TOKENS, version.clone(), CONFIRM_TIMEOUT).await
            {
                shared.directory.send_modify(|directory| Arc::make_mut(directory).restrict(valid));
            }
        });
        join_all(requests).await;
    }
}

/// Waits until the control plane has another [`Access`] than `known`. Returns `None` if the control plane doesn't run.
async fn replaced(shared: &Shared, known: Option<Arc<Access>>) -> Option<()> {
    let (mut views, known) = (shared.raft.get()?.views.clone(), known?);
    views.wait_for(|view| !Arc::ptr_eq(&view.state.access, &known)).await.ok().map(drop)
}

/// Returns the configured join token, unless this node already has the token's CA.
fn token_for_unknown_authority(shared: &Shared) -> Option<&JoinToken> {
    let token = shared.tls.as_ref()?.options.join_token.as_ref()?;
    (!shared.access().authorities.iter().any(|authority| token.is_for(authority))).then_some(token)
}

/// Returns true if a member may take its CAs from a seed that has the key of an unknown CA of this `generation`.
/// The cluster forgets its oldest CAs, whose keys may have been stolen.
fn may_trust_seeds(shared: &Shared, generation: u64) -> bool {
    match shared.access().authorities.first() {
        Some(oldest) => generation >= oldest.generation,
        // The file may be lost. Only the log shows whether this member ever had a CA.
        None => shared.logged_access.get().is_some_and(|logged| logged.authorities.is_empty()),
    }
}

/// Presents the join token until a seed accepts it. Seeds need a controller for that, which they may not have when this
/// node starts. Returns `None` once the node doesn't need the token.
async fn repeat_enrolment(shared: &Shared, is_member: bool) -> Option<Arc<Access>> {
    let needed = || token_for_unknown_authority(shared).filter(|_| !shared.is_ready());
    let mut logged = String::new();
    loop {
        needed()?;
        sleep(ENROL_PAUSE).await;
        let token = needed()?;
        let JoinSecret::Pin { pin, generation } = token.secret else { return None };
        if is_member && !may_trust_seeds(shared, generation) {
            continue;
        }
        match ask_seeds(shared, token, pin, Duration::ZERO).await {
            // Meanwhile, the control plane may have delivered a later version.
            Ok(access) => return needed().map(|_| access),
            Err(problems) if problems != logged => {
                warn!(target: LOG, problems, "no seed has accepted the join token yet");
                logged = problems;
            }
            Err(_) => {}
        }
    }
}

/// Sends the join token to the seeds in turn, until one accepts it. Returns what each seed has answered otherwise.
async fn ask_seeds(
    shared: &Shared,
    token: &JoinToken,
    pin: KeyPin,
    patience: Duration,
) -> Result<Arc<Access>, String> {
    let request =
        EnrolRequest { token: token.reveal().to_owned(), node: shared.node.clone(), store: shared.store };
    let (request, mut deadline) = (message::encode(&request), Instant::now() + patience);
    let ask = async |addr: &str| shared.transport().enrol(addr, pin, request.clone(), REQUEST_TIMEOUT).await;
    let mut logged = Vec::new();
    loop {
        let mut problems = Vec::new();
        for seed in &shared.settings.seeds {
            let mut response = ask(seed).await;
            if let Err(CallError::NotSent { reason: NotSent::NotClusterKit }) = response
                && let Some(addr) =
                    transport::fetch_node_addr(&*shared.settings.net, seed, REQUEST_TIMEOUT).await
            {
                response = ask(&addr).await;
            }
            let response = response.map(|body| message::decode(&body));
            if let Ok(Ok(EnrolResponse::Refused)) | Err(CallError::NotSent { reason: NotSent::Tls(_) }) =
                response
            {
                deadline = deadline.min(Instant::now() + REFUSAL_TIMEOUT);
            }
            let problem = match response {
                Ok(Ok(EnrolResponse::Accepted(access))) => return Ok(access),
                Ok(Ok(EnrolResponse::Refused)) => AccessRefusal::JoinToken.to_string(),
                Ok(Ok(EnrolResponse::TryAgain)) => {
                    "the node has no controller, or lags behind it; retry later".to_owned()
                }
                Ok(Err(error)) => format!("invalid response: {error}; run compatible releases"),
                Err(CallError::NotSent { reason: NotSent::Tls(cause) }) => format!(
                    "{}; check the clocks of both nodes, and that the token is for the cluster of this seed",
                    reason_of(&*cause)
                ),
                Err(error) => reason_of(&error),
            };
            problems.push(format!("{seed}: {problem}"));
        }
        if problems.is_empty() {
            return Err("there are no seeds; add the address of a member".to_owned());
        }
        if Instant::now() >= deadline {
            return Err(problems.join("; "));
        }
        if problems != logged {
            warn!(target: LOG, problems = problems.join("; "), "no seed has accepted the join token yet");
            logged = problems;
        }
        sleep(RETRY_PAUSE).await;
    }
}

impl Shared {
    /// Refuses the tokens that `access` has revoked or changed, without adopting `access`.
    pub(super) fn enforce_revocations(&self, access: &Arc<Access>) {
        if access.version > self.directory().latest_version() {
            self.directory
                .send_modify(|directory| Arc::make_mut(directory).restrict(ValidTokens::of(access)));
        }
    }

    /// Answers a node that presents a join token.
    pub(super) async fn enrol(&self, EnrolRequest { token, node, store }: EnrolRequest) -> EnrolResponse {
        let hash = hash_token(token.as_bytes());
        let now = self.settings.clock.wall().0;
        let principal = format!("node {node} (token {hash})");
        if !self.access().tokens.contains_key(&hash) && !self.confirm_access(Instant::now()).await {
            return EnrolResponse::TryAgain;
        }
        // Checked here first, so that strangers can't write to the log.
        let access = self.access();
        let mut checked = access.check_join_token(&hash, store, now);
        // Any user can read the store of a member, and could present it with a token that the member has used up.
        let is_used = |token: &Token| matches!(token.purpose, TokenPurpose::JoinOnce(Some(_)));
        if access.tokens.get(&hash).is_some_and(is_used) && self.topology().node_of_store(store).is_some() {
            checked = Err(AccessRefusal::JoinToken);
        }
        let used = match checked {
            // The change could be committed after the node has given up, and use up its token.
            Ok(()) if !self.has_controller() => return EnrolResponse::TryAgain,
            Ok(()) => self.change_access(AccessChange::UseJoinToken { hash, store, now }, None).await,
            Err(refusal) => Err(ChangeError::Rejected(refusal.into())),
        };
        match used {
            Ok(_) => {
                info!(target: AUDIT_LOG, principal, action = "join", "allowed");
                EnrolResponse::Accepted(self.access())
            }
            Err(ChangeError::Rejected(reason)) => {
                log_denial(&principal, &"join", &reason);
                EnrolResponse::Refused
            }
            Err(_) => EnrolResponse::TryAgain,
        }
    }

    /// Waits until this node has adopted every change of [`Access`] that was acknowledged before `since`. Only then
    /// may it refuse a token that it doesn't know. Returns false if there is no controller, or this node lags.
    pub(crate) async fn confirm_access(&self, since: Instant) -> bool {
        self.has_controller() && self.confirm_access_within(since, CONFIRM_TIMEOUT).await
    }

    /// Like [`Self::confirm_access`], but also asks while the controller is being elected, or this node has left.
    pub(crate) async fn confirm_access_within(&self, since: Instant, patience: Duration) -> bool {
        let confirmed = async {
            // Strangers can cause these requests, so there is one at a time, and waiting callers share its result.
            let mut confirmed_at = self.access_confirmed_at.lock().await;
            if confirmed_at.is_none_or(|at| at <= since) {
                let asked_at = Instant::now();
                let version = self.ask_access_version().await;
                self.directory.subscribe().wait_for(|it| it.access.version >= version).await.ok()?;
                *confirmed_at = Some(asked_at);
            }
            Some(())
        };
        timeout(patience, confirmed).await == Ok(Some(()))
    }

    /// Asks the controller until it responds. The caller limits the time.
    async fn ask_access_version(&self) -> u64 {
        loop {
            let version = match self.controller() {
                Some(Some(target)) => {
                    let asked = self.ask(&target, kind::ACCESS_VERSION, Bytes::new(), CONFIRM_TIMEOUT);
                    asked.await.ok().flatten()
                }
                _ => self.latest_access_version().await,
            };
            if let Some(version) = version {
                return version;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the latest version of [`Access`], if a majority confirms that this node is still the controller.
    /// Returns `None` while the first CA is missing, because the founding token is added with that CA.
    pub(super) async fn latest_access_version(&self) -> Option<u64> {
        let raft = self.raft.get()?;
        let is_controller = timeout(CONFIRM_TIMEOUT, raft.barrier()).await == Ok(true);
        let access = &raft.view().state.access;
        let lacks_authority = self.tls.as_ref()?.options.node_files.is_none() && access.authority().is_none();
        (is_controller && !lacks_authority).then_some(access.version)
    }

    /// Requests a change, and waits a moment until this node has adopted it.
    pub(crate) async fn change_access(
        &self,
        change: AccessChange,
        by: Option<TokenHash>,
    ) -> Result<Applied, ChangeError> {
        let applied = self.change(Command::ChangeAccess { change: change.clone(), by }).await?;
        let mut directories = self.directory.subscribe();
        // Applied a second time, every change does nothing or is refused.
        let is_adopted = |access: &Access| access.clone().apply(&change) != Ok(true);
        // A later change may have overwritten this one. Only the controller's version shows that.
        let confirmed = async {
            let since = Instant::now();
            sleep(RETRY_PAUSE).await;
            self.confirm_access_within(since, CONTROLLER_TIMEOUT).await
        };
        tokio::select! {
            _ = timeout(CONTROLLER_TIMEOUT, directories.wait_for(|it| is_adopted(&it.access))) => {}
            true = confirmed => {}
        }
        Ok(applied)
    }

    /// Waits until all members use the CA of this generation, at most until `deadline`. Returns the members that don't.
    #[cfg_attr(
        not(feature = "http"),
        allow(dead_code, reason = "rotations are requested at the public port")
    )]
    pub(crate) async fn until_authority_is_used(&self, generation: u64, deadline: Instant) -> Vec<NodeId> {
        let topology = self.topology();
        let members = topology.nodes.values().filter(|node| node.stage != MembershipStage::Left);
        let lags = members.map(async |node| {
            loop {
                let patience = deadline.saturating_duration_since(Instant::now());
                let used =
                    self.ask::<u64>(&Target::from(&**node), kind::AUTHORITY, Bytes::new(), patience).await;
                if used.is_ok_and(|used| used >= generation) {
                    return None;
                }
                if Instant::now() + RETRY_PAUSE >= deadline {
                    return Some(node.id.clone());
                }
                sleep(RETRY_PAUSE).await;
            }
        });
        join_all(lags).await.into_iter().flatten().collect()
    }
}
