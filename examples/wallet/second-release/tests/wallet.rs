//! Checks the listings of the tutorial. The test `manual` of the crate `breccia` runs its commands.

const TUTORIAL: &str = include_str!("../../../../docs/tutorial.md");

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| !line.is_empty())
}

#[test]
fn the_listings_of_the_tutorial_are_the_whole_wallet() {
    let files = [
        include_str!("../../build.rs"),
        include_str!("../../proto/wallet.proto"),
        include_str!("../../src/main.rs"),
        include_str!("../../src/books.rs"),
        include_str!("../../src/bank.rs"),
    ];
    let blocks = TUTORIAL.split("```").skip(1).step_by(2);
    let listings =
        blocks.filter_map(|block| block.strip_prefix("rust\n").or(block.strip_prefix("proto\n")));
    let listed: Vec<_> = listings.flat_map(lines).collect();
    assert_eq!(listed, files.into_iter().flat_map(lines).collect::<Vec<_>>());
    assert!(files.concat().lines().count() <= 170);
}
