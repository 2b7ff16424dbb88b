//! Damaged and forged objects, wrong keys, and newer formats.

use std::fs;

use aws_lc_rs::digest::{SHA256, digest};
use breccia_backup::{Damage, Error, Progress};
use serde_json::{Value, json};

use crate::cluster::{Cluster, HIGH, ID, LOW, key};

fn sha256(text: &str) -> String {
    hex::encode(digest(&SHA256, text.as_bytes()))
}

/// Changes the `done` object of backup 1 and corrects its checksum, which needs no key.
fn forge_done(cluster: &Cluster, change: impl FnOnce(&mut Value)) {
    let path = cluster.store().join(format!("{ID}/backups/1/done"));
    let text = fs::read_to_string(&path).unwrap();
    let lines: Vec<_> = text.lines().collect();
    let mut done = serde_json::from_str(lines[0]).unwrap();
    change(&mut done);
    fs::write(path, format!("{done}\n{}\n{}\n", sha256(&done.to_string()), lines[2])).unwrap();
}

#[tokio::test]
async fn every_damaged_object_is_named_together_with_the_newest_intact_backup() {
    for key in [None, key('1')] {
        let cluster = Cluster::new(key);
        cluster.back_up(1).await.unwrap();
        cluster.write(LOW, "2.sst", b"first");
        cluster.write(LOW, "3.sst", b"other");
        cluster.back_up(2).await.unwrap();
        cluster.back_up(3).await.unwrap();
        let (pieces, records) = (cluster.objects("data/2"), cluster.objects("backups/3"));
        // The records are the marker, `done`, and the lists of meta, s3 and s7.
        let earlier_done = format!("{ID}/backups/2/done");
        for (object, other, intact) in [
            (&pieces[0], &pieces[1], 1),
            (&records[4], &records[3], 2),
            (&records[1], &earlier_done, 2),
        ] {
            let path = cluster.store().join(object);
            let original = fs::read(&path).unwrap();
            let (mut altered, middle) = (original.clone(), original.len() / 2);
            altered[middle] ^= 1;
            let swapped = fs::read(cluster.store().join(other)).unwrap();
            let longer = [original.as_slice(), b"x"].concat();
            for damaged in [altered, swapped, longer, original[..middle].to_vec(), Vec::new()] {
                fs::write(&path, damaged).unwrap();
                let error = cluster.restore(3).await.unwrap_err();
                assert_eq!(error.damaged_object(), Some(object.as_str()), "{error}");
                let message = cluster.repository.explain(ID, &error).await;
                assert!(message.contains(object.as_str()), "{message}");
                assert!(message.ends_with(&format!("intact backup is {intact}")), "{message}");
            }
            fs::write(&path, original).unwrap();
        }
        assert_eq!(cluster.restore(3).await.unwrap(), cluster.contents());
    }
}

#[tokio::test]
async fn missing_and_truncated_objects_are_found_without_fetching() {
    let cluster = Cluster::new(key('1'));
    cluster.back_up(1).await.unwrap();
    let backup = cluster.repository.open(ID, None).await.unwrap();
    for object in [cluster.objects("data/1").remove(0), cluster.objects("backups/1").remove(4)] {
        backup.check_present().await.unwrap();
        let path = cluster.store().join(&object);
        let original = fs::read(&path).unwrap();
        fs::write(&path, b"x").unwrap();
        let error = backup.check_present().await.unwrap_err();
        assert!(matches!(error, Error::Damaged { damage: Damage::Length { .. }, .. }), "{error}");
        fs::remove_file(&path).unwrap();
        let error = backup.check_present().await.unwrap_err();
        assert_eq!(cluster.restore(1).await, Err(error.clone()));
        let expected = format!("the backup object {object} is missing; there is no intact backup");
        assert_eq!(cluster.repository.explain(ID, &error).await, expected);
        fs::write(&path, original).unwrap();
    }
}

#[tokio::test]
async fn a_backup_opens_only_with_the_key_setting_that_made_it() {
    let mut cluster = Cluster::new(None);
    cluster.back_up(1).await.unwrap();
    cluster.set_key(key('1'));
    cluster.back_up(2).await.unwrap();
    let listing = cluster.repository.list(ID).await.unwrap();
    assert_eq!(listing.unusable, [(1, Error::NotEncrypted { number: 1 })]);
    cluster.set_key(key('2'));
    assert!(matches!(cluster.restore(2).await, Err(Error::WrongKey { number: 2, .. })));
    assert_eq!(cluster.repository.only_cluster().await, Ok(ID));
    cluster.set_key(None);
    let newest = cluster.repository.open(ID, None).await;
    assert!(matches!(newest, Err(Error::KeyRequired { number: 2, .. })));
}

#[tokio::test]
async fn an_encrypted_backup_cannot_be_changed_or_downgraded_without_the_key() {
    let cluster = Cluster::new(key('1'));
    cluster.back_up(1).await.unwrap();
    forge_done(&cluster, |_| {});
    cluster.restore(1).await.unwrap();
    forge_done(&cluster, |done| done["level"] = json!(1));
    let forged = cluster.restore(1).await;
    assert!(matches!(forged, Err(Error::Damaged { damage: Damage::Altered, shard: None, .. })));
    forge_done(&cluster, |done| done["key_fingerprint"] = Value::Null);
    assert_eq!(cluster.restore(1).await, Err(Error::NotEncrypted { number: 1 }));
}

#[tokio::test]
async fn a_newer_format_is_refused_whatever_else_it_contains() {
    let cluster = Cluster::new(None);
    cluster.back_up(1).await.unwrap();
    cluster.back_up(2).await.unwrap();
    fs::write(cluster.store().join(format!("{ID}/backups/2/done")), b"{\"format\":2}\n\xff")
        .unwrap();
    let error = cluster.repository.open(ID, None).await.unwrap_err();
    assert_eq!(error, Error::NewerFormat { number: 2, format: 2 });
    assert!(cluster.repository.explain(ID, &error).await.ends_with("intact backup is 1"));
}

#[tokio::test]
async fn file_names_cannot_leave_the_target_directory() {
    let cluster = Cluster::new(None);
    cluster.back_up(1).await.unwrap();
    let list = cluster.store().join(&cluster.objects("backups/1")[3]);
    let (original, outer) = (fs::read_to_string(&list).unwrap(), tempfile::tempdir().unwrap());
    let (target, escaped) = (outer.path().join("target"), outer.path().join("escaped"));
    for name in ["../escaped", escaped.to_str().unwrap(), "a/b", "..", "", "valid"] {
        let forged = original.replace("1.sst", name);
        fs::write(&list, &forged).unwrap();
        forge_done(&cluster, |done| {
            done["shards"][0]["list"]["bytes"] = json!(forged.len());
            done["shards"][0]["list"]["sha256"] = json!(sha256(&forged));
        });
        let backup = cluster.repository.open(ID, None).await.unwrap();
        let fetched = backup.fetch(HIGH, &target, &Progress::default()).await;
        assert_eq!(fetched.err().and_then(|e| e.shard()), (name != "valid").then_some(HIGH));
        assert!(!escaped.exists());
    }
    assert!(target.join("valid").exists());
}
