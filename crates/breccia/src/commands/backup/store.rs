//! The backup commands that read the store directly, and so need no cluster.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result};
use breccia_client::backup::ListBackupsResponse;
use breccia_client::{Row, RowVersion};
use breccia_command::client::Server;
use breccia_command::exit::{Exit, Failure};
use breccia_command::progress;
use breccia_command::signals::until_signal;
use breccia_command::units::{parse_moment, show_instant, show_size};
use breccia_node::backup::BackupError;
use breccia_node::restore::{
    self, BackupPages, BackupSource, BackupTable, FetchProgress, OnProgress, Repository,
    RestoreError, VerifyOptions,
};
use breccia_server::http::backup_list;
use breccia_transfer::collection::omits_members;
use breccia_transfer::exported::csv::Versions;
use breccia_transfer::exported::definition::Definition;
use breccia_types::{TableKind, Timestamp, kv};
use bytes::Bytes;
use clap::Args;
use indicatif::ProgressBar;
use serde_json::json;

use super::print;
use crate::commands::export::{Defaulted, RowWriter, Selection};
use crate::serve::config::{Settings, open_store};
use crate::serve::layered;

/// The options that select a store.
#[derive(Debug, Args)]
pub(super) struct StoreArgs {
    /// The store: s3://BUCKET/PREFIX or a directory, followed by /CLUSTER_ID if it holds the
    /// backups of several clusters [env: BRECCIA_BACKUP_URL]
    #[arg(long, value_name = "URL")]
    backup_url: Option<String>,
    /// The file with the key, if the backups are encrypted [env: BRECCIA_BACKUP_KEY]
    #[arg(long, value_name = "FILE|none")]
    backup_key: Option<String>,
    /// A node's configuration file, from which to take the store and the key [default:
    /// breccia.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// Arguments of `backup verify`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each shard is restored into the directory TMPDIR, which needs room for the largest one. The \
command exits with code 6 if the backup is damaged.")]
pub(super) struct VerifyArgs {
    /// The number of the backup [default: the newest]
    #[arg(value_name = "N")]
    backup: Option<u64>,
    #[command(flatten)]
    store: StoreArgs,
}

/// Arguments of `backup export`.
#[derive(Debug, Args)]
#[command(
    allow_missing_positional = true,
    after_help = "\
The output has the formats of `breccia export`, but keys are in order only within a shard. Each \
shard is restored into the directory TMPDIR, which needs room for the largest one.

To put a table back in its place, use `breccia backup restore`. An import into an existing \
versioned table adds the exported versions, but does not remove newer ones."
)]
pub(super) struct ExportArgs {
    /// The number of the backup [default: the newest]
    #[arg(value_name = "N")]
    backup: Option<u64>,
    /// The table
    table: String,
    /// Write the rows as they were at this time, such as 2026-12-01T14:02:59Z, or this long ago,
    /// such as 10m. The table must have had a change feed, and there must be a backup after it
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    at: Option<Timestamp>,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    store: StoreArgs,
}

impl StoreArgs {
    /// Whether any of the options is on the command line.
    pub(super) const fn is_given(&self) -> bool {
        self.backup_url.is_some() || self.backup_key.is_some() || self.config.is_some()
    }

    pub(super) fn open(self) -> Result<Repository> {
        Self::repository(self.settings()?)
    }

    /// Opens the store, which is by default that of the cluster.
    pub(super) async fn open_for(self, server: &Server) -> Result<Repository> {
        let mut settings = self.settings()?;
        if settings.backup_url.is_none()
            && let Some(url) = server.ask_if_permitted(server.backup_status()).await?.url
        {
            eprintln!("using the cluster's backup store, {url}; --backup-url names another");
            // The store may also hold the backups of other clusters.
            let suffix = format!("/{}", server.ask(server.nodes()).await?.cluster);
            let store = url.trim_end_matches('/').trim_end_matches(&suffix);
            settings.backup_url = Some(format!("{store}{suffix}"));
        }
        Self::repository(settings)
    }

    fn settings(self) -> Result<Settings> {
        let Self { backup_url, backup_key, config } = self;
        layered(Settings { backup_url, backup_key, ..Settings::default() }, config)
    }

    fn repository(settings: Settings) -> Result<Repository> {
        let url = settings.backup_url.ok_or_else(|| {
            Failure::usage(
                "no backup store given: use --backup-url URL, BRECCIA_BACKUP_URL, or `backup_url` \
                 in breccia.toml",
            )
        })?;
        let (location, key) = open_store(&url, settings.backup_key.as_deref())?;
        Ok(Repository::new(location, key))
    }
}

pub(super) async fn list(args: StoreArgs) -> Result<ListBackupsResponse> {
    let store = args.open()?;
    let failed = |error: BackupError| Failure::new(store_exit(&error), error.to_string());
    let cluster = match store.only_cluster().await {
        Ok(cluster) => cluster,
        Err(error) => Err(several_clusters(&store, &error).await.unwrap_or_else(|| failed(error)))?,
    };
    let listing = store.list(cluster).await.map_err(failed)?;
    if listing.unusable.iter().any(|(_, error)| matches!(error, BackupError::KeyRequired { .. })) {
        eprintln!("the store has encrypted backups; to read them, use --backup-key FILE");
    }
    Ok(backup_list(&listing))
}

pub(super) async fn verify(args: VerifyArgs, is_json: bool) -> Result<Exit> {
    let store = args.store.open()?;
    let source = BackupSource::new(store.clone(), args.backup);
    let bar = progress::spinner("opening the backup");
    let mut options = VerifyOptions::new(std::env::temp_dir());
    options.on_progress = Some(show_progress(&bar, "verifying"));
    let verifying = async {
        match restore::verify(source, options).await {
            Err(error) if error.is_damage() => Err(verify_failure(error).into()),
            result => Ok(explained(&store, result).await?),
        }
    };
    let verified = until_signal(verifying).await;
    bar.finish_and_clear();
    let verified = verified?;
    let (backup, rows) = (&verified.backup, verified.rows());
    let document = json!({
        "number": backup.number,
        "cluster": backup.cluster.to_string(),
        "taken_at_micros": backup.taken_at.as_micros(),
        "shards": verified.shards.len(),
        "bytes": backup.size_bytes,
        "tables": verified.tables,
        "rows": rows,
    });
    print(is_json, &document, |_| {
        format!(
            "backup {} of {} is intact: read {rows} rows in {} shards ({})",
            backup.number,
            show_instant(backup.taken_at),
            verified.shards.len(),
            show_size(backup.size_bytes),
        )
    })?;
    Ok(Exit::Done)
}

pub(super) async fn export(args: ExportArgs) -> Result<Exit> {
    let source = BackupSource::new(args.store.open()?, args.backup);
    let bar = progress::spinner(&format!("exporting {}", args.table));
    let written =
        until_signal(write_table(source, (&args.table, args.at), &args.selection, &bar)).await;
    bar.finish_and_clear();
    written.map(|()| Exit::Done)
}

async fn write_table(
    source: BackupSource,
    (name, at): (&str, Option<Timestamp>),
    selection: &Selection,
    bar: &ProgressBar,
) -> Result<()> {
    let prefix = selection.prefix()?;
    let table = open_table(&source, name, at).await?;
    let options = table.description().options.clone();
    if options.kind == TableKind::Versioned {
        bar.suspend(|| {
            eprintln!(
                "note: if you import these rows into a table that has newer versions or deletions, \
                 they stay hidden; to restore the table, use `breccia backup restore`"
            );
        });
    }
    let definition = Definition::new(
        &options,
        table.inferred_columns().await.map_err(failure)?.as_deref(),
        table.indexes().iter().map(Into::into).collect(),
        table.schema().map(serde_json::to_value).transpose()?,
    );
    let definition = selection.has_definition().then_some(&definition);
    let defaulted = table.schema().map(Defaulted::of_backup);
    let mut writer = RowWriter::new(selection, table.description(), definition, defaulted)?;
    match selection.versions(&options) {
        Versions::Latest => {
            let mut pages = table.rows(prefix);
            while let Some(page) = pages.next_page().await.map_err(failure)? {
                for row in page {
                    let presented = options.kind.presented(&row.value)?.map(|it| it.to_string());
                    let (version, expires_at) = (row.version, row.expires_at);
                    let (key, value) = (row.key, row.value);
                    let row = Row { key, value, version, expires_at, presented };
                    match omits_members(name, &row) {
                        true => write_collection(&mut pages, &row, &mut writer).await?,
                        false => writer.write_row(row)?,
                    }
                }
                bar.set_message(format!("exporting {name}: {} rows", writer.rows));
            }
        }
        Versions::All => {
            let mut pages = table.versions(prefix).map_err(failure)?;
            while let Some(page) = pages.next_page().await.map_err(failure)? {
                for row in page {
                    let (key, version, value) = (row.key, row.version, row.value);
                    writer.write_version(RowVersion { key, version, value })?;
                }
                bar.set_message(format!("exporting {name}: {} versions", writer.rows));
            }
        }
    }
    writer.finish(bar)
}

/// Opens a table as it was in a backup or at a moment, with its temporary directory in `TMPDIR`.
pub(super) async fn open_table(
    source: &BackupSource,
    name: &str,
    at: Option<Timestamp>,
) -> Result<BackupTable, Failure> {
    let mut exact = source.clone();
    exact.number = backup_taken_at(source, at).await;
    let scratch = std::env::temp_dir();
    let opening = match at {
        Some(_) if exact.number.is_some() => BackupTable::open(exact, name, scratch),
        Some(moment) => BackupTable::open_at(source.clone(), name, moment, scratch),
        None => BackupTable::open(source.clone(), name, scratch),
    };
    let is_rowless = |table: &BackupTable| {
        table.schema().and_then(|it| it.schema.object.as_ref()).is_some_and(|it| !it.has_rows())
    };
    match opening.await {
        Ok(table) if is_rowless(&table) => Err(Failure::fix(format!(
            "{name} is a SQL object, not a table; restore the cluster, or create it again with SQL"
        ))),
        Err(error @ RestoreError::UnknownTable { backup, .. }) => Err(Failure::fix(format!(
            "{error}; see `breccia backup tables {backup}`, or choose another backup from \
             `breccia backup list`"
        ))),
        result => explained(&source.repository, result).await,
    }
}

/// The number of the backup that was taken exactly at a moment, and so needs no changes. Opening
/// the table reports any problem with the store.
async fn backup_taken_at(source: &BackupSource, at: Option<Timestamp>) -> Option<u64> {
    let moment = at?;
    let cluster = source.repository.only_cluster().await.ok()?;
    let listing = source.repository.list(cluster).await.ok()?;
    let backup = listing.backups.iter().find(|backup| backup.taken_at == moment)?;
    source.number.is_none_or(|given| given == backup.number).then_some(backup.number)
}

/// Writes the parts of a large Redis collection whose row is on the last page.
async fn write_collection(
    pages: &mut BackupPages<kv::Row>,
    row: &Row,
    writer: &mut RowWriter,
) -> Result<()> {
    let mut next = Some(Bytes::new());
    while let Some(cursor) = next {
        let page = pages.members(&row.key, &cursor).await.map_err(failure)?;
        let page = page.context("the backup has a collection without members")?;
        writer.write_part(row, page.part)?;
        next = page.cursor;
    }
    Ok(())
}

/// Returns a callback that shows on `bar` how much of a backup has been fetched.
pub(crate) fn show_progress(bar: &ProgressBar, verb: &'static str) -> OnProgress {
    let bar = bar.clone();
    Arc::new(move |fetched: &FetchProgress| {
        let FetchProgress { backup, shards_done, shards, .. } = fetched;
        let label = format!("{verb} backup {backup}, {shards_done} of {shards} shards");
        progress::go_on(&bar, Some(fetched.total_bytes), &label);
        bar.set_position(fetched.done_bytes);
    })
}

/// Converts an error as [`failure`] does. If the store has several clusters, the message also
/// describes the newest backup of each.
pub(crate) async fn explained<T>(
    store: &Repository,
    result: Result<T, RestoreError>,
) -> Result<T, Failure> {
    if let Err(RestoreError::Backup { cause, .. }) = &result
        && let Some(failure) = several_clusters(store, cause).await
    {
        return Err(failure);
    }
    result.map_err(failure)
}

/// Describes the clusters to choose from, if the error is that the store has several.
async fn several_clusters(store: &Repository, error: &BackupError) -> Option<Failure> {
    let BackupError::SeveralClusters { store: url, clusters } = error else { return None };
    let mut lines = vec![format!(
        "{url} contains backups of several clusters; use one of these URLs (`breccia backup \
         status` shows the ID of a running cluster):"
    )];
    for cluster in clusters {
        let newest = match store.open(*cluster, None).await {
            Ok(backup) => {
                let taken = show_instant(backup.summary().taken_at);
                format!("newest backup: {} of {taken}", backup.summary().number)
            }
            Err(error) => error.to_string(),
        };
        lines.push(format!("  {url}/{cluster}  {newest}"));
    }
    Some(Failure::fix(lines.join("\n")))
}

/// Converts an error of reading a backup to a message and an exit code.
pub(crate) fn failure(error: RestoreError) -> Failure {
    let exit = match &error {
        RestoreError::Backup { cause, .. } => store_exit(cause),
        RestoreError::Level { .. }
        | RestoreError::UnknownTable { .. }
        | RestoreError::NotCovered { .. }
        | RestoreError::NoLaterBackup { .. }
        | RestoreError::ClusterExists
        | RestoreError::SourceRequired
        | RestoreError::SourcesDiffer { .. }
        | RestoreError::NotEmpty { .. }
        | RestoreError::OtherSource { .. }
        | RestoreError::OtherBackup { .. } => Exit::Fix,
        RestoreError::InUse { .. } => Exit::Retry,
        _ => Exit::Operator,
    };
    Failure::new(exit, error.to_string())
}

/// Adds the remedy for a damaged object. If the store shows no change, backups find the damage only
/// when the object has its turn, but they always notice a missing one.
fn verify_failure(error: RestoreError) -> Failure {
    match &error {
        RestoreError::Backup { cause, .. } if cause.damaged_object().is_some() => {
            let advice = "to have the object sent again at once, delete it from the store if it \
                          exists, and then run `breccia backup now`";
            Failure::new(Exit::Operator, format!("{error}; {advice}"))
        }
        _ => failure(error),
    }
}

fn store_exit(error: &BackupError) -> Exit {
    match error {
        BackupError::Unreachable { .. } => Exit::Retry,
        BackupError::Damaged { .. } | BackupError::Local { .. } => Exit::Operator,
        _ => Exit::Fix,
    }
}
