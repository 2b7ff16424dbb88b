//! FCALL, which calls a function of a Lua library or a WebAssembly function.

use breccia_lua::Digest;
use breccia_types::RequestError;
use bytes::Bytes;

use super::Pipeline;
use super::in_shard::Ran;
use crate::arguments::Words;
use crate::batch::Mode;
use crate::encoder::Encoder;
use crate::front::Call;
use crate::front::read::in_time;
use crate::functions::library::calling_script;
use crate::scripts::NO_SCRIPT;
use crate::table::Spec;
use crate::tables::{self, TableCommand};
use crate::{ReplyError, table};

/// A call of a Lua function, as the arguments of a script.
pub(super) struct ScriptCall {
    source: String,
    is_read: bool,
    /// The number of keys, the keys, the other arguments, and the name of the function.
    rest: Vec<Bytes>,
}

impl ScriptCall {
    /// The command that sends the whole script.
    pub(super) fn with_source(&self) -> Result<(&'static Spec, Words), ReplyError> {
        self.command(if self.is_read { "eval_ro" } else { "eval" }, self.source.as_bytes())
    }

    fn command(&self, name: &str, script: &[u8]) -> Result<(&'static Spec, Words), ReplyError> {
        let (_, spec) = table::find(name.as_bytes()).ok_or(ReplyError::Syntax)?;
        let words =
            [name.as_bytes(), script].into_iter().chain(self.rest.iter().map(AsRef::as_ref));
        Ok((spec, Words::new(&words.collect::<Vec<_>>())))
    }
}

impl Pipeline {
    /// Executes FCALL or `FCALL_RO`, after all pending writes have completed.
    pub(super) async fn call_function(&mut self, call: Call) {
        self.settle().await;
        let mut script = self.script_for(&call);
        if script.is_none() {
            let mut encoder = Encoder::new(self.replies.protocol());
            let called =
                tables::execute(&*self.reader, TableCommand::Call(call.clone()), &mut encoder)
                    .await;
            // The search for an unknown name also updates the libraries.
            script = called.as_ref().err().and_then(|_| self.script_for(&call));
            if script.is_none() {
                // Clients that load their libraries on demand look for Redis's text.
                let called = called.map_err(|error| match error {
                    ReplyError::Request(RequestError::UnknownFunction { .. }) => {
                        ReplyError::FunctionNotFound
                    }
                    error => error,
                });
                return self.reply(called.map(|()| encoder.bytes().as_ref()));
            }
        }
        let ran = match script {
            Some(Ok(script)) => self.run_script(&script).await.map(|ran| name_function(ran, &call)),
            Some(Err(error)) => Err(error),
            None => return,
        };
        self.reply_with(ran);
    }

    /// Like [`Pipeline::script_for`], but also finds a function that was just loaded elsewhere, and
    /// rejects a name that no function of either kind has.
    pub(super) async fn current_script_for(
        &mut self,
        call: &Call,
    ) -> Option<Result<ScriptCall, ReplyError>> {
        if let known @ Some(_) = self.script_for(call) {
            return known;
        }
        let deployed = in_time(self.front.node.functions()).await.ok()?;
        let is_unknown = deployed.iter().all(|function| function.name != call.function);
        self.script_for(call).or_else(|| is_unknown.then_some(Err(ReplyError::FunctionNotFound)))
    }

    /// Translates a call, if this node knows a Lua function of that name.
    fn script_for(&self, call: &Call) -> Option<Result<ScriptCall, ReplyError>> {
        let libraries = self.front.node.databases().libraries();
        let (library, function) = libraries.function(&call.function)?;
        let is_read = function.flags.iter().any(|flag| flag == "no-writes");
        if call.reads && !is_read {
            let text = "ERR Can not execute a script with write flag using *_ro command.";
            return Some(Err(ReplyError::Text(text)));
        }
        let [count, name] = [call.keys.len().to_string(), function.name.clone()].map(Bytes::from);
        let rest = [&[count], call.keys.as_slice(), &call.args, &[name]].concat();
        Some(Ok(ScriptCall { source: calling_script(library), is_read, rest }))
    }

    /// Runs a script. The source of one that writes goes through the log only if its shard lacks it.
    async fn run_script(&mut self, script: &ScriptCall) -> Result<Ran, ReplyError> {
        if !script.is_read {
            let digest = Digest::of(script.source.as_bytes()).to_string();
            let ran = self.run_words(script.command("evalsha", digest.as_bytes())?).await?;
            if ran.reply.as_ref() != format!("-{NO_SCRIPT}\r\n").as_bytes() {
                return Ok(ran);
            }
        }
        self.run_words(script.with_source()?).await
    }

    async fn run_words(&mut self, (spec, words): (&Spec, Words)) -> Result<Ran, ReplyError> {
        let slot = self.check_keys(spec, words.arguments())?.unwrap_or_default();
        let list = self.list_of(Mode::Single, spec, words.arguments(), slot);
        self.run_list(list, spec.is_read()).await
    }
}

/// Makes an error name the function instead of the script that called it.
fn name_function(mut ran: Ran, call: &Call) -> Ran {
    const DIGEST_CHARS: usize = 40;
    let error = str::from_utf8(&ran.reply).ok().filter(|reply| reply.starts_with('-'));
    if let Some((message, rest)) = error.and_then(|error| error.rsplit_once(" script: "))
        && let Some(place) =
            rest.get(DIGEST_CHARS..).filter(|it| it.starts_with(", on @user_script"))
    {
        let text = format!("{message} script: {}{place}", call.function);
        ran.reply = text.replace("user_script", "user_function").into();
    }
    ran
}
