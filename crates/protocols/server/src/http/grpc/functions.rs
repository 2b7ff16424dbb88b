//! The gRPC service `Functions`.

use breccia_api::v1;
use breccia_api::v1::functions_server::Functions;
use breccia_functions::Asked;
use breccia_node::Named;
use breccia_types::RequestError;
use tonic::Request;

use super::wire;
use crate::http::app::App;

type Result<T> = std::result::Result<T, RequestError>;

impl Functions for App {
    methods! {
        deploy [Manage]: v1::DeployFunctionRequest => v1::Function,
        list []: v1::ListFunctionsRequest => v1::ListFunctionsResponse,
        remove [Manage]: v1::RemoveFunctionRequest => v1::Function,
        call [Read]: v1::CallFunctionRequest => v1::CallFunctionResponse,
    }
}

async fn deploy(app: App, request: Request<v1::DeployFunctionRequest>) -> Result<v1::Function> {
    let v1::DeployFunctionRequest { name, module, limits } = request.into_inner();
    let deployed = app.functions.deploy(&name, limits.unwrap_or_default().into(), module).await?;
    Ok(v1::Function::from(&*deployed))
}

async fn list(app: App, _: Request<v1::ListFunctionsRequest>) -> Result<v1::ListFunctionsResponse> {
    let all = app.functions.list().await?;
    let functions = all.iter().map(|function| v1::Function::from(&**function)).collect();
    Ok(v1::ListFunctionsResponse { functions })
}

async fn remove(app: App, request: Request<v1::RemoveFunctionRequest>) -> Result<v1::Function> {
    Ok(v1::Function::from(&*app.functions.remove(&request.get_ref().name).await?))
}

async fn call(
    app: App,
    request: Request<v1::CallFunctionRequest>,
) -> Result<v1::CallFunctionResponse> {
    let request = request.into_inner();
    let kind = request.kind().into();
    let request_id = wire::request_id(&request.request_id);
    let v1::CallFunctionRequest { function, table, keys, args, .. } = request;
    let calling = app.node.on_table(&table, async |on: Named| {
        let request_id = on.request_id(request_id);
        let (function, keys, args) = (function.clone(), keys.clone(), args.clone());
        app.functions.call(&on.table, Asked { function, kind, keys, args, request_id }).await
    });
    Ok(v1::CallFunctionResponse { reply: calling.await? })
}
