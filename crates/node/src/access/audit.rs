//! The audit log, which records the administrative and rejected requests that this node receives.
//!
//! ```text
//! <data>/audit/changes.ndjson    synced before the response is sent
//! <data>/audit/refusals.ndjson   separate, so that rejected requests cannot displace changes
//! ```
//!
//! Neither file contains a row key, a value, a secret or the digest of a secret.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_meta::backups::BackupChange;
use breccia_meta::rules::{LoadStep, PassStep, RulesChange};
use breccia_meta::{MetaReply, MetaWrite};
use breccia_redis::messages::events::KeyspaceEvents;
use breccia_types::redis::Database;
use breccia_types::{Actor, Level, MemberStatus, Partition, RequestError, UserChange};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::base::context;
use crate::handles::AccessHandle;

const CHANGES: &str = "changes.ndjson";
const REFUSALS: &str = "refusals.ndjson";
/// A longer file becomes `NAME.1`, that one `NAME.2`, and so on.
const FILE_BYTES_MAX: u64 = 8 << 20;
const OLD_FILES_MAX: u32 = 4;
/// The length of the end of each file that is shown to administrators.
const TAIL_BYTES: u64 = 256 << 10;
/// Rejections above this rate are only counted.
const REFUSALS_PER_SECOND_MAX: u32 = 20;

/// The audit log of a node.
pub(crate) struct Audit {
    /// The audit directory, locked during each write; `None` for an in-memory node.
    folder: Option<Arc<Mutex<PathBuf>>>,
    runtime: Handle,
    refusals: Mutex<RateLimit>,
}

/// The user who made a request.
#[derive(Serialize)]
pub(crate) struct Author {
    pub(crate) user: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) from: Option<IpAddr>,
}

/// The outcome of a request.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Outcome {
    Done,
    Refused,
    Unknown,
}

#[derive(Serialize)]
struct Line {
    time: String,
    #[serde(flatten)]
    author: Author,
    action: String,
    outcome: Outcome,
    /// The number of rejections since the previous line that were not recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<u64>,
}

struct RateLimit {
    since: Instant,
    taken: u32,
    skipped: u64,
}

impl Audit {
    /// Creates the audit log of a data directory. Must be called within the runtime.
    pub(crate) fn new(data: Option<&Path>) -> Self {
        Self {
            folder: data.map(|data| Arc::new(Mutex::new(data.join("audit")))),
            runtime: Handle::current(),
            refusals: Mutex::new(RateLimit { since: Instant::now(), taken: 0, skipped: 0 }),
        }
    }

    /// Records a change. A failure to write the record does not block the change, which may be the
    /// one that frees disk space.
    pub(crate) async fn changed(&self, author: Author, action: String, outcome: Outcome) {
        tracing::info!(target: "breccia::audit", user = author.user, action, ?outcome);
        let line = Line { time: now(), author, action, outcome, skipped: None };
        if let Some(writing) = self.write(CHANGES, line) {
            let _ended = writing.await;
        }
    }

    /// Records a rejected request, without waiting for the disk.
    pub(crate) fn refused(&self, author: Author, action: String) {
        let Some(skipped) = self.refusals.lock().take(Instant::now()) else { return };
        tracing::info!(target: "breccia::audit", user = author.user, action, "refused");
        let (outcome, skipped) = (Outcome::Refused, (skipped > 0).then_some(skipped));
        self.write(REFUSALS, Line { time: now(), author, action, outcome, skipped });
    }

    /// Returns the last lines of the changes and of the rejections. Blocks on the disk.
    pub(crate) fn tail(&self) -> io::Result<String> {
        let (Some(folder), mut bytes) = (&self.folder, Vec::new()) else {
            return Ok(String::new());
        };
        let folder = folder.lock();
        let paths = [CHANGES, REFUSALS].map(|name| folder.join(name));
        for path in paths.iter().filter(|path| path.exists()) {
            let mut file = fs::File::open(path)?;
            file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
            file.read_to_end(&mut bytes)?;
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn write(&self, name: &'static str, line: Line) -> Option<JoinHandle<()>> {
        let folder = self.folder.clone()?;
        Some(self.runtime.spawn_blocking(move || {
            if let Err(error) = append(&folder.lock(), name, &line, FILE_BYTES_MAX) {
                let Line { author: Author { user, .. }, action, outcome, .. } = line;
                tracing::error!(%error, user, action, ?outcome, "cannot write audit record");
            }
        }))
    }
}

impl RateLimit {
    /// Returns how many rejections were skipped before this one, or `None` to skip this one too.
    fn take(&mut self, now: Instant) -> Option<u64> {
        if now.duration_since(self.since) >= Duration::from_secs(1) {
            (self.since, self.taken) = (now, 0);
        }
        if self.taken >= REFUSALS_PER_SECOND_MAX {
            self.skipped += 1;
            return None;
        }
        self.taken += 1;
        Some(std::mem::take(&mut self.skipped))
    }
}

/// The current time by the system clock, as in the machine's other logs.
fn now() -> String {
    format!("{:.3}", jiff::Timestamp::now())
}

fn append(folder: &Path, name: &str, line: &Line, bytes_max: u64) -> io::Result<()> {
    if !folder.exists() {
        DirBuilder::new().mode(0o700).create(folder)?;
    }
    let of_age =
        |age| folder.join(if age == 0 { name.to_owned() } else { format!("{name}.{age}") });
    if fs::metadata(of_age(0)).is_ok_and(|file| file.len() >= bytes_max) {
        for age in (0..OLD_FILES_MAX).rev().filter(|age| of_age(*age).exists()) {
            fs::rename(of_age(age), of_age(age + 1))?;
        }
    }
    let mut file = OpenOptions::new().create(true).append(true).open(of_age(0))?;
    let (length, text) = (file.metadata()?.len(), serde_json::to_string(line)? + "\n");
    // A partial line would corrupt the next one.
    file.write_all(text.as_bytes()).inspect_err(|_| drop(file.set_len(length)))?;
    if name == CHANGES { file.sync_data() } else { Ok(()) }
}

impl AccessHandle {
    /// Changes the cluster state on behalf of the caller, and records the change even if the caller
    /// stops waiting.
    pub(crate) async fn change_audited(
        &self,
        write: &MetaWrite,
    ) -> Result<MetaReply, RequestError> {
        if write.partition().is_some_and(Partition::is_shard_key)
            && self.node.inner.shared.view.known_state()?.level < Level::SMALL_STATEMENTS
        {
            return Err(RequestError::rejected(
                "nodes of the previous version do not know shard keys; finish the upgrade first",
            ));
        }
        let (meta, audit) =
            (self.node.inner.cluster.meta.clone(), Arc::clone(&self.node.inner.cluster.audit));
        let (author, write) = (self.node.identity.author(), write.clone());
        let changing = tokio::spawn(context::detached(async move {
            let reply = meta.change(&write).await;
            let outcome = match &reply {
                Ok(MetaReply::Refused { .. }) => Outcome::Refused,
                Ok(_) => Outcome::Done,
                Err(_) => Outcome::Unknown,
            };
            audit.changed(author, action(&write), outcome).await;
            reply
        }));
        changing.await.map_err(|_| RequestError::ShuttingDown)?
    }

    /// Runs `work` on behalf of the caller, and records `action` with its outcome in the audit log.
    /// The work is finished and recorded even if the caller stops waiting.
    ///
    /// # Errors
    /// The error of `work`.
    #[doc(hidden)]
    pub async fn audited<T: Send + 'static>(
        &self,
        action: String,
        work: impl Future<Output = Result<T, RequestError>> + Send + 'static,
    ) -> Result<T, RequestError> {
        let (audit, author) =
            (Arc::clone(&self.node.inner.cluster.audit), self.node.identity.author());
        let working = tokio::spawn(context::detached(async move {
            let result = work.await;
            let outcome = match &result {
                Ok(_) => Outcome::Done,
                Err(error) if error.actor() == Actor::Fix => Outcome::Refused,
                Err(_) => Outcome::Unknown,
            };
            audit.changed(author, action, outcome).await;
            result
        }));
        working.await.map_err(|_| RequestError::ShuttingDown)?
    }

    /// Records an action that was performed for the caller without `change_audited`.
    pub(crate) async fn audit(&self, action: String) {
        self.node
            .inner
            .cluster
            .audit
            .changed(self.node.identity.author(), action, Outcome::Done)
            .await;
    }
}

fn action(write: &MetaWrite) -> String {
    match write {
        MetaWrite::Register { member } => format!("add node {}", member.node),
        MetaWrite::Remove { node } => format!("remove node {node}"),
        MetaWrite::Mark { node, status: MemberStatus::Draining } => format!("drain node {node}"),
        MetaWrite::Mark { node, .. } => format!("keep node {node}"),
        MetaWrite::Configure { settings } => format!("set replicas to {}", settings.replicas),
        MetaWrite::SetSplitPolicy { policy } => {
            let above =
                policy.above_bytes.map_or("never".to_owned(), |it| format!("above {it} bytes"));
            format!("split shards {above}, and up to {} shards", policy.shards_min)
        }
        MetaWrite::SetLoadBalancing { is_enabled } => format!("set balance_load to {is_enabled}"),
        MetaWrite::SetWeight { node, weight } => format!("give node {node} the weight {weight}"),
        MetaWrite::StepDown { node, undo: false } => format!("keep leaders off node {node}"),
        MetaWrite::StepDown { node, undo: true } => format!("let node {node} lead again"),
        MetaWrite::SetMaintenance { scope, seconds: Some(seconds) } => {
            format!("put {scope} in maintenance for {seconds} s")
        }
        MetaWrite::SetMaintenance { scope, .. } => format!("end the maintenance of {scope}"),
        MetaWrite::DisableMethod { record, undo } => {
            let verb = if *undo { "enable" } else { "disable" };
            format!("{verb} the method {}/{}", record.service, record.method)
        }
        MetaWrite::FinishRestore => "finish the restore".to_owned(),
        MetaWrite::Ban { .. } => "ban lost nodes".to_owned(),
        MetaWrite::Place { .. } => "move replicas".to_owned(),
        MetaWrite::CreateTable { name, .. } | MetaWrite::CreateServiceTable { name, .. } => {
            format!("create table {name}")
        }
        MetaWrite::DescribeColumns { name, .. } => format!("set the columns of table {name}"),
        MetaWrite::OpenDatabase { number } => {
            format!("create the table {}", Database::with_id(*number).unwrap_or_default())
        }
        MetaWrite::SetLibraries { libraries } => {
            let names: Vec<_> = libraries.all.iter().map(|library| library.name.as_str()).collect();
            format!("set the Lua libraries to [{}]", names.join(", "))
        }
        MetaWrite::SetKeyspaceEvents { events } => {
            format!("set notify-keyspace-events to \"{}\"", KeyspaceEvents(*events))
        }
        MetaWrite::RecordSchema { schema } => format!("record the schema of {}", schema.service),
        MetaWrite::BeginDrop { name } => format!("drop table {name}"),
        MetaWrite::BeginDropKeepingGrants { name } => {
            format!("drop table {name}, but not its grants")
        }
        MetaWrite::FinishDrop { table } => format!("forget table {table}"),
        MetaWrite::DeployFunction { name, digest, .. } => {
            format!("deploy function {name}, {digest}")
        }
        MetaWrite::RemoveFunction { name } => format!("remove function {name}"),
        MetaWrite::CreateUser { name } => format!("create user {name}"),
        MetaWrite::RemoveUser { name } => format!("remove user {name}"),
        MetaWrite::ChangeUser { name, change } => {
            format!("user {name}: {}", UserChange::action(change))
        }
        MetaWrite::SetUser { name, changes } => {
            let changes: Vec<_> = changes.iter().map(UserChange::action).collect();
            format!("set user {name}: {}", changes.join(", "))
        }
        MetaWrite::SetAccess { mode } => format!("set access to {mode}"),
        MetaWrite::SetAuthorities { .. } => "rotate the CA".to_owned(),
        MetaWrite::Backup { change } => of_backups(change),
        MetaWrite::Rules { change } => of_rules(change),
    }
}

fn of_rules(change: &RulesChange) -> String {
    match change {
        RulesChange::SetFeed { name, retention: Some(retention) } => {
            format!("keep the changes of table {name} for {} s", retention.as_secs())
        }
        RulesChange::SetFeed { name, .. } => format!("turn off the change feed of table {name}"),
        RulesChange::Stage { name, discard: false, .. } => format!("stage table {name}"),
        RulesChange::Stage { name, .. } => {
            format!("stage table {name}, discarding any staged copy")
        }
        RulesChange::Publish { name, .. } | RulesChange::PublishIfAbsent { name, .. } => {
            format!("publish table {name}")
        }
        RulesChange::RecordLoad { name, step: LoadStep::Finish, .. } => {
            format!("finish a load of table {name}")
        }
        RulesChange::RecordLoad { name, .. } => format!("begin a load of table {name}"),
        RulesChange::Rollback { name, .. } => format!("roll back table {name}"),
        RulesChange::CreateIndex { name, columns, .. } => {
            format!("create an index on {} of table {name}", columns.join(","))
        }
        RulesChange::DropIndex { name, index } => format!("drop index {index} of table {name}"),
        RulesChange::Pass { step } => of_pass(step),
        RulesChange::Typed { typed } => crate::typed::action(typed),
        RulesChange::Hold { copy, .. } => format!("freeze the table that {copy} would replace"),
        RulesChange::Release { .. } => "thaw a table".to_owned(),
        RulesChange::Expire => "drop the expired copies of tables".to_owned(),
        RulesChange::Recover => "restart the feeds and verify the tables for a recovery".to_owned(),
        RulesChange::Installed { .. } => "install the rules of tables".to_owned(),
    }
}

fn of_pass(step: &PassStep) -> String {
    match step {
        PassStep::Edit { origin, .. } => {
            format!("change the rows of table {} in pass {}", origin.name, origin.id)
        }
        PassStep::Alter { origin, .. } => format!("alter table {}", origin.name),
        PassStep::Claim { origin } => format!("verify the constraints of table {}", origin.name),
        PassStep::Stop { id, .. } => format!("cancel pass {id}"),
        PassStep::Finish { .. } => "end a phase of a pass".to_owned(),
    }
}

fn of_backups(change: &BackupChange) -> String {
    match change {
        BackupChange::Schedule { schedule: None } => "remove the backup schedule".to_owned(),
        BackupChange::Schedule { schedule: Some(schedule) } => {
            let keep = schedule.keep_seconds.map_or("forever".to_owned(), |s| format!("{s} s"));
            let daily = schedule.keep_daily_seconds.map(|s| format!(", keep daily {s} s"));
            let (interval, daily) = (schedule.interval_seconds, daily.unwrap_or_default());
            format!("back up every {interval} s, keep {keep}{daily}")
        }
        BackupChange::Fail { number, .. } => format!("cancel backup {number}"),
        BackupChange::Request => "start a backup".to_owned(),
        BackupChange::RequestDrill => "start a restore drill".to_owned(),
        BackupChange::Begin { .. }
        | BackupChange::Attempt { .. }
        | BackupChange::Complete { .. }
        | BackupChange::Suspect
        | BackupChange::Retain { .. }
        | BackupChange::EndDrill { .. } => "record the progress of backups".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_files_are_kept_and_what_users_type_stays_in_its_line() {
        let data = tempfile::tempdir().expect("a directory");
        let folder = data.path().join("audit");
        for number in 0..10 {
            let author = Author { user: "anna".to_owned(), from: None };
            let action = format!("{number}\n\"");
            let line = Line { time: now(), author, action, outcome: Outcome::Done, skipped: None };
            append(&folder, CHANGES, &line, 1).expect("written");
        }
        assert_eq!(fs::read_dir(&folder).expect("a folder").count(), 5);
        for (name, number) in [("changes.ndjson", 9), ("changes.ndjson.4", 5)] {
            let text = fs::read_to_string(folder.join(name)).expect("kept");
            assert_eq!(text.lines().count(), 1, "{text}");
            assert!(text.contains(&format!(r#""action":"{number}\n\"""#)), "{text}");
        }
    }

    #[test]
    fn a_flood_of_refusals_is_counted() {
        let since = Instant::now();
        let mut limit = RateLimit { since, taken: 0, skipped: 0 };
        assert_eq!((0..100).filter_map(|_| limit.take(since)).count(), 20);
        assert_eq!(limit.take(since + Duration::from_secs(1)), Some(80));
        assert_eq!(limit.take(since + Duration::from_secs(1)), Some(0));
    }
}
