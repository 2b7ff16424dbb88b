//! A service behind the type-erased interfaces of the registry.

use std::sync::Arc;

use bytes::Bytes;
use tonic::Status;

use super::{Methods, Runs, Service};
use crate::Result;
use crate::registry::{AnyService, Method, Opened, Place, Shape, Traits};
use crate::table::Tables;

impl<S: Send + Sync + 'static> AnyService for Service<S> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn descriptors(&self) -> &'static [u8] {
        self.descriptors
    }

    fn methods(&self) -> Vec<&'static str> {
        self.methods.current.keys().copied().collect()
    }

    fn place(&self, method: &str, request: &Bytes) -> Option<Result<Place>> {
        Some(match self.methods.get(method)?.runs.as_ref() {
            Runs::Write { place, .. } => place(request).map(Place::Write),
            Runs::Read { place, .. } => place(request).map(Place::Read),
            Runs::Stream { place, .. } => place(request).map(Place::Stream),
            Runs::Reduce { .. } => Ok(Place::Everywhere),
            Runs::Route { place, is_repeatable, .. } => {
                let is_repeatable = *is_repeatable;
                place(request).map(|partition| Place::Route { partition, is_repeatable })
            }
            Runs::Here { .. } => Ok(Place::Here),
            Runs::Effect { .. } => Ok(Place::Effect),
            Runs::Watch { read } => match self.methods.get(read)?.runs.as_ref() {
                Runs::Read { place, .. } => place(request).map(Place::Watch),
                _ => return None,
            },
        })
    }

    fn shape(&self, method: &str) -> Option<Shape> {
        let functions = self.methods.get(method)?;
        Some(Shape {
            writes: matches!(functions.runs.as_ref(), Runs::Write { .. }),
            reads: matches!(
                functions.runs.as_ref(),
                Runs::Read { .. } | Runs::Stream { .. } | Runs::Reduce { .. } | Runs::Watch { .. }
            ),
            takes_stream: functions.takes_stream,
            is_divided: functions.divide.is_some(),
            gives_stream: matches!(
                functions.runs.as_ref(),
                Runs::Stream { .. } | Runs::Watch { .. }
            ),
        })
    }

    fn traits(&self, method: &str) -> Option<Traits> {
        Some(self.methods.get(method)?.traits)
    }

    fn response_type(&self, method: &str) -> Option<&'static str> {
        self.methods.get(method)?.response_type
    }

    fn successor(&self, old_name: &str) -> Option<&'static str> {
        self.methods.successors.get(old_name).copied()
    }

    fn former_names(&self) -> Vec<&'static str> {
        self.methods.successors.keys().copied().collect()
    }

    fn divide(&self, method: &str, request: Bytes) -> Result<Vec<Bytes>> {
        match self.methods.get(method).and_then(|functions| functions.divide.as_ref()) {
            Some(divide) => divide(request),
            None => Ok(vec![request]),
        }
    }

    fn join(&self, method: &str, replies: Vec<Bytes>) -> Result<Bytes> {
        let join = self.methods.get(method).and_then(|functions| functions.join.as_ref());
        let join =
            join.ok_or_else(|| Status::unimplemented("the method does not combine responses"))?;
        let mut replies = replies.into_iter();
        let first = replies.next().unwrap_or_default();
        replies.try_fold(first, |left, right| join(left, right))
    }

    fn open(&self, tables: &mut Tables) -> Arc<dyn Opened> {
        tables.set_descriptors(self.descriptors);
        Arc::new(OpenService { service: (self.open)(tables), methods: Arc::clone(&self.methods) })
    }
}

/// A service that has been opened on a node.
pub(crate) struct OpenService<S> {
    pub(crate) service: S,
    pub(super) methods: Arc<Methods<S>>,
}

impl<S: Send + Sync + 'static> Opened for OpenService<S> {
    fn method(&self, name: &str) -> Option<Method<'_>> {
        let service = &self.service;
        Some(match self.methods.get(name)?.runs.as_ref() {
            Runs::Write { place, run } => Method::Write {
                place: Box::new(move |request| place(request)),
                run: Box::new(move |tx, request| run(service, tx, request)),
            },
            Runs::Read { run, .. } => {
                Method::Read { run: Box::new(move |view, request| run(service, view, request)) }
            }
            Runs::Stream { run, .. } => Method::Stream {
                run: Box::new(move |view, request, take| run(service, view, request, take)),
            },
            Runs::Route { begin, run, .. } => Method::Route {
                begin: Box::new(*begin),
                run: Box::new(move |memory, request| run(service, memory, request)),
            },
            Runs::Here { run } => Method::Here {
                run: Box::new(move |cluster, request| run(service, cluster, request)),
            },
            Runs::Effect { run } => Method::Effect {
                run: Box::new(move |effect, request| run(service, effect, request)),
            },
            Runs::Watch { .. } => return None,
            Runs::Reduce { run, join, answer } => Method::Reduce {
                run: Box::new(move |view, request| run(service, view, request)),
                join: Box::new(move |left, right| join(left, right)),
                answer: Box::new(answer),
            },
        })
    }
}
