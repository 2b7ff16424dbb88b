use breccia_raft::{Ballot, Content, LogId};

use super::*;

const STAMP: ReplicaStamp = ReplicaStamp { run: RunId::new(u64::MAX - 1), micros: 1 << 40 };

fn ballot() -> Ballot {
    Ballot::new(4, ReplicaId::new(2))
}

fn log_id(index: u64) -> LogId {
    LogId::new(Ballot::new(3, ReplicaId::new(8)), LogIndex::new(index))
}

fn peer_message(message: Message) -> PeerMessage {
    let (from, to) = (ReplicaId::new(1), ReplicaId::new(u64::MAX));
    let lead_age = Duration::from_micros(40);
    let (proof, stamp) = match message {
        Message::Append(_) => {
            let proof = FreshnessProof { echo: STAMP, lead_age, applied: LogIndex::new(7) };
            (Some(proof), ReplicaStamp::default())
        }
        Message::Appended(_) => (None, STAMP),
        _ => (None, ReplicaStamp::default()),
    };
    PeerMessage { shard: ShardId::new(300), from, to, message, proof, stamp }
}

fn append(indexes: &[u64]) -> Message {
    let entry = |index: &u64| LogEntry { id: log_id(*index), content: Content::Blank };
    Message::Append(Append {
        ballot: ballot(),
        previous: log_id(8),
        entries: indexes.iter().map(entry).collect(),
        committed: LogIndex::new(6),
        sent: Moment::new(1 << 50),
    })
}

fn all() -> Vec<PeerMessage> {
    let answer = |conflict| {
        let (received, durable) = (LogIndex::new(9), LogIndex::new(8));
        Message::Appended(Appended {
            ballot: ballot(),
            sent: Moment::new(5),
            received,
            durable,
            conflict,
        })
    };
    let voted = |why, granted| {
        Message::Voted(Voted { ballot: ballot(), why, granted, promised: log_id(1).ballot })
    };
    let request = |why| Message::Vote(VoteRequest { ballot: ballot(), last: log_id(5), why });
    let messages = [
        append(&[9, 10]),
        append(&[]),
        answer(None),
        answer(Some(log_id(1))),
        request(VoteReason::PreVote),
        request(VoteReason::ElectionTimeout),
        request(VoteReason::Transfer),
        voted(VoteReason::PreVote, true),
        voted(VoteReason::ElectionTimeout, false),
        Message::TakeOver { ballot: ballot() },
    ];
    messages.into_iter().map(peer_message).collect()
}

#[test]
fn messages_come_back_in_their_order_and_no_part_of_a_frame_does() {
    let messages = all();
    let frame = encode_frame(&messages);
    assert_eq!(decode_frame(frame), Ok(messages.clone()));
    for peer_message in messages {
        let frame = encode_frame(&[peer_message]);
        for end in 2..frame.len() {
            assert!(decode_frame(frame.slice(..end)).is_err());
        }
    }
}

#[test]
fn a_frame_of_another_version_is_refused() {
    for version in [VERSION - 1, VERSION + 1] {
        let mut frame = encode_frame(&all()).to_vec();
        frame[0] = version;
        let refused = Err(DecodeError::UnknownVersion { version });
        assert_eq!(decode_frame(Bytes::from(frame)), refused);
    }
}

#[test]
fn entries_that_do_not_follow_each_other_are_refused() {
    for indexes in [[9, 11], [9, 9], [9, 8]] {
        let frame = encode_frame(&[peer_message(append(&indexes))]);
        assert!(matches!(decode_frame(frame), Err(DecodeError::OutOfRange { .. })));
    }
}

#[test]
fn the_age_in_a_voucher_is_never_rounded_down() {
    let lead_age = Duration::from_nanos(1_001);
    let proof = FreshnessProof { echo: STAMP, lead_age, applied: LogIndex::new(7) };
    let taken = take_proof(&mut Reader::new(encoded(|to| put_proof(to, &proof))));
    assert_eq!(taken, Ok(FreshnessProof { lead_age: Duration::from_micros(2), ..proof }));
}
