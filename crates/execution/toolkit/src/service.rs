//! The definition of a service: its functions, and where each one runs.

mod erased;
mod options;

use std::any::type_name;
use std::collections::{BTreeMap, HashMap};
use std::marker::PhantomData;
use std::sync::Arc;

use breccia_ring::partition::{Partition, PartitionError};
use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use tonic::Status;

use crate::Result;
use crate::alone::Alone;
use crate::effect::Effect;
use crate::here::Cluster;
use crate::limits::DIVIDED_BYTES_MAX;
use crate::memory::Memory;
use crate::registry::{Take, Traits};
use crate::snapshot::Snapshot;
use crate::table::Tables;
use crate::transaction::Transaction;
pub(crate) use erased::OpenService;

/// A partial result or a response that can be merged with another one of its type.
///
/// Partial results are combined in any order and grouping, on every node on the way back to the
/// caller.
pub trait Combine: Sized {
    /// Merges two values into one.
    #[must_use]
    fn combine(self, other: Self) -> Self;
}

/// A service whose functions are called on a value of type `S`, together with the function that
/// creates that value and declares its tables.
///
/// `breccia-build` generates the code that builds a `Service` from a `.proto` file.
pub struct Service<S> {
    name: &'static str,
    descriptors: &'static [u8],
    open: Arc<dyn Fn(&mut Tables) -> S + Send + Sync>,
    methods: Arc<Methods<S>>,
}

/// The methods of a service, by name.
struct Methods<S> {
    current: BTreeMap<&'static str, Functions<S>>,
    /// The current name for each former name.
    successors: BTreeMap<&'static str, &'static str>,
}

impl<S> Methods<S> {
    /// Looks up a method by its current or former name.
    fn get(&self, name: &str) -> Option<&Functions<S>> {
        self.current.get(name).or_else(|| self.current.get(self.successors.get(name)?))
    }
}

impl<S> Clone for Methods<S> {
    fn clone(&self) -> Self {
        Self { current: self.current.clone(), successors: self.successors.clone() }
    }
}

impl<S> Clone for Service<S> {
    fn clone(&self) -> Self {
        let (open, methods) = (Arc::clone(&self.open), Arc::clone(&self.methods));
        Self { name: self.name, descriptors: self.descriptors, open, methods }
    }
}

type PlaceOf = Box<dyn Fn(&Bytes) -> Result<Partition> + Send + Sync>;
type Write<S> = Box<dyn Fn(&S, &mut Transaction<'_>, Bytes) -> Result<Bytes> + Send + Sync>;
type Read<S> = Box<dyn Fn(&S, &Snapshot<'_>, Bytes) -> Result<Bytes> + Send + Sync>;
type Stream<S> = Box<dyn Fn(&S, &Snapshot<'_>, Bytes, Take<'_>) -> Result<()> + Send + Sync>;
type Divide = Arc<dyn Fn(Bytes) -> Result<Vec<Bytes>> + Send + Sync>;
type Join = Arc<dyn Fn(Bytes, Bytes) -> Result<Bytes> + Send + Sync>;
type RouteOf<S> =
    Box<dyn for<'f> Fn(&'f S, Memory, Bytes) -> BoxFuture<'f, Result<Bytes>> + Send + Sync>;
type Help<S> =
    Box<dyn for<'f> Fn(&'f S, Cluster, Bytes) -> BoxFuture<'f, Result<Bytes>> + Send + Sync>;
type Act<S> =
    Box<dyn for<'f> Fn(&'f S, Effect, Bytes) -> BoxFuture<'f, Result<Bytes>> + Send + Sync>;
type Answer = Box<dyn Fn(Bytes) -> Result<Bytes> + Send + Sync>;

/// The functions that implement a method.
struct Functions<S> {
    runs: Arc<Runs<S>>,
    /// Whether the method accepts a stream of requests.
    takes_stream: bool,
    /// Splits a request by key.
    divide: Option<Divide>,
    /// Combines the responses to the requests of a stream, or to the parts of a split request.
    join: Option<Join>,
    traits: Traits,
    /// The Rust type of the response of a write method or an effect.
    response_type: Option<&'static str>,
}

impl<S> Clone for Functions<S> {
    fn clone(&self) -> Self {
        let (runs, divide, join) = (Arc::clone(&self.runs), self.divide.clone(), self.join.clone());
        Self { runs, divide, join, ..*self }
    }
}

enum Runs<S> {
    Write { place: PlaceOf, run: Write<S> },
    Read { place: PlaceOf, run: Read<S> },
    Stream { place: PlaceOf, run: Stream<S> },
    Route { place: PlaceOf, is_repeatable: bool, begin: fn() -> Memory, run: RouteOf<S> },
    Here { run: Help<S> },
    Effect { run: Act<S> },
    Watch { read: &'static str },
    Reduce { run: Read<S>, join: Join, answer: Answer },
}

/// The sink for the responses of a streaming function.
pub struct Replies<'r, A> {
    take: Take<'r>,
    types: PhantomData<fn(A)>,
}

impl<A: Message> Replies<'_, A> {
    /// Sends the responses in order, and stops early if the client is no longer reading.
    ///
    /// # Errors
    /// The first error that the iterator yields.
    pub fn send(&mut self, replies: impl IntoIterator<Item = Result<A>>) -> Result<()> {
        for reply in replies {
            if !(self.take)(encode(&reply?)) {
                break;
            }
        }
        Ok(())
    }
}

fn decode<M: Message + Default>(what: &str, bytes: &Bytes) -> Result<M> {
    M::decode(bytes.clone())
        .map_err(|error| Status::invalid_argument(format!("cannot decode {what}: {error}")))
}

const REQUEST: &str = "the request";
const PARTIAL: &str = "a partial result";

fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

impl<S: Send + Sync + 'static> Service<S> {
    /// Creates a service without methods.
    ///
    /// `name` is the service's full name in the `.proto` file. `descriptors` is that file and all
    /// its imports, as an encoded `google.protobuf.FileDescriptorSet`. Without descriptors, the
    /// service supports neither reflection nor JSON.
    ///
    /// `open` runs on each node at startup. It declares the tables, and must not block.
    pub fn new(
        name: &'static str,
        descriptors: &'static [u8],
        open: impl Fn(&mut Tables) -> S + Send + Sync + 'static,
    ) -> Self {
        let methods = Methods { current: BTreeMap::new(), successors: BTreeMap::new() };
        Self { name, descriptors, open: Arc::new(open), methods: Arc::new(methods) }
    }

    /// Adds a method that writes the rows of its key.
    #[must_use]
    pub fn write<Q: Message + Default, A: Message>(
        self,
        name: &'static str,
        key: impl Fn(&Q) -> Result<Partition, PartitionError> + Send + Sync + 'static,
        run: impl Fn(&S, &mut Transaction<'_>, Q) -> Result<A> + Send + Sync + 'static,
    ) -> Self {
        self.with(name, Runs::Write { place: place_of(key), run: writing(run) })
            .change(name, |functions| functions.response_type = Some(type_name::<A>()))
    }

    /// Adds a write method that accepts a stream of requests. Each request is a separate call, and
    /// the responses are combined.
    #[must_use]
    pub fn write_each<Q: Message + Default, A: Message + Default + Combine>(
        self,
        name: &'static str,
        key: impl Fn(&Q) -> Result<Partition, PartitionError> + Send + Sync + 'static,
        run: impl Fn(&S, &mut Transaction<'_>, Q) -> Result<A> + Send + Sync + 'static,
    ) -> Self {
        self.write(name, key, run).change(name, |functions| {
            functions.takes_stream = true;
            functions.join = Some(join_of(|left: A, right: A| left.combine(right)));
        })
    }

    /// Adds a method that reads the rows of its key.
    #[must_use]
    pub fn read<Q: Message + Default, A: Message>(
        self,
        name: &'static str,
        key: impl Fn(&Q) -> Result<Partition, PartitionError> + Send + Sync + 'static,
        run: impl Fn(&S, &Snapshot<'_>, Q) -> Result<A> + Send + Sync + 'static,
    ) -> Self {
        self.with(name, Runs::Read { place: place_of(key), run: reading(run) })
    }

    /// Adds a method that reads the rows of its key and returns a stream of responses.
    #[must_use]
    pub fn stream<Q: Message + Default, A: Message>(
        self,
        name: &'static str,
        key: impl Fn(&Q) -> Result<Partition, PartitionError> + Send + Sync + 'static,
        run: impl Fn(&S, &Snapshot<'_>, Q, &mut Replies<'_, A>) -> Result<()> + Send + Sync + 'static,
    ) -> Self {
        let run = move |service: &S, view: &Snapshot<'_>, request: Bytes, take: Take<'_>| {
            let mut replies = Replies { take, types: PhantomData };
            run(service, view, decode(REQUEST, &request)?, &mut replies)
        };
        self.with(name, Runs::Stream { place: place_of(key), run: Box::new(run) })
    }

    /// Adds a method that responds from in-memory state on the leader of its key.
    ///
    /// Each shard has its own state, which all route methods of the service share and which starts
    /// empty with each new leader. If a response is lost, the request is retried only if
    /// `is_repeatable` is set.
    #[must_use]
    pub fn route<M, Q, A>(
        self,
        name: &'static str,
        key: impl Fn(&Q) -> Result<Partition, PartitionError> + Send + Sync + 'static,
        is_repeatable: bool,
        run: impl for<'f> Fn(&'f S, &'f M, Q) -> BoxFuture<'f, Result<A>> + Copy + Send + Sync + 'static,
    ) -> Self
    where
        M: Default + Send + Sync + 'static,
        Q: Message + Default,
        A: Message,
    {
        let run: RouteOf<S> = Box::new(move |service, memory, request| {
            Box::pin(async move {
                let other =
                    || Status::internal("the service's in-memory state has a different type");
                let memory = memory.downcast::<M>().map_err(|_| other())?;
                let answer = run(service, &memory, decode(REQUEST, &request)?).await?;
                Ok(encode(&answer))
            })
        });
        let (place, begin) = (place_of(key), (|| Arc::new(M::default())) as fn() -> Memory);
        self.with(name, Runs::Route { place, is_repeatable, begin, run })
    }

    /// Adds a method that runs on the node that received the request, and calls other methods.
    #[must_use]
    pub fn here<Q: Message + Default, A: Message>(
        self,
        name: &'static str,
        run: impl for<'f> Fn(&'f S, &'f Cluster, Q) -> BoxFuture<'f, Result<A>>
        + Copy
        + Send
        + Sync
        + 'static,
    ) -> Self {
        let run: Help<S> = Box::new(move |service, cluster, request| {
            Box::pin(async move {
                let answer = run(service, &cluster, decode(REQUEST, &request)?).await?;
                Ok(encode(&answer))
            })
        });
        self.with(name, Runs::Here { run })
    }

    /// Adds an effect: a function that calls an external system after the commit that sent it.
    /// Clients cannot call an effect.
    #[must_use]
    pub fn effect<Q: Message + Default, A: Message>(
        self,
        name: &'static str,
        run: impl for<'f> Fn(&'f S, &'f Effect, Q) -> BoxFuture<'f, Result<A>>
        + Copy
        + Send
        + Sync
        + 'static,
    ) -> Self {
        let run: Act<S> = Box::new(move |service, effect, request| {
            Box::pin(async move {
                let answer = run(service, &effect, decode(REQUEST, &request)?).await?;
                Ok(encode(&answer))
            })
        });
        self.with(name, Runs::Effect { run }).change(name, |functions| {
            functions.response_type = Some(type_name::<A>());
            functions.traits.is_effect = true;
            functions.traits.is_internal = true;
        })
    }

    /// Adds a method that streams the response of a read method whenever that response changes.
    ///
    /// # Panics
    /// Unless `read_method` was previously added with [`Service::read`] and has a single key.
    #[must_use]
    pub fn watch(self, name: &'static str, read_method: &'static str) -> Self {
        let is_read = self.methods.current.get(read_method).is_some_and(|read| {
            matches!(read.runs.as_ref(), Runs::Read { .. }) && read.divide.is_none()
        });
        assert!(is_read, "{name} watches {read_method}: add it first, as a read with a single key");
        self.with(name, Runs::Watch { read: read_method })
            .change(name, |functions| functions.traits.watched = Some(read_method))
    }

    /// Adds a method that reads all rows. It runs on every shard, and the partial results are
    /// combined.
    #[must_use]
    pub fn reduce<Q, P, A>(
        self,
        name: &'static str,
        run: impl Fn(&S, &Snapshot<'_>, Q) -> Result<P> + Send + Sync + 'static,
        answer: impl Fn(P) -> A + Send + Sync + 'static,
    ) -> Self
    where
        Q: Message + Default,
        P: Message + Default + Combine,
        A: Message,
    {
        let answer = move |whole: Bytes| Ok(encode(&answer(decode(PARTIAL, &whole)?)));
        let (run, join, answer) =
            (reading(run), join_of(|left: P, right: P| left.combine(right)), Box::new(answer));
        self.with(name, Runs::Reduce { run, join, answer })
    }

    /// Splits the requests of a previously added method by key. The elements that share a key form
    /// one call, and the responses are combined.
    #[must_use]
    pub fn divide<Q: Message + Default, E: 'static, A: Message + Default>(
        mut self,
        name: &'static str,
        key: impl Fn(&Q) -> Result<Partition, PartitionError> + Send + Sync + 'static,
        elements: impl Fn(&mut Q) -> &mut Vec<E> + Send + Sync + 'static,
        combine: impl Fn(A, A) -> A + Send + Sync + 'static,
    ) -> Self {
        if let Some(functions) = Arc::make_mut(&mut self.methods).current.get_mut(name) {
            let divide = move |request: Bytes| divide(decode(REQUEST, &request)?, &key, &elements);
            functions.divide = Some(Arc::new(divide));
            functions.join = Some(join_of(combine));
        }
        self
    }

    fn with(mut self, name: &'static str, runs: Runs<S>) -> Self {
        let (runs, traits) = (Arc::new(runs), Traits::default());
        let functions = Functions {
            runs,
            takes_stream: false,
            divide: None,
            join: None,
            traits,
            response_type: None,
        };
        Arc::make_mut(&mut self.methods).current.insert(name, functions);
        self
    }

    /// Opens the service for tests. It runs on the current thread, with its rows in memory.
    #[must_use]
    pub fn alone(&self) -> Alone<S> {
        let mut tables = Tables::default();
        tables.set_descriptors(self.descriptors);
        let open =
            OpenService { service: (self.open)(&mut tables), methods: Arc::clone(&self.methods) };
        Alone::new(self.clone(), open, tables)
    }
}

/// Splits a request into one request per key, in the order in which the keys first appear.
fn divide<Q: Message + Default, E>(
    mut request: Q,
    key: impl Fn(&Q) -> Result<Partition, PartitionError>,
    elements: impl Fn(&mut Q) -> &mut Vec<E>,
) -> Result<Vec<Bytes>> {
    let all = std::mem::take(elements(&mut request));
    let (mut parts, mut places) = (Vec::<Vec<E>>::new(), HashMap::new());
    for (number, one) in (1..).zip(all) {
        // The key of a request is that of its first element.
        elements(&mut request).push(one);
        let partition = key(&request).map_err(|error| {
            Status::invalid_argument(format!("{error} (element {number} of the request)"))
        })?;
        let place = *places.entry(partition).or_insert(parts.len());
        if place == parts.len() {
            parts.push(Vec::new());
        }
        if let Some(part) = parts.get_mut(place) {
            part.append(elements(&mut request));
        }
    }
    let (mut encoded, mut bytes) = (Vec::with_capacity(parts.len()), 0);
    for part in parts {
        *elements(&mut request) = part;
        let part = encode(&request);
        bytes += part.len();
        // The other fields of the request are copied into each part.
        if bytes > DIVIDED_BYTES_MAX {
            let reason = format!(
                "the parts of the split request exceed {DIVIDED_BYTES_MAX} bytes: send fewer \
                 elements at once"
            );
            return Err(Status::invalid_argument(reason));
        }
        encoded.push(part);
    }
    Ok(encoded)
}

fn writing<S, Q: Message + Default, A: Message>(
    run: impl Fn(&S, &mut Transaction<'_>, Q) -> Result<A> + Send + Sync + 'static,
) -> Write<S> {
    Box::new(move |service, tx, request| {
        run(service, tx, decode(REQUEST, &request)?).map(|answer| encode(&answer))
    })
}

fn reading<S, Q: Message + Default, A: Message>(
    run: impl Fn(&S, &Snapshot<'_>, Q) -> Result<A> + Send + Sync + 'static,
) -> Read<S> {
    Box::new(move |service, view, request| {
        run(service, view, decode(REQUEST, &request)?).map(|answer| encode(&answer))
    })
}

fn join_of<P: Message + Default>(combine: impl Fn(P, P) -> P + Send + Sync + 'static) -> Join {
    Arc::new(move |left: Bytes, right: Bytes| {
        Ok(encode(&combine(decode(PARTIAL, &left)?, decode(PARTIAL, &right)?)))
    })
}

fn place_of<Q: Message + Default>(
    key: impl Fn(&Q) -> Result<Partition, PartitionError> + Send + Sync + 'static,
) -> PlaceOf {
    Box::new(move |request| {
        let placed = key(&decode(REQUEST, request)?);
        placed.map_err(|error| Status::invalid_argument(error.to_string()))
    })
}
