//! The table of REST routes, and the router that is built from it.

use axum::Router;
use axum::handler::Handler;
use axum::http::{HeaderMap, Method};
use axum::response::{IntoResponse, Response};
use axum::routing::MethodRouter;
use breccia_types::Right::{self, Admin, Manage, Observe, Operate, Read, Write};
use tonic::Status;

#[cfg(feature = "functions")]
use super::functions;
use super::{
    admin, backups, batch, changes, clients, history, import, indexes, members, methods, openapi,
    pages, reduce, replacement, rows, scan, service_admin, statistics, tables, transactions, users,
};
#[cfg(feature = "sql")]
use super::{sql, statements};
use crate::http::access::Rights;
use crate::http::app::App;
use crate::http::grpc;

/// A path and its methods. Routes are data, so that a test can compare them with the OpenAPI
/// document.
struct Route {
    path: &'static str,
    /// Each method with the permission that the caller must have on at least one table, or `None`
    /// if being signed in is enough.
    methods: Vec<(Method, Option<Right>)>,
    handlers: MethodRouter<App>,
}

macro_rules! method {
    ($name:ident, $method:ident) => {
        fn $name<H, T>(mut self, needs: impl Into<Option<Right>>, handler: H) -> Self
        where
            H: Handler<T, App>,
            T: 'static,
        {
            self.methods.push((Method::$method, needs.into()));
            self.handlers = self.handlers.$name(handler);
            self
        }
    };
}

impl Route {
    fn at(path: &'static str) -> Self {
        Self { path, methods: Vec::new(), handlers: MethodRouter::new() }
    }

    method!(get, GET);
    method!(put, PUT);
    method!(post, POST);
    method!(delete, DELETE);
}

fn routes() -> Vec<Route> {
    data_routes().into_iter().chain(operator_routes()).collect()
}

fn data_routes() -> Vec<Route> {
    vec![
        Route::at("/").get(None, pages::welcome),
        Route::at("/openapi.json").get(None, openapi::document),
        Route::at("/metrics").get(Observe, pages::metrics),
        Route::at("/health/live").get(None, pages::live),
        Route::at("/health/ready").get(None, pages::ready),
        Route::at("/health/serving").get(None, pages::serving),
        Route::at("/v1/tables").get(None, tables::list).post(Manage, tables::create),
        Route::at("/v1/tables/{table}")
            .get(None, tables::describe)
            .delete(Manage, tables::drop_table),
        Route::at("/v1/tables/{table}/columns").put(Manage, tables::set_columns),
        Route::at("/v1/indexes").get(None, indexes::list_all),
        Route::at("/v1/tables/{table}/indexes")
            .get(None, indexes::list)
            .post(Manage, indexes::create),
        Route::at("/v1/tables/{table}/indexes/{index}").delete(Manage, indexes::drop_index),
        Route::at("/v1/tables/{table}/count").get(Read, tables::count),
        Route::at("/v1/tables/{table}/rows")
            .get(Read, scan::scan)
            .delete(Write, scan::delete_range),
        Route::at("/v1/tables/{table}/rows/{key}")
            .get(Read, rows::get)
            .put(Write, rows::put)
            .delete(Write, rows::delete),
        Route::at("/v1/tables/{table}/rows/{key}/cas").post(Write, rows::compare_and_set),
        Route::at("/v1/tables/{table}/rows/{key}/merge").post(Write, rows::merge),
        Route::at("/v1/tables/{table}/rows/{key}/history").get(Read, history::history),
        Route::at("/v1/tables/{table}/rows/{key}/members").get(Read, members::members),
        Route::at("/v1/tables/{table}/multi-get").post(Read, batch::multi_get),
        Route::at("/v1/tables/{table}/batch").post(Write, batch::batch),
        // The handler accepts either of two permissions.
        Route::at("/v1/transactions").post(None, transactions::transact),
        Route::at("/v1/tables/{table}/reduce").post(Read, reduce::reduce),
        Route::at("/v1/tables/{table}/import").post(Write, import::import),
        Route::at("/v1/tables/{table}/changes").get(Read, changes::get).post(Read, changes::post),
        Route::at("/v1/tables/{table}/feed")
            .put(Manage, changes::set_feed)
            .delete(Manage, changes::remove_feed),
        Route::at("/v1/tables/{table}/stage").post(Manage, replacement::stage),
        Route::at("/v1/tables/{table}/publish").post(Manage, replacement::publish),
        Route::at("/v1/tables/{table}/rollback").post(Manage, replacement::rollback),
        #[cfg(feature = "functions")]
        Route::at("/v1/functions").get(None, functions::list),
        #[cfg(feature = "functions")]
        Route::at("/v1/functions/{function}")
            .put(Manage, functions::deploy)
            .delete(Manage, functions::remove),
        #[cfg(feature = "functions")]
        Route::at("/v1/tables/{table}/call/{function}").post(Read, functions::call),
        #[cfg(feature = "sql")]
        Route::at("/v1/sql").post(Read, sql::query),
        // The handlers that change something accept `write` or `manage`.
        #[cfg(feature = "sql")]
        Route::at("/v1/statements").post(None, statements::execute),
        #[cfg(feature = "sql")]
        Route::at("/v1/passes").get(None, statements::list_passes),
        #[cfg(feature = "sql")]
        Route::at("/v1/passes/{id}/cancel").post(None, statements::cancel_pass),
        Route::at("/v1/services").get(None, methods::list),
    ]
}

fn operator_routes() -> Vec<Route> {
    vec![
        Route::at("/v1/session")
            .get(None, users::session)
            .post(None, users::sign_in)
            .delete(None, users::sign_out),
        Route::at("/v1/users").get(Admin, users::list),
        Route::at("/v1/audit").get(Admin, users::audit),
        Route::at("/v1/stats").get(Observe, statistics::stats),
        Route::at("/v1/tables/{table}/compact").post(Operate, statistics::compact),
        Route::at("/v1/slow").get(Observe, statistics::slow),
        Route::at("/v1/busy").get(Observe, statistics::busy),
        Route::at("/v1/traffic").get(Observe, statistics::traffic),
        Route::at("/v1/connections").get(Observe, clients::list),
        Route::at("/v1/connections/{id}/interrupt").post(Operate, clients::interrupt),
        Route::at("/v1/status").get(Observe, admin::status),
        Route::at("/v1/nodes").get(None, admin::nodes),
        Route::at("/v1/nodes/{node}").put(Operate, admin::mark),
        Route::at("/v1/nodes/{node}/safe-to-stop").get(Observe, admin::safe_to_stop),
        Route::at("/v1/nodes/{node}/step-down")
            .put(Operate, admin::step_down)
            .delete(Operate, admin::undo_step_down),
        Route::at("/v1/nodes/{node}/maintenance")
            .put(Operate, admin::start_node_maintenance)
            .delete(Operate, admin::end_node_maintenance),
        Route::at("/v1/zones/{zone}/maintenance")
            .put(Operate, admin::start_zone_maintenance)
            .delete(Operate, admin::end_zone_maintenance),
        Route::at("/v1/zones/{zone}/safe-to-stop").get(Observe, admin::safe_to_stop_zone),
        Route::at("/v1/maintenance").get(Observe, admin::list_maintenance),
        Route::at("/v1/plan").post(Observe, admin::plan),
        Route::at("/v1/splits").get(Observe, admin::split_status).post(Operate, admin::split),
        Route::at("/v1/splits/policy").put(Operate, admin::set_split_policy),
        Route::at("/v1/recover").post(Admin, admin::recover),
        Route::at("/v1/check").post(Operate, admin::check),
        Route::at("/v1/backups").get(Observe, backups::list).post(Operate, backups::start),
        Route::at("/v1/backups/status").get(Observe, backups::status),
        Route::at("/v1/backups/schedule")
            .put(Admin, backups::set_schedule)
            .delete(Admin, backups::remove_schedule),
        Route::at("/v1/backups/cancel").post(Operate, backups::cancel),
        Route::at("/v1/backups/pin").put(Operate, backups::pin).delete(Admin, backups::unpin),
        Route::at("/v1/backups/drill").post(Operate, backups::drill),
        Route::at("/v1/backups/verify").post(Operate, backups::verify),
        Route::at("/v1/calls").get(Admin, service_admin::list_calls),
        Route::at("/v1/calls/history").get(Admin, service_admin::call_history),
        Route::at("/v1/calls/retry").post(Admin, service_admin::retry_calls),
        Route::at("/v1/calls/drop").post(Admin, service_admin::drop_calls),
        Route::at("/v1/calls/resume").post(Admin, service_admin::resume_effects),
        Route::at("/v1/services/faults").get(Observe, service_admin::method_faults),
        Route::at("/v1/services/check").post(Operate, service_admin::check_release),
        Route::at("/v1/services/accept").post(Admin, service_admin::accept_conflict),
        Route::at("/v1/settings").put(Operate, admin::configure),
        Route::at("/v1/shards").get(None, admin::shards),
        Route::at("/v1/doctor").get(Observe, admin::doctor),
        Route::at("/v1/upgrade").get(Observe, admin::upgrade).post(Operate, admin::finish_upgrade),
    ]
}

/// Builds the REST router, with a fallback for requests that match no route.
pub(crate) fn router(app: App) -> Router {
    let mut router = Router::new();
    for Route { path, handlers, .. } in routes() {
        router = router.route(path, handlers);
    }
    router.method_not_allowed_fallback(pages::method_not_allowed).fallback(fallback).with_state(app)
}

/// Returns the permissions of the routes of [`router`], which the middleware must enforce.
pub(crate) fn rights() -> Rights {
    let of_route = |Route { path, methods, .. }| {
        methods.into_iter().map(move |(method, needs)| (path, method, needs))
    };
    routes().into_iter().flat_map(of_route).collect()
}

async fn fallback(headers: HeaderMap, uri: axum::http::Uri) -> Response {
    if grpc::is_grpc(&headers) {
        return Status::unimplemented(format!("unknown method {}", uri.path())).into_http();
    }
    pages::no_such_route(uri).await.into_response()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;

    fn described() -> BTreeSet<(String, String)> {
        let document = openapi::openapi_document().expect("a document");
        let paths = document["paths"].as_object().expect("paths");
        let methods = |item: &Value| item.as_object().expect("a path item").clone();
        let pairs = paths.iter().flat_map(|(path, item)| {
            methods(item)
                .into_iter()
                .filter(|(method, _)| method != "parameters")
                .map(|(method, _)| (path.clone(), method))
        });
        pairs.collect()
    }

    #[test]
    fn the_openapi_document_describes_every_route_and_no_other() {
        let served: BTreeSet<(String, String)> = routes()
            .iter()
            .flat_map(|route| {
                route.methods.iter().map(|(method, _)| {
                    (route.path.to_owned(), method.as_str().to_ascii_lowercase())
                })
            })
            .collect();
        assert_eq!(described(), served);
    }

    #[test]
    fn the_openapi_document_says_how_to_sign_in_and_which_routes_need_it() {
        let document = openapi::openapi_document().expect("a document");
        for (index, scheme) in ["bearer", "basic"].into_iter().enumerate() {
            assert_eq!(document["components"]["securitySchemes"][scheme]["scheme"], scheme);
            assert!(document["security"][index][scheme].is_array(), "{scheme}");
        }
        for Route { path, methods, .. } in routes() {
            for (method, right) in methods {
                let operation = &document["paths"][path][method.as_str().to_ascii_lowercase()];
                let has = |status: &str| operation["responses"][status].is_object();
                assert_eq!(has("401"), !path.starts_with("/health/"), "{method} {path}");
                assert!(has("403") || right.is_none(), "{method} {path}");
            }
        }
    }

    /// Generators of TypeScript make a field with a default required.
    #[test]
    fn no_field_of_the_openapi_document_has_the_keyword_default() {
        fn check(value: &Value) {
            for (name, field) in value["properties"].as_object().into_iter().flatten() {
                assert!(field.get("default").is_none(), "describe the default of {name} in words");
            }
            value.as_object().into_iter().flatten().for_each(|(_, member)| check(member));
            value.as_array().into_iter().flatten().for_each(check);
        }
        check(&openapi::openapi_document().expect("a document"));
    }

    #[test]
    fn every_reference_of_the_openapi_document_leads_somewhere() {
        fn check(document: &Value, value: &Value) {
            match value {
                Value::Object(members) => {
                    if let Some(Value::String(target)) = members.get("$ref") {
                        let pointer = target.strip_prefix('#').expect("a local reference");
                        assert!(document.pointer(pointer).is_some(), "{target}");
                    }
                    members.values().for_each(|member| check(document, member));
                }
                Value::Array(items) => items.iter().for_each(|item| check(document, item)),
                _ => {}
            }
        }
        let document = openapi::openapi_document().expect("a document");
        check(&document, &document);
    }
}
