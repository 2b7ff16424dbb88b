//! Server reflection. Breccia's own services are public knowledge, so they are described to every
//! client. An application's services are described only to clients that may use the cluster,
//! and without their internal methods.

use axum::Router;
use axum::extract::Request;
use axum::routing::any;
use breccia_api::FILE_DESCRIPTOR_SET;
use breccia_toolkit::Calls;
use prost::Message;
use prost_types::{FileDescriptorProto, FileDescriptorSet};
use tonic::codegen::Service;
use tonic::service::Routes;
use tonic_health::pb::FILE_DESCRIPTOR_SET as HEALTH_DESCRIPTOR_SET;
use tonic_reflection::server::{Builder, Error};

use crate::http::app::App;

/// The routes of both versions of the protocol.
pub(super) fn router(app: &App) -> Router {
    let public_part = |encoded| without_internal(&app.services, encoded);
    let descriptors: Vec<_> = app.services.descriptors().map(public_part).collect();
    let (public, full) = match (describing(&[]), describing(&descriptors)) {
        (Ok(public), Ok(full)) => (public, full),
        (Err(error), _) | (_, Err(error)) => {
            tracing::error!(%error, "server reflection is disabled: cannot read the descriptors");
            return Router::new();
        }
    };
    let answer = any(move |app: App, request: Request| {
        let mut chosen = if app.node.access().check_signed_in().is_ok() { full } else { public };
        // A router is always ready.
        chosen.call(request)
    });
    Router::new()
        .route("/grpc.reflection.v1.ServerReflection/{*rest}", answer.clone())
        .route("/grpc.reflection.v1alpha.ServerReflection/{*rest}", answer)
        .with_state(app.clone())
}

/// Removes the internal methods from an encoded descriptor set. A malformed set is returned as it
/// is, to be reported when it is registered.
fn without_internal(services: &Calls, encoded: &[u8]) -> Vec<u8> {
    let Ok(mut set) = FileDescriptorSet::decode(encoded) else { return encoded.to_vec() };
    for file in &mut set.file {
        remove_internal(services, file);
    }
    set.encode_to_vec()
}

fn remove_internal(services: &Calls, file: &mut FileDescriptorProto) {
    /// The field numbers of a file's services and of a service's methods, as in a location's path.
    const SERVICES: i32 = 6;
    const METHODS: i32 = 2;
    let package = file.package().to_owned();
    for (place, service) in (0_i32..).zip(&mut file.service) {
        let name = format!("{package}.{}", service.name());
        // The former positions of the remaining methods.
        let (mut kept, mut positions) = (Vec::new(), 0_i32..);
        service.method.retain(|method| {
            let is_public = !services.is_internal((&name, method.name()));
            kept.extend(positions.next().filter(|_| is_public));
            is_public
        });
        // Comments refer to methods by position.
        let Some(source) = &mut file.source_code_info else { continue };
        source.location.retain_mut(|location| match location.path.as_mut_slice() {
            [SERVICES, of, METHODS, method, ..] if *of == place => {
                let moved = (0..).zip(&kept).find(|(_, was)| **was == *method);
                moved.map(|(now, _)| *method = now).is_some()
            }
            _ => true,
        });
    }
}

/// Describes Breccia's own services, and those of these descriptor sets.
fn describing(more: &[Vec<u8>]) -> Result<Router, Error> {
    let builder = || {
        let sets = [FILE_DESCRIPTOR_SET, HEALTH_DESCRIPTOR_SET].into_iter();
        let sets = sets.chain(more.iter().map(Vec::as_slice));
        sets.fold(Builder::configure(), Builder::register_encoded_file_descriptor_set)
    };
    let routes = Routes::new(builder().build_v1()?).add_service(builder().build_v1alpha()?);
    Ok(routes.into_axum_router())
}
