//! Calls whose messages are in the protobuf JSON format.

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
        let input = described.input();
        let reply = if self.shape((service, method)).takes_stream {
            // The whole body identifies each of its requests. It may be long, so it is hashed.
            let identity = Bytes::copy_from_slice(&digest(request));
            let mut from = serde_json::Deserializer::from_slice(request);
            let mut requests = Vec::new();
            while from.end().is_err() {
                let (request, identity) = (read(&input, &mut from)?, identity.clone());
                requests.push(Ok(Encoded { request, identity }));
            }
            self.answer_each((service, method), stream::iter(requests), caller).await?
        } else {
            // The JSON text identifies the request, because maps are encoded in arbitrary order.
            let identity = Bytes::copy_from_slice(request);
            let encoded = Encoded { request: read_one(&input, request)?, identity };
            self.answer((service, method), encoded, caller).await?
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
        let request = read_one(&described.input(), request)?;
        let replies = self.call_stream((service, method), request, caller).await?;
        let output = described.output();
        Ok(replies.map(move |reply| write(output.clone(), reply?)).boxed())
    }

    fn describe(&self, service: &str, method: &str) -> Result<MethodDescriptor, JsonError> {
        let unknown =
            || CallError::Unknown { service: service.to_owned(), method: method.to_owned() };
        let registry = self.registry();
        registry.services.get(service).ok_or_else(unknown)?;
        let pool = registry.pool(service).ok_or(JsonError::Undescribed)?;
        let described = pool.get_service_by_name(service).ok_or(JsonError::Undescribed)?;
        let found = described.methods().find(|found| found.name() == method);
        Ok(found.ok_or_else(unknown)?)
    }
}

fn misfit(message: &MessageDescriptor, reason: &serde_json::Error) -> JsonError {
    JsonError::Request { message: message.full_name().to_owned(), reason: reason.to_string() }
}

/// Reads a request, which others may follow.
fn read<'j>(
    message: &MessageDescriptor,
    from: &mut serde_json::Deserializer<impl serde_json::de::Read<'j>>,
) -> Result<Bytes, JsonError> {
    // A newer client may know more fields, as in protobuf.
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let read = DynamicMessage::deserialize_with_options(message.clone(), from, &options);
    Ok(read.map_err(|error| misfit(message, &error))?.encode_to_vec().into())
}

/// Reads the only request in a body. An empty body stands for the empty message.
fn read_one(message: &MessageDescriptor, body: &[u8]) -> Result<Bytes, JsonError> {
    let body = if body.trim_ascii().is_empty() { b"{}" } else { body };
    let mut from = serde_json::Deserializer::from_slice(body);
    let request = read(message, &mut from)?;
    from.end().map_err(|error| misfit(message, &error))?;
    Ok(request)
}

fn write(message: MessageDescriptor, reply: Bytes) -> Result<String, JsonError> {
    let internal = |reason: String| JsonError::Call(RequestError::Internal { reason }.into());
    let reply =
        DynamicMessage::decode(message, reply).map_err(|error| internal(error.to_string()))?;
    let mut out = serde_json::Serializer::new(Vec::new());
    // Default values are included, as gRPC gateways do, because JSON clients expect every field.
    let options = SerializeOptions::new().skip_default_fields(false);
    let written = reply.serialize_with_options(&mut out, &options);
    written.map_err(|error| internal(error.to_string()))?;
    String::from_utf8(out.into_inner()).map_err(|error| internal(error.to_string()))
}
