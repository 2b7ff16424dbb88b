//! Definitions of objects. Each line of a script has the answer of PostgreSQL 18, if there is one.

use super::Served;

pub(super) async fn play(script: &str) {
    let served = Served::start().await;
    let steps = Vec::from_iter(script.lines().map(|it| it.split_once(" => ").unwrap_or((it, ""))));
    served.connect().await.check(&steps).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_depend_on_each_other_as_in_postgresql() {
    play(include_str!("objects.txt")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn migrations_link_move_and_replace_objects_as_in_postgresql() {
    play(include_str!("migrations.txt")).await;
}
