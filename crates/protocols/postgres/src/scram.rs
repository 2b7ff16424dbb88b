//! The messages of a SCRAM-SHA-256 exchange (RFC 5802), without channel binding.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use breccia_postgres_values::{Error, Result, text};
use pgwire::messages::startup::Authentication;

use crate::backend::{Backend, Database, Derivation, Login, Proved};
use crate::request::{Phase, take_string, violation};
use crate::socket::Socket;

const MECHANISM: &str = "SCRAM-SHA-256";

/// The client's first message.
struct Opening<'a> {
    /// The part about channel binding, which the last message must repeat.
    header: &'a str,
    rest: &'a str,
    nonce: &'a str,
}

/// Returns `None` if the client has disconnected.
pub(crate) async fn sign_in(
    backend: &dyn Backend,
    socket: &mut Socket,
    login: Login<'_>,
    derivation: Derivation,
) -> Result<Option<Arc<dyn Database>>> {
    socket.responses.push(&Authentication::SASL(vec![MECHANISM.to_owned()]))?;
    let Some(first) = socket.receive(Phase::Password).await? else { return Ok(None) };
    let opening = Opening::parse(&first.body)?;

    let nonce = opening.nonce.to_owned() + &BASE64_STANDARD.encode(rand::random::<[u8; 18]>());
    let salt = BASE64_STANDARD.encode(derivation.salt);
    let challenge = format!("r={nonce},s={salt},i={}", derivation.iterations);
    socket.responses.push(&Authentication::SASLContinue(challenge.clone().into()))?;
    let Some(last) = socket.receive(Phase::Password).await? else { return Ok(None) };
    let (answer, proof) = opening.check_answer(text::utf8(&last.body)?, &nonce)?;

    let exchange = format!("{},{challenge},{answer}", opening.rest);
    let Proved { database, signature } =
        socket.wait(backend.sign_in_by_proof(login, exchange.as_bytes(), &proof)).await?;
    let verdict = format!("v={}", BASE64_STANDARD.encode(signature));
    socket.responses.push(&Authentication::SASLFinal(verdict.into()))?;
    Ok(Some(database))
}

impl<'a> Opening<'a> {
    /// As in PostgreSQL, the user is that of the startup message, whichever this one names.
    fn parse(mut body: &'a [u8]) -> Result<Self> {
        if take_string(&mut body)? != MECHANISM {
            return Err(violation("the client has selected an invalid SASL mechanism"));
        }
        let (length, data) = body.split_first_chunk().ok_or_else(malformed)?;
        if u32::from_be_bytes(*length) as usize != data.len() {
            return Err(malformed());
        }
        let (header, rest) = text::utf8(data)?.split_at_checked(3).ok_or_else(malformed)?;
        let mut attributes = rest.split(',');
        let names_user = attributes.next().is_some_and(|user| user.starts_with("n="));
        match attributes.next().and_then(|nonce| nonce.strip_prefix("r=")) {
            Some(nonce) if names_user && matches!(header, "n,," | "y,,") => {
                Ok(Self { header, rest, nonce })
            }
            _ => Err(malformed()),
        }
    }

    /// Splits the client's last message into its signed part and the proof.
    fn check_answer<'m>(&self, message: &'m str, nonce: &str) -> Result<(&'m str, Vec<u8>)> {
        let (answer, proof) = message.rsplit_once(",p=").ok_or_else(malformed)?;
        let expected = [format!("c={}", BASE64_STANDARD.encode(self.header)), format!("r={nonce}")];
        if !answer.split(',').take(2).eq(&expected) {
            return Err(violation("the SCRAM response does not belong to this exchange"));
        }
        Ok((answer, BASE64_STANDARD.decode(proof).map_err(|_| malformed())?))
    }
}

fn malformed() -> Error {
    violation("malformed SCRAM message")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opening(mechanism: &str, data: &str) -> Vec<u8> {
        let length = u32::try_from(data.len()).unwrap().to_be_bytes();
        [mechanism.as_bytes(), &[0], &length, data.as_bytes()].concat()
    }

    #[test]
    fn an_opening_needs_the_mechanism_a_nonce_and_no_channel_binding() {
        for (mechanism, data, is_valid) in [
            (MECHANISM, "n,,n=,r=abc", true),
            (MECHANISM, "y,,n=ann,r=abc,x=1", true),
            (MECHANISM, "p=tls-server-end-point,,n=,r=abc", false),
            (MECHANISM, "n,a=root,n=,r=abc", false),
            (MECHANISM, "n,,m=1,n=,r=abc", false),
            (MECHANISM, "n,,n=", false),
            (MECHANISM, "", false),
            ("SCRAM-SHA-256-PLUS", "n,,n=,r=abc", false),
        ] {
            assert_eq!(Opening::parse(&opening(mechanism, data)).is_ok(), is_valid, "{data}");
        }
    }

    #[test]
    fn an_answer_must_repeat_the_header_and_the_nonce() {
        let body = opening(MECHANISM, "n,,n=,r=abc");
        let opening = Opening::parse(&body).unwrap();
        let checked = opening.check_answer("c=biws,r=abcdef,p=AQI=", "abcdef").unwrap();
        assert_eq!(checked, ("c=biws,r=abcdef", vec![1, 2]));
        for message in ["c=eSws,r=abcdef,p=AQI=", "c=biws,r=abc,p=AQI=", "c=biws,r=abcdef"] {
            assert!(opening.check_answer(message, "abcdef").is_err(), "{message}");
        }
    }
}
