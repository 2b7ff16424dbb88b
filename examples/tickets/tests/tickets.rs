//! Tests the workflow in memory. `make prove SERVICE=tickets` tests it on three nodes under faults.

#[path = "../../wallet/src/bank.rs"]
mod bank;
#[path = "../src/office.rs"]
mod office;

use breccia::{Alone, Result, Status};
use office::*;

fn office() -> Alone<Office> {
    let mut office = TicketsServer::new(|tables| Office::open(tables, None)).alone();
    office.mock().charge(|_, purchase| match purchase.card.as_str() {
        "closed" => Err(Status::failed_precondition("declined")),
        card => Ok(Receipt { reference: format!("paid by {card}") }),
    });
    office
}

fn purchase(id: &str, seats: &[&str], card: &str) -> Purchase {
    let seats = seats.iter().map(|seat| (*seat).to_owned()).collect();
    Purchase { id: id.into(), seats, card: card.into(), cents: 100 }
}

fn holders(office: &mut Alone<Office>) -> [String; 3] {
    ["a", "b", "c"].map(|id| office.client().get_seat(Id { id: id.into() }).unwrap().order)
}

#[test]
fn a_paid_order_has_all_its_seats_and_the_receipt() -> Result<()> {
    let mut office = office();
    let order = office.client().buy(purchase("1", &["a", "b"], "visa"))?;
    assert_eq!((order.state(), order.receipt.as_str()), (State::Confirmed, "paid by visa"));
    assert_eq!(holders(&mut office), ["1", "1", ""]);
    Ok(())
}

#[test]
fn a_canceled_order_releases_only_its_own_seats_and_records_the_reason() -> Result<()> {
    let mut office = office();
    office.client().buy(purchase("1", &["b"], "visa"))?;
    for (purchase, reason) in [
        (purchase("2", &["a", "b", "c"], "visa"), "the seat b is taken"),
        (purchase("3", &["a", "c"], "closed"), "declined"),
        (purchase("4", &["a", "a"], "visa"), "the seat a is taken"),
    ] {
        let id = Id { id: purchase.id.clone() };
        assert_eq!(office.client().buy(purchase).unwrap_err().message(), reason);
        let order = office.client().get_order(id)?;
        assert_eq!((order.state(), order.reason.as_str()), (State::Canceled, reason));
        assert_eq!(holders(&mut office), ["", "1", ""]);
    }
    assert_eq!(office.dead_letters(), [""; 0]);
    Ok(())
}

#[test]
fn the_example_in_the_manual_is_this_code() {
    let without_spaces = |text: &str| text.split_whitespace().collect::<String>();
    let source = [include_str!("../proto/tickets.proto"), include_str!("../src/office.rs")];
    let source = without_spaces(&source.concat());
    let page = include_str!("../../../docs/services/workflows.md");
    let blocks: Vec<_> = page.split_once("## Example").expect("a section").1.split("```").collect();
    let functions = blocks[3].strip_prefix("rust,ignore").expect("Rust").split("\n\n");
    for item in blocks[1].strip_prefix("proto").expect("Protobuf").lines().chain(functions) {
        assert!(source.contains(&without_spaces(item)), "{item}");
    }
}
