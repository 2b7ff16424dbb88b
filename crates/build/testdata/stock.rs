
/// The stock of a shop.
pub trait Stock: Send + Sync + 'static {
    /// The in-memory state of a shard, which lasts while the same node leads it.
    type Memory: Default + Send + Sync + 'static;
    /// Sets pieces aside.
    fn reserve(&self, tx: &mut ::breccia::Transaction<'_>, request: Reservation) -> ::breccia::Result<Level>;
    fn get(&self, view: &::breccia::Snapshot<'_>, request: Reservation) -> ::breccia::Result<Level>;
    fn all(&self, view: &::breccia::Snapshot<'_>, request: Level) -> ::breccia::Result<Level>;
    fn load(&self, tx: &mut ::breccia::Transaction<'_>, request: Reservation) -> ::breccia::Result<Level>;
    fn watch(&self, view: &::breccia::Snapshot<'_>, request: Reservation) -> ::breccia::Result<impl Iterator<Item = ::breccia::Result<Level>>>;
    fn note(&self, tx: &mut ::breccia::Transaction<'_>, request: Batch) -> ::breccia::Result<Level>;
    fn watchers(&self, memory: &Self::Memory, request: Reservation) -> impl ::core::future::Future<Output = ::breccia::Result<Level>> + Send;
    fn next(&self, cluster: &::breccia::Cluster, request: Level) -> impl ::core::future::Future<Output = ::breccia::Result<Level>> + Send;
    fn tagged(&self, view: &::breccia::Snapshot<'_>, request: Reservation) -> ::breccia::Result<Level>;
    fn release(&self, tx: &mut ::breccia::Transaction<'_>, request: Reservation) -> ::breccia::Result<Level>;
    fn ship(&self, effect: &::breccia::Effect, request: Order) -> impl ::core::future::Future<Output = ::breccia::Result<Level>> + Send;
}

/// Runs the functions of `shop.v1.Stock` on the nodes that store their rows.
pub struct StockServer;

impl StockServer {
    /// Creates the service. `open` runs on each node at startup, and declares the tables.
    #[allow(clippy::new_ret_no_self)]
    pub fn new<S: Stock>(
        open: impl Fn(&mut ::breccia::Tables) -> S + Send + Sync + 'static,
    ) -> ::breccia::Service<S> {
        const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/shop.v1.bin"));
        ::breccia::Service::new("shop.v1.Stock", DESCRIPTORS, open)
            .write("Reserve", |request: &Reservation| ::breccia::Partition::of::<String>("article", &request.article), S::reserve)
            .keyed("Reserve", &["String"], 0)
            .read("Get", |request: &Reservation| ::breccia::Partition::of::<(String, String, Vec<u8>)>("store, order.customer, type", (request.store.as_ref().ok_or_else(|| ::breccia::Partition::missing("store"))?, &request.order.as_ref().ok_or_else(|| ::breccia::Partition::missing("order"))?.customer, &request.r#type)), S::get)
            .keyed("Get", &["String", "String", "Vec<u8>"], 0)
            .reduce("All", S::all, <Level as From<Level>>::from)
            .write_each("Load", |request: &Reservation| ::breccia::Partition::of::<String>("article", &request.article), S::load)
            .keyed("Load", &["String"], 0)
            .stream("Watch", |request: &Reservation| ::breccia::Partition::of::<String>("article", &request.article), |service: &S, view, request, replies| replies.send(service.watch(view, request)?))
            .keyed("Watch", &["String"], 0)
            .write("Note", |request: &Batch| ::breccia::Partition::bucket_of::<(String, String)>("shop, orders.customer", (&request.shop, &request.orders.first().ok_or_else(|| ::breccia::Partition::missing("orders"))?.customer), 16), S::note)
            .divide("Note", |request: &Batch| ::breccia::Partition::bucket_of::<(String, String)>("shop, orders.customer", (&request.shop, &request.orders.first().ok_or_else(|| ::breccia::Partition::missing("orders"))?.customer), 16), |request: &mut Batch| &mut request.orders, <Level as ::breccia::Combine>::combine)
            .keyed("Note", &["String", "String"], 16)
            .route("Watchers", |request: &Reservation| ::breccia::Partition::of::<String>("article", &request.article), true, |service: &S, memory: &S::Memory, request| ::std::boxed::Box::pin(service.watchers(memory, request)))
            .keyed("Watchers", &["String"], 0)
            .here("Next", |service: &S, cluster, request| ::std::boxed::Box::pin(service.next(cluster, request)))
            .read("Tagged", |request: &Reservation| ::breccia::Partition::of::<String>("tags", request.tags.first().ok_or_else(|| ::breccia::Partition::missing("tags"))?), S::tagged)
            .divide("Tagged", |request: &Reservation| ::breccia::Partition::of::<String>("tags", request.tags.first().ok_or_else(|| ::breccia::Partition::missing("tags"))?), |request: &mut Reservation| &mut request.tags, <Level as ::breccia::Combine>::combine)
            .keyed("Tagged", &["String"], 0)
            .write("Release", |request: &Reservation| ::breccia::Partition::of::<String>("article", &request.article), S::release)
            .keyed("Release", &["String"], 0)
            .internal("Release")
            .wait("Release")
            .formerly("Release", "Free")
            .effect("Ship", |service: &S, effect, request| ::std::boxed::Box::pin(S::ship(service, effect, request)))
            .effect_policy("Ship", ::breccia::EffectPolicy::default().timeout(::core::time::Duration::from_millis(120000)).attempts(3))
            .watch("Follow", "Get")
    }
}

/// Scheduled calls to `shop.v1.Stock`, available on `tx.after(time)` and `tx.at(instant)`.
#[allow(dead_code)]
pub trait StockLater {
    /// Schedules a call to `Reserve`.
    fn reserve(self, request: Reservation);
    /// Schedules a call to `Load`.
    fn load(self, request: Reservation);
    /// Schedules a call to `Note`.
    fn note(self, request: Batch);
    /// Schedules a call to `Release`.
    fn release(self, request: Reservation);
}

impl StockLater for ::breccia::Later<'_, '_> {
    fn reserve(self, request: Reservation) {
        self.call("shop.v1.Stock", "Reserve", &request);
    }
    fn load(self, request: Reservation) {
        self.call("shop.v1.Stock", "Load", &request);
    }
    fn note(self, request: Batch) {
        self.call("shop.v1.Stock", "Note", &request);
    }
    fn release(self, request: Reservation) {
        self.call("shop.v1.Stock", "Release", &request);
    }
}

#[allow(dead_code, unreachable_pub, unused_imports, clippy::all, clippy::pedantic)]
mod __stock_sends {
    use super::*;

    /// Sends to `shop.v1.Stock`, available on `tx.send()`, timers, `or_else()` and `effect.send()`.
    pub trait StockSends<'s> {
        /// Sends a call to `Reserve`.
        fn reserve(self, request: Reservation) -> ::breccia::Sent<'s>;
        /// Sends a call to `Load`.
        fn load(self, request: Reservation) -> ::breccia::Sent<'s>;
        /// Sends a call to `Note`.
        fn note(self, request: Batch) -> ::breccia::Sent<'s>;
        /// Sends a call to `Release`.
        fn release(self, request: Reservation) -> ::breccia::Sent<'s>;
        /// Sends a call to `Ship`.
        fn ship(self, request: Order) -> ::breccia::Sent<'s>;
    }

    impl<'s> StockSends<'s> for ::breccia::Outgoing<'s> {
        fn reserve(self, request: Reservation) -> ::breccia::Sent<'s> {
            self.call("shop.v1.Stock", "Reserve", &request)
        }
        fn load(self, request: Reservation) -> ::breccia::Sent<'s> {
            self.call("shop.v1.Stock", "Load", &request)
        }
        fn note(self, request: Batch) -> ::breccia::Sent<'s> {
            self.call("shop.v1.Stock", "Note", &request)
        }
        fn release(self, request: Reservation) -> ::breccia::Sent<'s> {
            self.call("shop.v1.Stock", "Release", &request)
        }
        fn ship(self, request: Order) -> ::breccia::Sent<'s> {
            self.call("shop.v1.Stock", "Ship", &request)
        }
    }
}
#[allow(unreachable_pub, unused_imports)]
pub use self::__stock_sends::{StockSends as _, *};

/// Calls to `shop.v1.Stock` from `here` methods, available on `Cluster`.
#[allow(dead_code)]
pub trait StockCalls {
    /// Calls `Reserve`.
    fn reserve(&self, request: Reservation) -> impl Future<Output = ::breccia::Result<Level>> + Send;
    /// Calls `Get`.
    fn get(&self, request: Reservation) -> impl Future<Output = ::breccia::Result<Level>> + Send;
    /// Calls `All`.
    fn all(&self, request: Level) -> impl Future<Output = ::breccia::Result<Level>> + Send;
    /// Calls `Note`.
    fn note(&self, request: Batch) -> impl Future<Output = ::breccia::Result<Level>> + Send;
    /// Calls `Watchers`.
    fn watchers(&self, request: Reservation) -> impl Future<Output = ::breccia::Result<Level>> + Send;
    /// Calls `Next`.
    fn next(&self, request: Level) -> impl Future<Output = ::breccia::Result<Level>> + Send;
    /// Calls `Tagged`.
    fn tagged(&self, request: Reservation) -> impl Future<Output = ::breccia::Result<Level>> + Send;
    /// Calls `Release`.
    fn release(&self, request: Reservation) -> impl Future<Output = ::breccia::Result<Level>> + Send;
}

impl StockCalls for ::breccia::Cluster {
    fn reserve(&self, request: Reservation) -> impl Future<Output = ::breccia::Result<Level>> + Send {
        self.call("shop.v1.Stock", "Reserve", request)
    }
    fn get(&self, request: Reservation) -> impl Future<Output = ::breccia::Result<Level>> + Send {
        self.call("shop.v1.Stock", "Get", request)
    }
    fn all(&self, request: Level) -> impl Future<Output = ::breccia::Result<Level>> + Send {
        self.call("shop.v1.Stock", "All", request)
    }
    fn note(&self, request: Batch) -> impl Future<Output = ::breccia::Result<Level>> + Send {
        self.call("shop.v1.Stock", "Note", request)
    }
    fn watchers(&self, request: Reservation) -> impl Future<Output = ::breccia::Result<Level>> + Send {
        self.call("shop.v1.Stock", "Watchers", request)
    }
    fn next(&self, request: Level) -> impl Future<Output = ::breccia::Result<Level>> + Send {
        self.call("shop.v1.Stock", "Next", request)
    }
    fn tagged(&self, request: Reservation) -> impl Future<Output = ::breccia::Result<Level>> + Send {
        self.call("shop.v1.Stock", "Tagged", request)
    }
    fn release(&self, request: Reservation) -> impl Future<Output = ::breccia::Result<Level>> + Send {
        self.call("shop.v1.Stock", "Release", request)
    }
}

#[allow(dead_code, unreachable_pub, unused_imports, clippy::all, clippy::pedantic)]
mod __stock_step_result {
    use super::*;

    /// The methods of `shop.v1.Stock` on `tx.result()` and `effect.result()`.
    pub trait StockStepResult {
        /// The response of the last earlier step that called `Reserve`.
        fn reserve(self) -> ::breccia::Result<Level>;
        /// The response of the last earlier step that called `Load`.
        fn load(self) -> ::breccia::Result<Level>;
        /// The response of the last earlier step that called `Note`.
        fn note(self) -> ::breccia::Result<Level>;
        /// The response of the last earlier step that called `Release`.
        fn release(self) -> ::breccia::Result<Level>;
        /// The response of the last earlier step that called `Ship`.
        fn ship(self) -> ::breccia::Result<Level>;
    }

    impl StockStepResult for ::breccia::StepResult<'_> {
        fn reserve(self) -> ::breccia::Result<Level> {
            Self::of(self, "shop.v1.Stock", "Reserve")
        }
        fn load(self) -> ::breccia::Result<Level> {
            Self::of(self, "shop.v1.Stock", "Load")
        }
        fn note(self) -> ::breccia::Result<Level> {
            Self::of(self, "shop.v1.Stock", "Note")
        }
        fn release(self) -> ::breccia::Result<Level> {
            Self::of(self, "shop.v1.Stock", "Release")
        }
        fn ship(self) -> ::breccia::Result<Level> {
            Self::of(self, "shop.v1.Stock", "Ship")
        }
    }
}
#[allow(unreachable_pub, unused_imports)]
pub use self::__stock_step_result::{StockStepResult as _, *};

#[allow(dead_code, unreachable_pub, unused_imports, clippy::all, clippy::pedantic)]
mod __stock_step_results {
    use super::*;

    /// The methods of `shop.v1.Stock` on `tx.results()` and `effect.results()`.
    pub trait StockStepResults {
        /// The responses of the earlier steps that called `Reserve`.
        fn reserve(self) -> ::breccia::Result<::std::vec::Vec<Level>>;
        /// The responses of the earlier steps that called `Load`.
        fn load(self) -> ::breccia::Result<::std::vec::Vec<Level>>;
        /// The responses of the earlier steps that called `Note`.
        fn note(self) -> ::breccia::Result<::std::vec::Vec<Level>>;
        /// The responses of the earlier steps that called `Release`.
        fn release(self) -> ::breccia::Result<::std::vec::Vec<Level>>;
        /// The responses of the earlier steps that called `Ship`.
        fn ship(self) -> ::breccia::Result<::std::vec::Vec<Level>>;
    }

    impl StockStepResults for ::breccia::StepResults<'_> {
        fn reserve(self) -> ::breccia::Result<::std::vec::Vec<Level>> {
            Self::of(self, "shop.v1.Stock", "Reserve")
        }
        fn load(self) -> ::breccia::Result<::std::vec::Vec<Level>> {
            Self::of(self, "shop.v1.Stock", "Load")
        }
        fn note(self) -> ::breccia::Result<::std::vec::Vec<Level>> {
            Self::of(self, "shop.v1.Stock", "Note")
        }
        fn release(self) -> ::breccia::Result<::std::vec::Vec<Level>> {
            Self::of(self, "shop.v1.Stock", "Release")
        }
        fn ship(self) -> ::breccia::Result<::std::vec::Vec<Level>> {
            Self::of(self, "shop.v1.Stock", "Ship")
        }
    }
}
#[allow(unreachable_pub, unused_imports)]
pub use self::__stock_step_results::{StockStepResults as _, *};

#[allow(dead_code, unreachable_pub, unused_imports, clippy::all, clippy::pedantic)]
mod __stock_alone_client {
    use super::*;

    /// The methods of `shop.v1.Stock` on `alone.client()`.
    pub trait StockAloneClient {
        /// Calls `Reserve`.
        fn reserve(self, request: Reservation) -> ::breccia::Result<Level>;
        /// Calls `Get`.
        fn get(self, request: Reservation) -> ::breccia::Result<Level>;
        /// Calls `All`.
        fn all(self, request: Level) -> ::breccia::Result<Level>;
        /// Calls `Load`.
        fn load(self, request: Reservation) -> ::breccia::Result<Level>;
        /// Calls `Note`.
        fn note(self, request: Batch) -> ::breccia::Result<Level>;
        /// Calls `Tagged`.
        fn tagged(self, request: Reservation) -> ::breccia::Result<Level>;
        /// Calls `Release`.
        fn release(self, request: Reservation) -> ::breccia::Result<Level>;
    }

    impl<__S: super::Stock> StockAloneClient for ::breccia::AloneClient<'_, __S> {
        fn reserve(self, request: Reservation) -> ::breccia::Result<Level> {
            Self::call(self, "shop.v1.Stock", "Reserve", request)
        }
        fn get(self, request: Reservation) -> ::breccia::Result<Level> {
            Self::call(self, "shop.v1.Stock", "Get", request)
        }
        fn all(self, request: Level) -> ::breccia::Result<Level> {
            Self::call(self, "shop.v1.Stock", "All", request)
        }
        fn load(self, request: Reservation) -> ::breccia::Result<Level> {
            Self::call(self, "shop.v1.Stock", "Load", request)
        }
        fn note(self, request: Batch) -> ::breccia::Result<Level> {
            Self::call(self, "shop.v1.Stock", "Note", request)
        }
        fn tagged(self, request: Reservation) -> ::breccia::Result<Level> {
            Self::call(self, "shop.v1.Stock", "Tagged", request)
        }
        fn release(self, request: Reservation) -> ::breccia::Result<Level> {
            Self::call(self, "shop.v1.Stock", "Release", request)
        }
    }
}
#[allow(unreachable_pub, unused_imports)]
pub use self::__stock_alone_client::{StockAloneClient as _, *};

#[allow(dead_code, unreachable_pub, unused_imports, clippy::all, clippy::pedantic)]
mod __stock_alone_mocks {
    use super::*;

    /// The methods of `shop.v1.Stock` on `alone.mock()`.
    pub trait StockAloneMocks {
        /// Replaces the function of `Ship`.
        fn ship(self, mock: impl ::core::ops::Fn(&::breccia::Effect, Order) -> ::breccia::Result<Level> + ::core::marker::Send + ::core::marker::Sync + 'static);
    }

    impl<__S: super::Stock> StockAloneMocks for ::breccia::AloneMocks<'_, __S> {
        fn ship(self, mock: impl ::core::ops::Fn(&::breccia::Effect, Order) -> ::breccia::Result<Level> + ::core::marker::Send + ::core::marker::Sync + 'static) {
            Self::replace(self, "shop.v1.Stock", "Ship", mock)
        }
    }
}
#[allow(unreachable_pub, unused_imports)]
pub use self::__stock_alone_mocks::{StockAloneMocks as _, *};

/// A client for `shop.v1.Stock`. It sends each call directly to the leader of its key, and retries
/// requests that are safe to retry.
#[derive(Debug, Clone)]
pub struct StockClient(pub ::breccia::breccia_client::Client);

#[allow(dead_code)]
impl StockClient {
    /// Sets pieces aside.
    pub fn reserve(&self, request: Reservation) -> ::breccia::breccia_client::Request<::breccia::breccia_client::service::Call<Reservation, Level, ::breccia::breccia_client::service::Writes>> {
        let slot = ::breccia::breccia_client::service::slot(&request, |request: &Reservation| ::breccia::breccia_client::service::Partition::of::<String>("article", &request.article));
        ::breccia::breccia_client::service::Call::new(&self.0, "/shop.v1.Stock/Reserve", slot, request)
    }
    /// Calls `Get`.
    pub fn get(&self, request: Reservation) -> ::breccia::breccia_client::Request<::breccia::breccia_client::service::Call<Reservation, Level, ::breccia::breccia_client::service::Reads>> {
        let slot = ::breccia::breccia_client::service::slot(&request, |request: &Reservation| ::breccia::breccia_client::service::Partition::of::<(String, String, Vec<u8>)>("store, order.customer, type", (request.store.as_ref().ok_or_else(|| ::breccia::breccia_client::service::Partition::missing("store"))?, &request.order.as_ref().ok_or_else(|| ::breccia::breccia_client::service::Partition::missing("order"))?.customer, &request.r#type)));
        ::breccia::breccia_client::service::Call::new(&self.0, "/shop.v1.Stock/Get", slot, request)
    }
    /// Calls `All`.
    pub fn all(&self, request: Level) -> ::breccia::breccia_client::Request<::breccia::breccia_client::service::Call<Level, Level, ::breccia::breccia_client::service::Reads>> {
        let slot = None;
        ::breccia::breccia_client::service::Call::new(&self.0, "/shop.v1.Stock/All", slot, request)
    }
    /// Calls `Load`.
    pub fn load<I>(&self, requests: I) -> ::breccia::breccia_client::Request<::breccia::breccia_client::service::Call<I, Level, ::breccia::breccia_client::service::WritesEach>>
    where
        I: IntoIterator<Item = Reservation> + Clone + Send + 'static,
        I::IntoIter: Send,
    {
        ::breccia::breccia_client::service::Call::new(&self.0, "/shop.v1.Stock/Load", None, requests)
    }
    /// Calls `Watch`.
    pub fn watch(&self, request: Reservation) -> ::breccia::breccia_client::Request<::breccia::breccia_client::service::Call<Reservation, Level, ::breccia::breccia_client::service::ReadsEach>> {
        let slot = ::breccia::breccia_client::service::slot(&request, |request: &Reservation| ::breccia::breccia_client::service::Partition::of::<String>("article", &request.article));
        ::breccia::breccia_client::service::Call::new(&self.0, "/shop.v1.Stock/Watch", slot, request)
    }
    /// Calls `Note`.
    pub fn note(&self, request: Batch) -> ::breccia::breccia_client::Request<::breccia::breccia_client::service::Call<Batch, Level, ::breccia::breccia_client::service::Writes>> {
        let slot = None;
        ::breccia::breccia_client::service::Call::new(&self.0, "/shop.v1.Stock/Note", slot, request)
    }
    /// Calls `Watchers`.
    pub fn watchers(&self, request: Reservation) -> ::breccia::breccia_client::Request<::breccia::breccia_client::service::Call<Reservation, Level, ::breccia::breccia_client::service::Repeats>> {
        let slot = ::breccia::breccia_client::service::slot(&request, |request: &Reservation| ::breccia::breccia_client::service::Partition::of::<String>("article", &request.article));
        ::breccia::breccia_client::service::Call::new(&self.0, "/shop.v1.Stock/Watchers", slot, request)
    }
    /// Calls `Next`.
    pub fn next(&self, request: Level) -> ::breccia::breccia_client::Request<::breccia::breccia_client::service::Call<Level, Level, ::breccia::breccia_client::service::Asks>> {
        let slot = None;
        ::breccia::breccia_client::service::Call::new(&self.0, "/shop.v1.Stock/Next", slot, request)
    }
    /// Calls `Tagged`.
    pub fn tagged(&self, request: Reservation) -> ::breccia::breccia_client::Request<::breccia::breccia_client::service::Call<Reservation, Level, ::breccia::breccia_client::service::Reads>> {
        let slot = None;
        ::breccia::breccia_client::service::Call::new(&self.0, "/shop.v1.Stock/Tagged", slot, request)
    }
    /// Calls `Follow`.
    pub fn follow(&self, request: Reservation) -> ::breccia::breccia_client::Request<::breccia::breccia_client::service::Call<Reservation, Level, ::breccia::breccia_client::service::Watches>> {
        let slot = ::breccia::breccia_client::service::slot(&request, |request: &Reservation| ::breccia::breccia_client::service::Partition::of::<(String, String, Vec<u8>)>("store, order.customer, type", (request.store.as_ref().ok_or_else(|| ::breccia::breccia_client::service::Partition::missing("store"))?, &request.order.as_ref().ok_or_else(|| ::breccia::breccia_client::service::Partition::missing("order"))?.customer, &request.r#type)));
        ::breccia::breccia_client::service::Call::new(&self.0, "/shop.v1.Stock/Follow", slot, request)
    }
}
