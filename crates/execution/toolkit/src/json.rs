//! Calls whose messages are in the protobuf JSON format.

mod enums;
mod path;
#[cfg(test)]
pub(crate) mod tests;

use breccia_types::RequestError;
use breccia_types::id::digest;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use prost_reflect::prost::Message;
use prost_reflect::{
    DeserializeOptions, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use thiserror::Error;

use crate::calls::{CallError, Caller, Calls, Encoded};
use crate::identity::Identity;

/// An error from a JSON call to a service.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum JsonError {
    /// The request is not valid JSON for the method's request message.
    #[error("the request is not a valid {message}: {reason}")]
    Request {
        /// The full name of the message.
        message: String,
        /// The reason why the request is invalid.
        reason: String,
    },
    /// The service was created without the descriptors of its `.proto` files.
    #[error("the service does not support JSON because it has no message descriptors")]
    Undescribed,
    /// The call failed.
    #[error(transparent)]
    Call(#[from] CallError),
}

impl Calls {
    /// Calls a method with a JSON request, and returns the response as JSON. If the method accepts
    /// a stream, `request` can contain any number of consecutive requests.
    ///
    /// # Errors
    /// [`JsonError`].
    pub async fn call_json(
        &self,
        (service, method): (&str, &str),
        request: &[u8],
        caller: Caller,
    ) -> Result<String, JsonError> {
        let described = self.describe(service, method)?;
        let (asked, input) = ((service, method), described.input());
        // The text is not canonical: the order of members and the white space can differ.
        let sorted = |encoded: &Bytes| self.sorted(asked, encoded).unwrap_or(encoded.clone());
        let reply = if self.shape(asked).takes_stream {
            let requests = read(&input, request, read_all)?;
            // The whole body identifies each of its requests. It may be long, so it is hashed.
            let identity = match caller.id {
                Some(_) => {
                    let digests = requests.iter().flat_map(|request| digest(&sorted(request)));
                    Identity::either(digests.collect(), Bytes::copy_from_slice(request)).hashed()
                }
                None => Identity::exactly(Bytes::new()),
            };
            let encoded = |request| Ok(Encoded { request, identity: identity.clone() });
            let requests: Vec<_> = requests.into_iter().map(encoded).collect();
            self.answer_each(asked, stream::iter(requests), caller).await?
        } else {
            let encoded = read(&input, request, read_one)?;
            let identity = match caller.id {
                Some(_) => Identity::either(sorted(&encoded), Bytes::copy_from_slice(request)),
                None => Identity::exactly(encoded.clone()),
            };
            self.answer(asked, Encoded { request: encoded, identity }, caller).await?
        };
        write(described.output(), reply)
    }

    /// Calls a method that returns a stream with a JSON request. Each response is a separate JSON
    /// text.
    ///
    /// # Errors
    /// [`JsonError`], as in [`Calls::call_stream`].
    pub async fn call_json_stream(
        &self,
        (service, method): (&str, &str),
        request: &[u8],
        caller: Caller,
    ) -> Result<BoxStream<'static, Result<String, JsonError>>, JsonError> {
        let described = self.describe(service, method)?;
        let request = read(&described.input(), request, read_one)?;
        let replies = self.call_stream((service, method), request, caller).await?;
        let output = described.output();
        Ok(replies.map(move |reply| write(output.clone(), reply?)).boxed())
    }

    /// Returns the protobuf description of a method that this handle can call.
    ///
    /// # Errors
    /// [`JsonError::Undescribed`], or [`JsonError::Call`] if there is no such method.
    #[doc(hidden)]
    pub fn describe(&self, service: &str, method: &str) -> Result<MethodDescriptor, JsonError> {
        self.callable((service, method))?;
        let pool = self.registry().pool(service).ok_or(JsonError::Undescribed)?;
        let described = pool.get_service_by_name(service).ok_or(JsonError::Undescribed)?;
        let found = described.methods().find(|found| found.name() == method);
        Ok(found.ok_or_else(|| CallError::unknown((service, method)))?)
    }
}

/// Reads a body with `parse`. Unknown members are ignored, because a newer client may know more
/// fields, as in protobuf. Unknown enum names are rejected, because they would become 0.
fn read<T>(
    message: &MessageDescriptor,
    body: &[u8],
    parse: fn(&MessageDescriptor, &[u8], &DeserializeOptions) -> serde_json::Result<T>,
) -> Result<T, JsonError> {
    let misfit = |reason| JsonError::Request { message: message.full_name().to_owned(), reason };
    // The parser has one option for both cases, so a body that has either is examined again.
    let options = |is_strict| DeserializeOptions::new().deny_unknown_fields(is_strict);
    parse(message, body, &options(true)).or_else(|_| {
        let parsed = parse(message, body, &options(false));
        let parsed =
            parsed.map_err(|error| match path::of_error(message, body, &options(false)) {
                Some(path) => misfit(format!("{path}: {error}")),
                None => misfit(error.to_string()),
            })?;
        enums::check(message, body).map_err(misfit)?;
        Ok(parsed)
    })
}

/// Reads any number of consecutive requests.
fn read_all(
    message: &MessageDescriptor,
    body: &[u8],
    options: &DeserializeOptions,
) -> serde_json::Result<Vec<Bytes>> {
    let (mut from, mut requests) = (serde_json::Deserializer::from_slice(body), Vec::new());
    while from.end().is_err() {
        let request =
            DynamicMessage::deserialize_with_options(message.clone(), &mut from, options)?;
        requests.push(request.encode_to_vec().into());
    }
    Ok(requests)
}

/// Reads the only request in a body. An empty body stands for the empty message.
fn read_one(
    message: &MessageDescriptor,
    body: &[u8],
    options: &DeserializeOptions,
) -> serde_json::Result<Bytes> {
    let body = if body.trim_ascii().is_empty() { b"{}" } else { body };
    let mut from = serde_json::Deserializer::from_slice(body);
    let request = DynamicMessage::deserialize_with_options(message.clone(), &mut from, options)?;
    from.end()?;
    Ok(request.encode_to_vec().into())
}

fn write(message: MessageDescriptor, reply: Bytes) -> Result<String, JsonError> {
    let internal = |reason: String| JsonError::Call(RequestError::Internal { reason }.into());
    let reply =
        DynamicMessage::decode(message, reply).map_err(|error| internal(error.to_string()))?;
    let mut out = serde_json::Serializer::new(Vec::new());
    // Default values are included, as gRPC gateways do. Unset messages, `optional` fields and
    // members of a oneof have no value, and are omitted.
    let options = SerializeOptions::new().skip_default_fields(false);
    let written = reply.serialize_with_options(&mut out, &options);
    written.map_err(|error| internal(error.to_string()))?;
    String::from_utf8(out.into_inner()).map_err(|error| internal(error.to_string()))
}
