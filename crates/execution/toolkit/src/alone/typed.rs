//! The handles through which generated code offers typed calls and mocks to tests.
//!
//! Their functions take no `self`, so that they cannot hide a generated method of the same name.

use prost::Message;

use super::Alone;
use crate::Result;
use crate::calls::CallError;
use crate::effect::Effect;
use crate::registry::AnyService;

/// Calls a method in a test, as in `shop.client().reserve(request)`.
///
/// For each service, `breccia-build` generates a trait such as `StockAloneClient`, which adds the
/// service's write, read and reduce methods to this type.
#[must_use = "no call is made until a method is chosen"]
pub struct AloneClient<'a, S>(&'a mut Alone<S>);

/// Replaces an effect in a test, as in `shop.mock().charge(|effect, payment| Ok(receipt))`.
///
/// For each service, `breccia-build` generates a trait such as `StockAloneMocks`, which adds the
/// service's effects to this type.
#[must_use = "nothing is replaced until an effect is chosen"]
pub struct AloneMocks<'a, S>(&'a mut Alone<S>);

impl<S> Alone<S> {
    /// Starts a typed call, which follows the rules of [`Alone::call`].
    pub const fn client(&mut self) -> AloneClient<'_, S> {
        AloneClient(self)
    }

    /// Replaces an effect with a synchronous function that has the same request and response types.
    pub const fn mock(&mut self) -> AloneMocks<'_, S> {
        AloneMocks(self)
    }
}

impl<S: Send + Sync + 'static> AloneClient<'_, S> {
    /// Calls a method by name.
    ///
    /// # Errors
    /// As [`Alone::call`].
    pub fn call<A: Message + Default>(
        Self(alone): Self,
        service: &str,
        method: &str,
        request: impl Message,
    ) -> Result<A> {
        if service != alone.service.name() {
            return Err(CallError::unknown((service, method)).into());
        }
        alone.call(method, request)
    }
}

impl<S: Send + Sync + 'static> AloneMocks<'_, S> {
    /// Replaces an effect by name.
    ///
    /// # Panics
    /// If the tested service has no such effect.
    pub fn replace<Q: Message + Default, A: Message>(
        Self(alone): Self,
        service: &str,
        method: &str,
        run: impl Fn(&Effect, Q) -> Result<A> + Send + Sync + 'static,
    ) {
        assert_eq!(service, alone.service.name(), "{method} is an effect of another service");
        alone.replace_effect(method, run);
    }
}
