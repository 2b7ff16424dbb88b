//! `backup every`: sets or removes the schedule.

use anyhow::Result;
use breccia_client::backup::BackupSchedule;
use breccia_command::client::ServerArgs;
use breccia_command::exit::{Exit, Failure};
use breccia_command::units::parse_duration;
use clap::Args;

use super::{print, report};

/// Arguments of `backup every`.
#[derive(Debug, Args)]
#[command(after_help = "\
The command replaces the whole schedule, including both retention periods. The newest backup is \
never deleted.")]
pub(super) struct EveryArgs {
    /// The time between two backups, such as 1h, or `never` to remove the schedule
    #[arg(value_name = "D|never")]
    interval: String,
    /// How long every backup is kept, such as 2d
    #[arg(long, value_name = "D|forever", default_value = "forever")]
    keep: String,
    /// How long one backup of each day (in UTC) is kept, such as 30d
    #[arg(long, value_name = "D")]
    keep_daily: Option<String>,
}

pub(super) async fn every(args: EveryArgs, server_args: &ServerArgs) -> Result<Exit> {
    let schedule = args.schedule()?;
    let server = server_args.connect().await?;
    let response = server.ask(server.set_backup_schedule(schedule)).await?;
    print(server_args.json, &response, |response| report::schedule(response.schedule))?;
    Ok(Exit::Done)
}

impl EveryArgs {
    fn schedule(&self) -> Result<Option<BackupSchedule>, Failure> {
        let keep = Some(self.keep.as_str()).filter(|keep| *keep != "forever");
        let keep_daily = self.keep_daily.as_deref();
        if self.interval == "never" {
            return match keep.or(keep_daily) {
                Some(_) => Err(Failure::usage("--keep and --keep-daily need a schedule")),
                None => Ok(None),
            };
        }
        if keep.is_none() && keep_daily.is_some() {
            return Err(Failure::usage("--keep-daily needs --keep with a duration, such as 2d"));
        }
        Ok(Some(BackupSchedule {
            interval_seconds: seconds(&self.interval)?,
            keep_seconds: keep.map(seconds).transpose()?,
            keep_daily_seconds: keep_daily.map(seconds).transpose()?,
        }))
    }
}

fn seconds(text: &str) -> Result<u64, Failure> {
    match parse_duration(text).map_err(|error| Failure::usage(error.to_string()))?.as_secs() {
        0 => Err(Failure::usage(format!("{text} is too short: use at least 1s"))),
        seconds => Ok(seconds),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_parsed_and_contradictions_are_rejected() {
        let parse = |interval: &str, keep: &str, daily: Option<&str>| {
            let keep_daily = daily.map(str::to_owned);
            let args = EveryArgs { interval: interval.into(), keep: keep.into(), keep_daily };
            args.schedule().ok().map(report::schedule)
        };
        let full = "every 1h; each backup is kept for 2d, and one per day for 30d";
        assert_eq!(parse("60m", "2d", Some("30d")).as_deref(), Some(full));
        assert_eq!(
            parse("1d", "forever", None).as_deref(),
            Some("every 1d; each backup is kept forever")
        );
        assert_eq!(parse("never", "forever", None).as_deref(), Some("no schedule"));
        for (interval, keep, daily) in [
            ("never", "2d", None),
            ("1h", "forever", Some("30d")),
            ("500ms", "forever", None),
            ("1h", "0s", None),
            ("hourly", "forever", None),
        ] {
            assert_eq!(parse(interval, keep, daily), None, "{interval} {keep}");
        }
    }
}
