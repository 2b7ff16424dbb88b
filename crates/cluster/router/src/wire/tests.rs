use breccia_types::RequestId;
use proptest::prelude::*;

use super::*;

/// Requests and replies of the first version, one a line: name, then hexadecimal bytes.
/// Later builds must read them and write them the same.
const FIXTURE: &str = include_str!("../../testdata/v1.hex");

fn request_of(body: Body) -> ForwardedRequest {
    ForwardedRequest {
        epoch: Epoch::new(300),
        shard: ShardId::new(7),
        hops_left: 3,
        visited: vec![NodeId::new(1), NodeId::new(u64::MAX)],
        time_left: Duration::from_millis(1_500),
        body,
    }
}

fn requests() -> Vec<(&'static str, ForwardedRequest)> {
    let command = |request_id| Command {
        service: ServiceId::new(2),
        request_id,
        payload: Bytes::from_static(b"payload"),
    };
    let id = Some(RequestId::new(*b"0123456789abcdef"));
    let read = |consistency| {
        let request = Bytes::from_static(b"question");
        request_of(Body::Read(ShardRead { service: ServiceId::new(1), request, consistency }))
    };
    let commands = vec![command(None), command(id)];
    let route = |may_repeat| {
        let (method, request) = (Bytes::from_static(b"limiter"), Bytes::from_static(b"alice"));
        request_of(Body::Route(ShardRoute { method, request, may_repeat }))
    };
    vec![
        ("write", request_of(Body::Write { commands })),
        ("write_nothing", request_of(Body::Write { commands: Vec::new() })),
        ("read", read(Consistency::Linearizable)),
        ("read_strict", read(Consistency::Strict)),
        ("read_stale", read(Consistency::Stale { max: Duration::from_secs(1) })),
        ("route_again", route(true)),
        ("route", route(false)),
    ]
}

fn replies() -> Vec<(&'static str, ForwardedReply)> {
    let (by, service) = (NodeId::new(5), ServiceId::new(9));
    let outcomes = vec![
        Ok(Bytes::from_static(b"reply")),
        Err(Rejected::UnknownService { service }),
        Err(Rejected::Malformed { service }),
    ];
    let epoch = Epoch::new(301);
    vec![
        ("outcomes", ForwardedReply::Outcomes { by, outcomes }),
        ("bytes", ForwardedReply::Bytes { by, bytes: Bytes::from_static(b"answer") }),
        ("wrong_owner", ForwardedReply::WrongOwner { leader: Some(by), epoch }),
        ("no_leader", ForwardedReply::WrongOwner { leader: None, epoch }),
        ("not_now", ForwardedReply::NotNow { reason: "no majority".to_owned() }),
        ("unknown", ForwardedReply::Unknown),
        ("failed", ForwardedReply::Failed(RequestError::Busy { shard: ShardId::new(7) })),
    ]
}

fn fixture(name: &str) -> Bytes {
    let hex = FIXTURE.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    hex::decode(hex.expect(name)).unwrap().into()
}

#[test]
fn what_an_earlier_build_sent_is_read_and_sent_the_same() {
    for (name, request) in requests() {
        assert_eq!(hex::encode(request.encode()), hex::encode(fixture(name)), "{name}");
        assert_eq!(ForwardedRequest::decode(fixture(name)), Ok(request));
    }
    for (name, reply) in replies() {
        assert_eq!(ForwardedReply::decode(fixture(name)), Ok(reply.clone()));
        // The text of an error may change.
        if name != "failed" {
            assert_eq!(hex::encode(reply.encode()), hex::encode(fixture(name)), "{name}");
        }
    }
}

#[test]
fn no_prefix_of_a_message_is_a_message_and_nothing_may_follow_it() {
    for (name, request) in requests() {
        let bytes = request.encode();
        for end in 0..bytes.len() {
            assert!(ForwardedRequest::decode(bytes.slice(..end)).is_err(), "{name} at {end}");
        }
        let longer = [&bytes[..], &[0]].concat();
        assert!(ForwardedRequest::decode(longer.into()).is_err(), "{name}");
    }
    for (name, reply) in replies() {
        let bytes = reply.encode();
        for end in 0..bytes.len() {
            assert!(ForwardedReply::decode(bytes.slice(..end)).is_err(), "{name} at {end}");
        }
    }
}

#[test]
fn a_write_without_request_ids_and_a_route_method_that_does_not_allow_it_are_not_repeated() {
    let harmful: Vec<_> = requests()
        .into_iter()
        .filter(|(_, request)| request.body.repetition() == Repetition::Harmful)
        .map(|(name, _)| name)
        .collect();
    assert_eq!(harmful, ["write", "route"]);
}

proptest! {
    #[test]
    fn hostile_bytes_are_an_error_and_no_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let bytes = Bytes::from([&[VERSION][..], &bytes].concat());
        if let Ok(request) = ForwardedRequest::decode(bytes.clone()) {
            prop_assert_eq!(request.encode(), bytes.clone());
        }
        let _ = ForwardedReply::decode(bytes);
    }
}
