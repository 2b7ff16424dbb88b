//! Optional features that the front ends add to a node: SQL, functions and custom services.

use breccia_node::{Node, NodeConfig};
use breccia_toolkit::{Calls, Services};
use breccia_types::RequestError;
#[cfg(feature = "functions")]
use {breccia_functions::Modules, std::sync::Arc};

use crate::http::Origin;

/// Optional features that the front ends add to a node: SQL query stages, user-defined functions
/// and custom services. Every node of a cluster should be opened with the same extensions. Each
/// node has its own instance, which is cheap to clone.
#[derive(Clone, Default)]
pub struct Extensions {
    #[cfg(feature = "functions")]
    modules: Arc<Modules>,
    /// The application's own services, if it has any.
    services: Option<Services>,
    /// The application's HTML page.
    pub(crate) page: Option<&'static str>,
    /// The origins whose pages may call the node.
    pub(crate) cors_origins: Vec<Origin>,
    /// The query engine, if another front end has already created it.
    #[cfg(feature = "sql")]
    pub(crate) sql: Option<breccia_sql::Sql>,
}

impl std::fmt::Debug for Extensions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Extensions").finish_non_exhaustive()
    }
}

impl Extensions {
    /// Creates extensions that share a cache of compiled modules, for an application that also
    /// calls functions directly.
    #[cfg(feature = "functions")]
    #[must_use]
    pub const fn with_modules(modules: Arc<Modules>) -> Self {
        Self {
            modules,
            services: None,
            page: None,
            cors_origins: Vec::new(),
            #[cfg(feature = "sql")]
            sql: None,
        }
    }

    /// Adds the application's own services.
    #[must_use]
    pub fn with_services(self, services: Services) -> Self {
        Self { services: Some(services), ..self }
    }

    /// Sets the HTML page that is served at `/`.
    #[must_use]
    pub fn with_page(self, page: Option<&'static str>) -> Self {
        Self { page, ..self }
    }

    /// Lets the web pages of these origins call the REST API and the services.
    #[must_use]
    pub fn with_cors_origins(self, cors_origins: Vec<Origin>) -> Self {
        Self { cors_origins, ..self }
    }

    /// Whether the application has services of its own.
    #[must_use]
    pub fn has_services(&self) -> bool {
        self.services.as_ref().is_some_and(|services| !services.is_empty())
    }

    /// Opens the application's services and creates their tables. The node must have been opened
    /// with these extensions.
    ///
    /// # Errors
    /// As [`Services::open`].
    pub async fn open(&self, node: &Node) -> Result<(), RequestError> {
        match &self.services {
            Some(services) => services.open(node).await,
            None => Ok(()),
        }
    }

    /// Returns a handle for calling the application's services.
    pub(crate) fn services(&self, node: Node) -> Calls {
        self.services.clone().unwrap_or_default().calls(node)
    }

    /// Registers the extensions in the configuration of a node, before the node is opened.
    pub fn extend(&self, config: &mut NodeConfig) {
        if let Some(services) = &self.services {
            services.extend(config);
        }
        #[cfg(feature = "functions")]
        {
            let service = breccia_functions::FunctionService::new(Arc::clone(&self.modules));
            config.services.push(Arc::new(service));
            let known = std::mem::take(&mut config.reduce.reductions);
            let modules = Arc::clone(&self.modules);
            config.reduce.reductions = breccia_functions::with_functions(known, modules);
        }
        #[cfg(feature = "sql")]
        {
            let known = std::mem::take(&mut config.reduce.reductions);
            config.reduce.reductions = breccia_sql::with_stages(known, Arc::clone(&self.modules));
        }
    }

    /// Returns the handle through which front ends call functions.
    #[cfg(feature = "functions")]
    pub(crate) fn functions(&self, node: Node) -> breccia_functions::Functions {
        breccia_functions::Functions::new(node, Arc::clone(&self.modules))
    }
}
