//! Finds the field of a JSON request at which parsing fails.

use prost_reflect::{DeserializeOptions, DynamicMessage, MessageDescriptor};
use serde_path_to_error::Track;

/// Returns the path of the first invalid value among the consecutive requests in a body, such as
/// `lines[1].size`. Tracking paths takes time, so only a rejected body is parsed in this way.
pub(super) fn of_error(
    message: &MessageDescriptor,
    body: &[u8],
    options: &DeserializeOptions,
) -> Option<String> {
    let mut from = serde_json::Deserializer::from_slice(body);
    while from.end().is_err() {
        let mut track = Track::new();
        let tracked = serde_path_to_error::Deserializer::new(&mut from, &mut track);
        if DynamicMessage::deserialize_with_options(message.clone(), tracked, options).is_err() {
            // The root is shown as `.`, and a member whose name could not be read as `?`.
            let path = track.path().to_string();
            return Some(path.trim_end_matches(['.', '?']).to_owned()).filter(|it| !it.is_empty());
        }
    }
    None
}
