//! The conditions by which CLIENT LIST and CLIENT KILL choose clients.

use std::net::SocketAddr;

use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use super::access::DEFAULT_USER;
use super::clients::Client;

/// Matches the clients that meet all of its conditions. The default matches every client.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Filter {
    /// The ids of which a client must have one, in ascending order.
    pub(crate) ids: Option<Vec<u64>>,
    /// The address from which a client has connected.
    pub(crate) address: Option<Bytes>,
    /// The address to which a client has connected.
    pub(crate) local_address: Option<Bytes>,
    /// The user as which a client has signed in.
    pub(crate) user: Option<Bytes>,
    /// Whether a client has subscriptions.
    pub(crate) subscribers: Option<bool>,
}

impl Filter {
    pub(crate) fn matches(&self, client: &Client) -> bool {
        let is = |address: SocketAddr, wanted: &Option<Bytes>| {
            wanted.as_ref().is_none_or(|wanted| address.to_string().as_bytes() == wanted.as_ref())
        };
        let user = || client.labels().user.unwrap_or_else(|| DEFAULT_USER.to_owned());
        self.ids.as_ref().is_none_or(|ids| ids.binary_search(&client.id).is_ok())
            && self.subscribers.is_none_or(|wanted| wanted == client.is_subscriber())
            && self.user.as_ref().is_none_or(|wanted| *wanted == user())
            && is(client.address, &self.address)
            && is(client.local_address, &self.local_address)
    }

    /// Encodes the filter for another node.
    pub(crate) fn put(&self, to: &mut Writer<'_>) {
        to.put_option(self.ids.as_ref(), |to, ids| to.put_many(ids, |to, id| to.put_varint(*id)));
        for text in [&self.address, &self.local_address, &self.user] {
            to.put_option(text.as_deref(), Writer::put_bytes);
        }
        to.put_option(self.subscribers, |to, wanted| to.put_u8(wanted.into()));
    }

    /// Decodes what [`Filter::put`] has encoded.
    pub(crate) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            ids: from.take_option(|from| from.take_many(1, Reader::take_varint))?,
            address: from.take_option(Reader::take_bytes)?,
            local_address: from.take_option(Reader::take_bytes)?,
            user: from.take_option(Reader::take_bytes)?,
            subscribers: from.take_option(|from| Ok(from.take_u8()? != 0))?,
        })
    }
}
