//! Searches against a full scan, their cost, and their keys. Replies are in `testdata/geo.txt`.

use breccia_types::redis::KeyPrefixes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::area::{Area, Shape};
use super::point::{LATITUDE, Point};
use crate::arguments::Words;
use crate::encoder::Encoder;
use crate::list_tests::{DATABASE, Shard, numbered, words};
use crate::{run, table};

#[test]
fn the_cover_includes_every_point_of_an_area_even_at_the_edges_of_the_map() {
    let (mut random, mut inside) = (StdRng::seed_from_u64(1), 0);
    let clamped = |longitude: f64, latitude: f64| Point {
        longitude: longitude.clamp(-180.0, 180.0),
        latitude: latitude.clamp(-LATITUDE.degrees_max, LATITUDE.degrees_max),
    };
    for round in 0..2_000 {
        let center = clamped(random.random_range(-200.0..200.0), random.random_range(-95.0..95.0));
        let meters = 10_f64.powf(random.random_range(-0.5..7.8));
        let shape = match round % 2 {
            0 => Shape::Circle { radius: meters },
            _ => Shape::Box { width: meters, height: meters * random.random_range(0.01..3.0) },
        };
        let area = Area { center, shape };
        let cover = area.cover();
        assert!(cover.is_sorted_by(|a, b| a.end < b.start), "{area:?}");
        for _ in 0..100 {
            let mut offset = || random.random_range(-1.0..1.0) * meters / 90_000.0;
            let mut longitude = center.longitude + offset() / center.latitude.to_radians().cos();
            if offset() > 0.0 {
                longitude = (longitude + 180.0).rem_euclid(360.0) - 180.0;
            }
            let score = clamped(longitude, center.latitude + offset()).score() as f64;
            if area.meters_to(Point::from_score(score)).is_some() {
                let mut ranges = cover.iter().map(|it| it.start as f64..it.end as f64);
                assert!(ranges.any(|range| range.contains(&score)), "{score} in {area:?}");
                inside += 1;
            }
        }
    }
    assert!(inside > 50_000, "{inside}");
}

#[test]
fn a_search_of_a_large_set_reads_only_the_members_near_its_area() {
    let mut shard = Shard::new();
    let member = |at| format!("0.{:02} 0.{:02} m{at}", at % 100, at / 100);
    shard.say(&format!("GEOADD g {}", numbered(10_000, member)));
    for (area, count, is_cheap) in [
        ("BYRADIUS 1.2 km", 5, true),
        ("BYBOX 5 5 km", 25, true),
        ("BYBOX 200 1 km", 100, true),
        ("BYBOX 1 200 km", 100, true),
        ("BYRADIUS inf km COUNT 3 ANY", 3, true),
        ("BYRADIUS 200 km", 10_000, false),
    ] {
        let line = format!("GEOSEARCH g FROMMEMBER m5050 {area}");
        assert_eq!(shard.texts(&line).len(), count, "{area}");
        // A read runs at once only if it stays within `WORK_AT_ONCE_MAX`.
        let (words, (_, spec)) = (Words::new(&words(&line)), table::find(b"geosearch").unwrap());
        let reply = &mut Encoder::default();
        let ran =
            run::read_at_once((&*shard.shard, shard.now), DATABASE, spec, words.arguments(), reply);
        assert_eq!(ran.is_some(), is_cheap, "{area}");
    }
}

#[test]
fn permissions_apply_to_the_key_that_a_search_stores() {
    let mut shard = Shard::new();
    let mine = vec!["mine".into(), "STORE".into()];
    shard.conditions.prefixes =
        Some(KeyPrefixes { read: mine.clone(), write: mine, publish: Vec::new() });
    shard.say("GEOADD mine 1 1 STORE");
    for line in [
        "GEORADIUS mine 1 1 1 km STORE #",
        "GEORADIUS mine 1 1 1 km STOREDIST STORE STORE #",
        "GEORADIUS mine 1 1 1 km STOREDIST LIMIT STORE #",
        "GEORADIUSBYMEMBER mine STORE 1 km STORE mine COUNT 1 STOREDIST #",
        "GEOSEARCHSTORE # mine FROMLONLAT 1 1 BYRADIUS 1 km",
    ] {
        assert!(shard.say(&line.replace('#', "theirs")).starts_with("-NOPERM"), "{line}");
        assert_eq!(shard.say(&line.replace('#', "mine:near")), ":1", "{line}");
    }
}
