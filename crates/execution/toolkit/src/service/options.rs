//! The options of a service's methods. Each option applies to a method that was added earlier.

use std::sync::Arc;

use super::{Functions, Runs, Service};
use crate::effect::EffectPolicy;
use crate::registry::Keyed;

impl<S> Service<S> {
    /// Hides a method from clients, which get `unknown-method`. The program's own functions can
    /// still call it.
    ///
    /// # Panics
    /// If the service has no such method.
    #[must_use]
    pub fn internal(self, name: &'static str) -> Self {
        self.change(name, |functions| functions.traits.is_internal = true)
    }

    /// Delays the response of a write method until the call's sends and workflows, and their
    /// `or_else` calls, have ended. If a send is rejected, the caller receives that error.
    ///
    /// # Panics
    /// If the service has no such write method.
    #[must_use]
    pub fn wait(self, name: &'static str) -> Self {
        self.change(name, |functions| {
            let writes = matches!(functions.runs.as_ref(), Runs::Write { .. });
            assert!(writes, "{name} cannot wait for sends, because it is not a write method");
            functions.traits.waits = true;
        })
    }

    /// Sets the timeout, retries and concurrency of an effect.
    ///
    /// # Panics
    /// If the service has no such effect.
    #[must_use]
    pub fn effect_policy(self, name: &'static str, policy: EffectPolicy) -> Self {
        self.change(name, |functions| {
            assert!(functions.traits.is_effect, "{name} is not an effect, so it has no policy");
            functions.traits.effect_policy = policy;
        })
    }

    /// Declares a former name of a method, so that calls that an earlier release scheduled under
    /// that name still run. Clients cannot use the former name.
    ///
    /// # Panics
    /// If the service has no method called `name`, or if `old` is still in use.
    #[must_use]
    pub fn formerly(mut self, name: &'static str, old: &'static str) -> Self {
        let is_free = self.methods.get(old).is_none();
        assert!(is_free, "{old} cannot be a former name of {name}, because it is still in use");
        Arc::make_mut(&mut self.methods).successors.insert(old, name);
        self.change(name, |_| {})
    }

    /// Describes the key of a method, so that the cluster can reject a release that would look for
    /// the method's rows in other partitions.
    ///
    /// `key_types` names the Rust type of each part of the key. `buckets` is 0 if each key is its
    /// own partition.
    ///
    /// # Panics
    /// If the service has no such method.
    #[must_use]
    pub fn keyed(
        self,
        name: &'static str,
        key_types: &'static [&'static str],
        buckets: u32,
    ) -> Self {
        self.change(name, |functions| functions.traits.keyed = Some(Keyed { key_types, buckets }))
    }

    /// Changes a method. A misspelled name must not go unnoticed: it could leave a method public.
    pub(super) fn change(mut self, name: &str, change: impl FnOnce(&mut Functions<S>)) -> Self {
        let functions = Arc::make_mut(&mut self.methods).current.get_mut(name);
        assert!(functions.is_some(), "{} has no method {name}: add the method first", self.name);
        if let Some(functions) = functions {
            change(functions);
        }
        self
    }
}
