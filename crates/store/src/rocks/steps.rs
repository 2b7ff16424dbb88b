//! Splits the compaction of a shard into steps.
//!
//! A compaction's input files exist until it finishes. Compacting a whole shard at once would
//! therefore double its disk space, and no space is left when compaction is needed most.

use crate::engine::Bounds;

/// The size of the last-level files that are rewritten together. A larger file is its own step.
const STEP_BYTES: usize = 128 << 20;

/// The first key and the size of a file of the last level.
pub(super) type LastFile = (Vec<u8>, usize);

/// The parts of a range, given the files that may lie in it.
pub(super) fn steps(range: &Bounds, mut files: Vec<LastFile>) -> Vec<Bounds> {
    files.retain(|(first, _)| (&range.lower..&range.upper).contains(&first));
    files.sort_unstable();
    let (mut steps, mut lower, mut bytes) = (Vec::new(), range.lower.clone(), 0);
    for (first, of_file) in files {
        if bytes > 0 && bytes + of_file > STEP_BYTES {
            steps.push(Bounds { lower, upper: just_before(&first) });
            (lower, bytes) = (first, 0);
        }
        bytes += of_file;
    }
    steps.push(Bounds { lower, upper: range.upper.clone() });
    steps
}

/// Returns a key just before `key`, because RocksDB's compaction ranges include their upper bound.
fn just_before(key: &[u8]) -> Vec<u8> {
    let mut before = key.to_vec();
    if let Some(last @ 1..) = before.pop() {
        before.push(last - 1);
        before.extend([u8::MAX; 8]);
    }
    before
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_cover_the_range_and_have_a_few_files_each() {
        let range = Bounds { lower: b"b".to_vec(), upper: b"y".to_vec() };
        let file = |first: &str, mebibytes: usize| (first.as_bytes().to_vec(), mebibytes << 20);
        let shown = |files| {
            let text =
                |key: &[u8]| String::from_utf8_lossy(key.get(..1).unwrap_or_default()).into_owned();
            let steps = steps(&range, files);
            steps.iter().map(|step| text(&step.lower) + &text(&step.upper)).collect::<Vec<_>>()
        };
        assert_eq!(shown(Vec::new()), ["by"]);
        assert_eq!(
            shown(vec![file("a", 900), file("c", 64), file("d", 64), file("z", 900)]),
            ["by"]
        );
        let files = vec![file("m", 64), file("c", 64), file("g", 64), file("r", 200), file("s", 1)];
        assert_eq!(shown(files), ["bl", "mq", "rr", "sy"]);
        assert_eq!(just_before(b"a\0"), b"a");
        assert!((b"aa".to_vec()..b"ab".to_vec()).contains(&just_before(b"ab")));
    }
}
