//! The messages between the node that receives a call and the node that runs it.
//!
//! ```text
//! calls    version u8 = 1 | count, call ...      writes; a read is sent alone, without a count
//! call     service | method | request | flags u8 [name] [user] [trace]
//! flags    1: a name, 2: by a user, 4: by a service, 8: a trace (from feature level 13)
//! answers  version u8 = 1 | count, answer ...    to write calls
//! answer   version u8 = 1 | 1 | reply bytes
//!                         | 2 | code varint | message | details      the function returned an error
//!                         | 3 | reason                               the function failed
//! sends    2 | count, delivery ...               see `breccia_shard::commit::receipts`
//! attempts version u8 = 1 | count, attempt ...   one for each send of each delivery
//! ```

use breccia_types::Trace;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;
use tonic::{Code, Status};

use breccia_shard::commit::CallName;
use breccia_shard::commit::receipts::{Attempt, Delivery};

use crate::called_by::CalledBy;

const NAMED: u8 = 1;
const BY_USER: u8 = 2;
const BY_SERVICE: u8 = 4;
const TRACED: u8 = 8;

const VERSION: u8 = 1;
const REPLY: u8 = 1;
const REFUSED: u8 = 2;
const FAILED: u8 = 3;

/// The first byte of a request that delivers sends.
pub(crate) const DELIVERIES: u8 = 2;

/// A call on its way to the node that runs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) service: String,
    pub(crate) method: String,
    pub(crate) request: Bytes,
    /// Ensures that the call is applied once, even if it is sent repeatedly.
    pub(crate) name: Option<CallName>,
    pub(crate) by: CalledBy,
    pub(crate) trace: Option<Trace>,
}

/// The result of running a function.
#[derive(Debug, Clone)]
pub(crate) enum Answer {
    /// The function returned this response.
    Reply(Bytes),
    /// The function returned an error. Nothing was written.
    Refused(Status),
    /// The function panicked, took too long or accessed the rows of another key. Nothing was
    /// written.
    Failed(String),
}

impl Call {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(64 + self.request.len());
        let mut to = Writer::new(&mut out);
        to.put_u8(VERSION);
        self.put(&mut to);
        out.into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, VERSION)?;
        let call = Self::take(&mut from)?;
        from.finish()?;
        Ok(call)
    }

    pub(crate) fn encode_all(calls: &[Self]) -> Bytes {
        let bytes: usize = calls.iter().map(|call| 64 + call.request.len()).sum();
        let mut out = Vec::with_capacity(bytes);
        let mut to = Writer::new(&mut out);
        to.put_u8(VERSION);
        to.put_many(calls, |to, call| call.put(to));
        out.into()
    }

    pub(crate) fn decode_all(bytes: Bytes) -> Result<Vec<Self>, DecodeError> {
        let mut from = Reader::versioned(bytes, VERSION)?;
        let calls = from.take_many(4, Self::take)?;
        from.finish()?;
        Ok(calls)
    }

    pub(crate) fn put(&self, to: &mut Writer<'_>) {
        to.put_bytes(self.service.as_bytes());
        to.put_bytes(self.method.as_bytes());
        to.put_bytes(&self.request);
        let by = match self.by {
            CalledBy::Anonymous => 0,
            CalledBy::User(_) => BY_USER,
            CalledBy::Service => BY_SERVICE,
        };
        let flags = if self.trace.is_some() { by | TRACED } else { by };
        to.put_u8(if self.name.is_some() { flags | NAMED } else { flags });
        self.name.into_iter().for_each(|name| name.put(to));
        self.by.user().into_iter().for_each(|user| to.put_bytes(user.as_bytes()));
        self.trace.into_iter().for_each(|trace| trace.put(to));
    }

    pub(crate) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let (service, method, request) = (from.take_text()?, from.take_text()?, from.take_bytes()?);
        let flags = from.take_u8()?;
        let name = (flags & NAMED != 0).then(|| CallName::take(from)).transpose()?;
        let by = match flags & !(NAMED | TRACED) {
            0 => CalledBy::Anonymous,
            BY_USER => CalledBy::User(from.take_text()?),
            BY_SERVICE => CalledBy::Service,
            _ => return Err(from.unknown("call flags", flags)),
        };
        let trace = (flags & TRACED != 0).then(|| Trace::take(from)).transpose()?;
        Ok(Self { service, method, request, name, by, trace })
    }

    /// The size of the call while it is queued, in bytes.
    pub(crate) const fn bytes(&self) -> usize {
        self.request.len() + self.service.len() + self.method.len()
    }
}

impl Answer {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        let mut to = Writer::new(&mut out);
        match self {
            Self::Reply(reply) => {
                to.put_u8(REPLY);
                to.put_bytes(reply);
            }
            Self::Refused(status) => {
                to.put_u8(REFUSED);
                to.put_varint(u64::try_from(i32::from(status.code())).unwrap_or_default());
                to.put_bytes(status.message().as_bytes());
                to.put_bytes(status.details());
            }
            Self::Failed(reason) => {
                to.put_u8(FAILED);
                to.put_bytes(reason.as_bytes());
            }
        }
        out.into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, VERSION)?;
        let answer = match from.take_u8()? {
            REPLY => Self::Reply(from.take_bytes()?),
            REFUSED => {
                let code = i32::try_from(from.take_varint()?).map_or(Code::Unknown, Code::from_i32);
                let message = from.take_text()?;
                Self::Refused(Status::with_details(code, message, from.take_bytes()?))
            }
            FAILED => Self::Failed(from.take_text()?),
            tag => return Err(from.unknown("service response", tag)),
        };
        from.finish()?;
        Ok(answer)
    }
}

/// Encodes a list of answers, each of which is already encoded.
pub(crate) fn encode_answers(answers: &[Bytes]) -> Bytes {
    let mut out = Vec::with_capacity(answers.iter().map(|answer| 8 + answer.len()).sum());
    let mut to = Writer::new(&mut out);
    to.put_u8(VERSION);
    to.put_many(answers, |to, answer| to.put_bytes(answer));
    out.into()
}

/// Reads what [`encode_answers`] wrote.
pub(crate) fn decode_answers(bytes: Bytes) -> Result<Vec<Bytes>, DecodeError> {
    let mut from = Reader::versioned(bytes, VERSION)?;
    let answers = from.take_many(1, Reader::take_bytes)?;
    from.finish()?;
    Ok(answers)
}

pub(crate) fn encode_deliveries(deliveries: &[Delivery]) -> Bytes {
    let mut out = vec![DELIVERIES];
    Writer::new(&mut out).put_many(deliveries, |to, delivery| delivery.put(to));
    out.into()
}

pub(crate) fn decode_deliveries(bytes: Bytes) -> Result<Vec<Delivery>, DecodeError> {
    let mut from = Reader::versioned(bytes, DELIVERIES)?;
    let deliveries = from.take_many(4, Delivery::take)?;
    from.finish()?;
    Ok(deliveries)
}

pub(crate) fn encode_attempts(attempts: &[Attempt]) -> Bytes {
    let mut out = vec![VERSION];
    Writer::new(&mut out).put_many(attempts, |to, attempt| attempt.put(to));
    out.into()
}

pub(crate) fn decode_attempts(bytes: Bytes) -> Result<Vec<Attempt>, DecodeError> {
    let mut from = Reader::versioned(bytes, VERSION)?;
    let attempts = from.take_many(1, Attempt::take)?;
    from.finish()?;
    Ok(attempts)
}

#[cfg(test)]
mod tests {
    use breccia_types::RequestId;

    use super::*;

    #[test]
    fn calls_and_answers_read_what_they_wrote() {
        let call = Call {
            service: "a.B".to_owned(),
            method: "C".to_owned(),
            by: CalledBy::User("anna".to_owned()),
            request: Bytes::from_static(b"question"),
            name: Some(CallName::new(RequestId::new([7; 16]), b"question")),
            trace: Trace::parse(b"00-0123456789abcdef0123456789abcdef-0123456789abcdef-01"),
        };
        assert_eq!(Call::decode(call.encode()), Ok(call.clone()));
        let both =
            [call.clone(), Call { name: None, trace: None, by: CalledBy::Service, ..call.clone() }];
        assert_eq!(Call::decode_all(Call::encode_all(&both)), Ok(both.to_vec()));
        let answers = ["a", ""].map(Bytes::from);
        assert_eq!(decode_answers(encode_answers(&answers)), Ok(answers.to_vec()));
        for end in 0..call.encode().len() {
            assert!(Call::decode(call.encode().slice(..end)).is_err());
        }
        let refused = Status::with_details(Code::NotFound, "no", Bytes::from_static(b"why"));
        for answer in
            [Answer::Reply("r".into()), Answer::Refused(refused), Answer::Failed("x".to_owned())]
        {
            let decoded = Answer::decode(answer.encode()).expect("decodes");
            assert_eq!(format!("{decoded:?}"), format!("{answer:?}"));
        }
    }
}
