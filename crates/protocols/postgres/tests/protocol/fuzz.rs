//! Random sequences of valid and damaged messages.

use rand::prelude::*;
use tokio::io::AsyncWriteExt;

use crate::client::{Server, encode, until};

const STATEMENTS: &[&str] = &[
    "",
    "begin",
    "commit",
    "rollback",
    "rollback and chain",
    "savepoint a",
    "release a",
    "rollback to a",
    "select $1 :: int",
    "select nope",
    "table three",
    "table broken",
    "insert into stock values ( 1 , 2 ) returning n",
    "prepare a as delete from stock where id = $1",
    "values ( 1 ) , ( 2 )",
    "declare a cursor for table three",
    "declare b binary cursor with hold for select 1",
    "fetch 2 a",
    "fetch all b",
    "move absolute 2 a",
    "close a",
    "close all",
    "prepare a ( int ) as select $1",
    "prepare b as table three",
    "execute a ( 1 )",
    "execute b",
    "deallocate a",
    "discard all",
    "set local time zone - 1",
    "reset all",
    "show timezone",
    "explain analyze select 1",
    "copy three ( n ) to stdout ( format csv , header )",
];

fn statement(random: &mut StdRng) -> String {
    let mut words: Vec<_> = STATEMENTS.choose(random).unwrap().split(' ').collect();
    match random.random_range(0..16) {
        0 => words.truncate(random.random_range(0..words.len())),
        1 => words[1..].shuffle(random),
        _ => {}
    }
    words.join(" ")
}

fn messages(random: &mut StdRng) -> String {
    let sql = statement(random);
    let [name, other] = [(); 2].map(|()| *["-", "a", "b"].choose(random).unwrap());
    let kind = ["S", "P"].choose(random).unwrap();
    let rows = random.random_range(-1..3);
    match random.random_range(0..16) {
        0..3 => format!("Q {sql}; {}", statement(random)),
        3..6 => format!("P - {sql} | B {name} - | E {name} {rows}"),
        6 => format!("P {name} {sql}"),
        7 => format!("B {name} {other}"),
        8 => format!("B {name} {other} 1 binary"),
        9 => format!("D {kind} {name}"),
        10 => format!("C {kind} {name} | H"),
        11 => format!("E {name} {rows}"),
        _ => "S".to_owned(),
    }
}

#[tokio::test]
async fn no_sequence_of_messages_panics_leaks_or_loses_synchronization() {
    let server = Server::new();
    let seeds = std::env::var("SEEDS").map_or(300, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let random = &mut StdRng::seed_from_u64(seed);
        let script = (0..40).map(|_| messages(random)).collect::<Vec<_>>().join(" | ");
        let mut bytes = encode(&format!("{script} | S | Q rollback | Q select 7"));
        let is_damaged = seed % 3 == 0;
        for _ in 0..if is_damaged { 4 } else { 0 } {
            *bytes.choose_mut(random).unwrap() = *[0, 255, random.random()].choose(random).unwrap();
        }
        let mut client = server.connect().await;
        for chunk in bytes.chunks(random.random_range(1..200)) {
            let _closed_by_damage = client.pipe.write_all(chunk).await;
            tokio::task::yield_now().await;
        }
        if is_damaged {
            client.pipe.shutdown().await.unwrap();
        } else {
            client.send("X").await;
        }
        let responses = client.receive(usize::MAX).await;
        let case = format!("seed {seed}: {script}\n{responses}");
        drop(client.pipe);
        client.task.await.expect(&case);
        assert!(!responses.contains("XX000"), "{case}");
        assert!(is_damaged || responses.ends_with("D(7) C(SELECT 1) Z(I)"), "{case}");
        for after_error in responses.split(" E(").skip(1).filter(|_| !is_damaged) {
            let next = after_error.split(' ').skip(1).find(|word| !word.starts_with("S("));
            assert!(matches!(next, Some("Z(I)" | "Z(E)")), "{case}");
        }
    }
    server.wait_for_queries(0).await;
    until(|| server.pool.usage().reserved_bytes == 0).await;
    assert_eq!(server.front.metrics().connected(), 0);
}
