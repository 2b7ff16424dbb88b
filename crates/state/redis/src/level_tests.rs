//! Command lists of an earlier feature level get the replies of the release that wrote them.

use breccia_types::Level;
use breccia_types::strings::StringReply;
use sha2::{Digest, Sha256};

use crate::list_tests::{Shard, single};

#[test]
fn a_list_of_level_10_gets_the_replies_of_that_level() {
    let mut shard = Shard::new();
    shard.level = Level::REDIS_COLLECTIONS;
    for line in include_str!("../testdata/level-10.txt").lines().filter(|it| !it.starts_with('#')) {
        let (command, expected) = line.split_once(" => ").unwrap();
        let Some(expected) = expected.strip_prefix("sha256 ") else {
            assert_eq!(shard.say(command).trim_end(), expected, "{command}");
            continue;
        };
        let StringReply::Encoded { reply, .. } = shard.apply(single(command)) else { panic!() };
        assert_eq!(hex::encode(Sha256::digest(&reply)), expected, "{command}");
    }
}
