use breccia::{Effect, Plain, Result, Snapshot, Status, Tables, Transaction};

breccia::include_proto!("tickets.v1");

pub struct Office {
    orders: Plain<String, Order>,
    seats: Plain<String, Seat>,
    bank: Option<String>,
}

impl Office {
    pub fn open(tables: &mut Tables, bank: Option<String>) -> Self {
        Self { orders: tables.plain("orders"), seats: tables.plain("seats"), bank }
    }

    fn store(&self, tx: &mut Transaction, id: &str, state: State, mut order: Order) -> Order {
        order.set_state(state);
        self.orders.put(tx, id, &order);
        order
    }
}

impl Tickets for Office {
    fn buy(&self, tx: &mut Transaction, purchase: Purchase) -> Result<Order> {
        if purchase.seats.is_empty() {
            return Err(Status::invalid_argument("an order needs at least one seat"));
        }
        if self.orders.get(tx, &purchase.id)?.is_some() {
            return Err(Status::already_exists("an order with this ID exists"));
        }
        let order = Id { id: purchase.id.clone() };
        let holds = tx.join();
        for id in &purchase.seats {
            let seat = Seat { id: id.clone(), order: order.id.clone() };
            holds.send().hold(seat.clone()).undo().release(seat);
        }
        let charged = holds.then().charge(purchase);
        charged.then().confirm(order.clone()).respond().or_else().cancel(order.clone());
        Ok(self.store(tx, &order.id, State::Pending, Order::default()))
    }

    fn hold(&self, tx: &mut Transaction, seat: Seat) -> Result<Done> {
        if self.seats.get(tx, &seat.id)?.is_some() {
            return Err(Status::failed_precondition(format!("the seat {} is taken", seat.id)));
        }
        self.seats.put(tx, &seat.id, &seat);
        Ok(Done {})
    }

    fn release(&self, tx: &mut Transaction, seat: Seat) -> Result<Done> {
        self.seats.take(tx, &seat.id).map(|_| Done {})
    }

    async fn charge(&self, effect: &Effect, purchase: Purchase) -> Result<Receipt> {
        let charge = format!("{} {} tickets", purchase.cents, purchase.card);
        crate::bank::post(self.bank.as_deref(), "/charges", effect.id(), &charge).await?;
        Ok(Receipt { reference: effect.id().to_owned() })
    }

    fn confirm(&self, tx: &mut Transaction, order: Id) -> Result<Order> {
        let receipt = tx.result().charge()?.reference;
        Ok(self.store(tx, &order.id, State::Confirmed, Order { receipt, ..Order::default() }))
    }

    fn cancel(&self, tx: &mut Transaction, order: Id) -> Result<Order> {
        let reason = tx.error().map(|error| error.message().to_owned()).unwrap_or_default();
        Ok(self.store(tx, &order.id, State::Canceled, Order { reason, ..Order::default() }))
    }

    fn get_order(&self, view: &Snapshot, order: Id) -> Result<Order> {
        Ok(self.orders.get(view, &order.id)?.unwrap_or_default())
    }

    fn get_seat(&self, view: &Snapshot, Id { id }: Id) -> Result<Seat> {
        Ok(self.seats.get(view, &id)?.unwrap_or(Seat { id, order: String::new() }))
    }
}
