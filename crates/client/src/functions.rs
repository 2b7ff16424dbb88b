//! WebAssembly functions, which run next to the data.

use breccia_api::v1;
use breccia_types::{Function, FunctionLimits, Slot};
use bytes::Bytes;

use crate::call::send_until_answered;
use crate::client::Client;
use crate::error::Error;
use crate::request::{Caller, Operation, ReadOperation, Request, WriteOperation};
use crate::retry::Repetition;

fn described(function: v1::Function) -> Result<Function, Error> {
    function.try_into().map_err(|_| Error::Unreadable { what: "a function" })
}

impl Client {
    /// Deploys a WebAssembly module, in binary or text format, under a name. If the function
    /// already exists, this creates a new version. Returns the function's description.
    ///
    /// ```no_run
    /// # async fn example(client: breccia_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use breccia_client::FunctionLimits;
    ///
    /// let module = std::fs::read("visits.wasm")?;
    /// client.deploy_function("visits", module, FunctionLimits::default()).await?;
    /// let reply = client.table("redis").await?.call("visits", ["alice"]).await?;
    /// println!("{}", String::from_utf8_lossy(&reply));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::InvalidModule`](crate::Code::InvalidModule) or
    /// [`Code::InvalidArgument`](crate::Code::InvalidArgument).
    pub fn deploy_function(
        &self,
        name: &str,
        module: impl Into<Bytes>,
        limits: FunctionLimits,
    ) -> Request<DeployFunction> {
        let (name, module, limits) = (name.to_owned(), module.into(), Some(limits.into()));
        self.request(DeployFunction { message: v1::DeployFunctionRequest { name, module, limits } })
    }

    /// Lists all functions, sorted by name.
    pub fn functions(&self) -> Request<ListFunctions> {
        self.request(ListFunctions)
    }

    /// Removes a function, and returns its last description.
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::UnknownFunction`](crate::Code::UnknownFunction).
    pub fn remove_function(&self, name: &str) -> Request<RemoveFunction> {
        self.request(RemoveFunction {
            message: v1::RemoveFunctionRequest { name: name.to_owned() },
        })
    }
}

/// Deploys a function.
#[derive(Debug, Clone)]
pub struct DeployFunction {
    message: v1::DeployFunctionRequest,
}

impl Operation for DeployFunction {
    type Answer = Function;

    async fn run(self, caller: Caller) -> Result<Function, Error> {
        // Deploying the same module again does not create another version.
        let repetition = Repetition::Recognised { request_id: None };
        let function = caller.ask(repetition, self.message, |node, request| async move {
            node.functions().deploy(request).await
        });
        described(function.await?)
    }
}

/// Lists all functions, sorted by name.
#[derive(Debug, Clone)]
pub struct ListFunctions;

impl Operation for ListFunctions {
    type Answer = Vec<Function>;

    async fn run(self, caller: Caller) -> Result<Vec<Function>, Error> {
        let message = v1::ListFunctionsRequest {};
        let response = caller.ask(Repetition::Harmless, message, |node, request| async move {
            node.functions().list(request).await
        });
        response.await?.functions.into_iter().map(described).collect()
    }
}

/// Removes a function.
#[derive(Debug, Clone)]
pub struct RemoveFunction {
    message: v1::RemoveFunctionRequest,
}

impl Operation for RemoveFunction {
    type Answer = Function;

    async fn run(self, caller: Caller) -> Result<Function, Error> {
        let function = caller.ask(Repetition::Harmful, self.message, |node, request| async move {
            node.functions().remove(request).await
        });
        described(function.await?)
    }
}

/// Calls a read or write function, and returns its result.
#[derive(Debug, Clone)]
pub struct CallFunction {
    /// The slot of the first key, if there is one.
    pub(crate) slot: Option<Slot>,
    pub(crate) message: v1::CallFunctionRequest,
}

impl ReadOperation for CallFunction {}

impl WriteOperation for CallFunction {}

impl Operation for CallFunction {
    type Answer = Bytes;

    async fn run(self, caller: Caller) -> Result<Bytes, Error> {
        let (id, call) = caller.writing(self.slot);
        let request_id = Bytes::copy_from_slice(id.as_bytes());
        let message = v1::CallFunctionRequest { request_id, ..self.message };
        let response =
            send_until_answered(&caller.cluster, &call, message, |node, request| async move {
                node.functions().call(request).await
            });
        response.await.map(|response| response.reply)
    }
}

impl Request<CallFunction> {
    /// Appends an argument for the function.
    pub fn arg(mut self, argument: impl Into<Bytes>) -> Self {
        self.operation.message.args.push(argument.into());
        self
    }
}
