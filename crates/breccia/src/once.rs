//! `--request-id`, which makes a write safe to retry.

use breccia_client::{Request, RequestId, WriteOperation};
use breccia_command::client::set;
use clap::Args;

/// The request id of a write.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct OnceArgs {
    /// An ID for this write; any text is valid. A write that is retried with the same ID is
    /// applied only once [default: a new UUID]
    #[arg(long, value_name = "NAME", value_parser = parse_request_id)]
    request_id: Option<RequestId>,
}

impl OnceArgs {
    pub(crate) const fn is_given(self) -> bool {
        self.request_id.is_some()
    }

    /// Adds the request id to a write, if one was given. Otherwise the client generates one.
    pub(crate) fn of<O: WriteOperation>(self, request: Request<O>) -> Request<O> {
        set(request, self.request_id, Request::request_id)
    }
}

fn parse_request_id(name: &str) -> Result<RequestId, String> {
    match name {
        "" => Err("the request id must not be empty".to_owned()),
        name => Ok(RequestId::named(name.as_bytes())),
    }
}
