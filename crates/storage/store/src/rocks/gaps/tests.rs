//! The rules of gaps, in the interleavings that a test of the engine cannot arrange.

use super::*;

const BYTES_MAX: usize = 16 << 10;
const END: u32 = u32::MAX;

fn raw(number: u32) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

fn range(lower: u32, upper: u32) -> Bounds {
    Bounds { lower: raw(lower), upper: raw(upper) }
}

fn only(number: u32) -> Bounds {
    Bounds { lower: raw(number), upper: [raw(number), vec![0]].concat() }
}

fn begin(gaps: &Gaps, number: u32, pending: Pending) -> GapWrite<'_> {
    let mut batch = ShardBatch::default();
    batch.set(raw(number), pending);
    gaps.begin(&batch)
}

fn put(gaps: &Gaps, number: u32) {
    drop(begin(gaps, number, Pending::Put(Vec::new())));
}

fn at(gaps: &Gaps, millis: u32) -> Viewpoint {
    let now = Timestamp::from_micros(i64::from(millis) * 1_000);
    Viewpoint { writes: gaps.before_snapshot(), now }
}

/// The ranges that a reader has to read, which must be the same in both directions.
fn spans(gaps: &Gaps, viewpoint: Viewpoint) -> Vec<Bounds> {
    let [forward, mut reverse] = [Direction::Forward, Direction::Reverse].map(|direction| {
        let mut unread = range(0, END);
        let next = || {
            let span = gaps.next_span(&unread, direction, viewpoint)?;
            match direction {
                Direction::Forward => unread.lower.clone_from(&span.upper),
                Direction::Reverse => unread.upper.clone_from(&span.lower),
            }
            Some(span)
        };
        std::iter::from_fn(next).collect::<Vec<_>>()
    });
    reverse.reverse();
    assert_eq!(forward, reverse);
    forward
}

#[test]
fn a_put_that_is_under_way_during_a_report_is_not_hidden() {
    let gaps = Gaps::default();
    let write = begin(&gaps, 5, Pending::Put(Vec::new()));
    let early = at(&gaps, 0);
    gaps.report(&range(0, 10), early, BYTES_MAX);
    drop(write);
    gaps.report(&range(0, 10), early, BYTES_MAX);
    assert_eq!(spans(&gaps, at(&gaps, 0)), [range(0, END)]);
}

#[test]
fn the_second_report_confirms_a_gap_although_writes_overtake_every_reader() {
    let gaps = Gaps::default();
    for number in [20, 5] {
        let reader = at(&gaps, 0);
        put(&gaps, number);
        gaps.report(&range(0, 10), reader, BYTES_MAX);
    }
    assert_eq!(spans(&gaps, at(&gaps, 0)), [only(5), range(10, END)]);
}

#[test]
fn a_reader_that_may_have_missed_a_deletion_or_an_expiry_does_not_jump() {
    let gaps = Gaps::default();
    gaps.report(&range(0, 10), at(&gaps, 9), BYTES_MAX);
    assert_eq!(spans(&gaps, at(&gaps, 8)), [range(0, END)]);

    let write = begin(&gaps, 5, Pending::Delete);
    let early = at(&gaps, 8);
    gaps.report(&range(0, 10), early, BYTES_MAX);
    drop(write);
    assert_eq!(spans(&gaps, early), [range(0, END)]);
    assert_eq!(spans(&gaps, at(&gaps, 8)), [range(10, END)]);
}

#[test]
fn a_growing_gap_stays_small_and_serves_the_readers_that_are_running() {
    let gaps = Gaps::default();
    for head in 1..100 {
        let running = at(&gaps, head * 100);
        drop(begin(&gaps, head - 1, Pending::Delete));
        gaps.report(&range(0, head), at(&gaps, head * 100), BYTES_MAX);
        assert_eq!(spans(&gaps, running), [range(head - 1, END)]);
        assert!(gaps.map.lock().gaps.len() <= 6);
    }
}

#[test]
fn a_burst_of_puts_into_a_gap_keeps_its_wide_parts_within_the_limit() {
    let gaps = Gaps::default();
    gaps.report(&range(0, END), at(&gaps, 0), BYTES_MAX);
    let first = 1 << 30;
    for number in first..first + 1_000 {
        put(&gaps, number);
        assert!(gaps.map.lock().bytes <= BYTES_MAX);
    }
    let spans = spans(&gaps, at(&gaps, 0));
    assert_eq!(spans[0].lower, raw(first));
    assert_eq!(spans[spans.len() - 1].upper, only(first + 999).upper);
    for entry in (first..first + 1_000).map(raw) {
        assert!(spans.iter().any(|span| span.lower <= entry && entry < span.upper));
    }
}

#[test]
fn a_batch_cuts_each_of_its_puts_out_of_several_gaps() {
    let gaps = Gaps::default();
    for gap in [range(10, 20), range(30, 40)] {
        gaps.report(&gap, at(&gaps, 0), BYTES_MAX);
    }
    let mut batch = ShardBatch::default();
    for number in [1, 2, 15, 20, 25, 30, 50] {
        batch.put(raw(number), Vec::new());
    }
    batch.delete(raw(35));
    drop(gaps.begin(&batch));
    let middle = Bounds { lower: raw(20), upper: only(30).upper };
    assert_eq!(spans(&gaps, at(&gaps, 0)), [range(0, 10), only(15), middle, range(40, END)]);
}

#[test]
fn a_load_into_a_gap_that_is_not_read_stops_cutting_it() {
    let gaps = Gaps::default();
    gaps.report(&range(0, END), at(&gaps, 0), BYTES_MAX);
    let first = 1 << 30;
    (first..=first + UNUSED_CUTS_MAX).for_each(|number| put(&gaps, number));
    assert_eq!(gaps.map.lock().start_of_gap_around(&raw(END - 1)), None);
    assert_eq!(spans(&gaps, at(&gaps, 0))[0].lower, raw(first));
}
