//! The two Wasmtime engines. One measures fuel deterministically, for calls on which replicas must
//! agree. The other measures time, at almost no cost, for all other calls.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::Thread;
use std::time::Duration;

use breccia_types::Level;
use wasmtime::{Config, Engine};

use crate::FunctionError;

/// How precisely time is measured.
const TICK: Duration = Duration::from_millis(10);
/// Stack of a function, in bytes.
const STACK_BYTES: usize = 512 << 10;

/// The engine of write functions, in a shard of this level.
///
/// At the first feature level, two things depend on the host. Initializing memory costs fuel only
/// if the kernel cannot map it. The maximum recursion depth varies, because frame sizes depend on
/// the processor's features.
pub(super) fn by_fuel(level: Level) -> Result<&'static Engine, FunctionError> {
    static FIRST: OnceLock<Result<Engine, FunctionError>> = OnceLock::new();
    static SAME_EVERYWHERE: OnceLock<Result<Engine, FunctionError>> = OnceLock::new();
    let engine = match level {
        Level::INITIAL => FIRST.get_or_init(|| made(Config::new().consume_fuel(true))),
        _ => SAME_EVERYWHERE.get_or_init(|| {
            let mut config = Config::new();
            config.consume_fuel(true).memory_init_cow(false);
            if cfg!(all(target_arch = "x86_64", target_os = "linux", target_env = "gnu")) {
                let targeted = config.target("x86_64-unknown-linux-gnu");
                targeted.map_err(|error| FunctionError::Host { reason: error.to_string() })?;
            }
            made(&mut config)
        }),
    };
    engine.as_ref().map_err(Clone::clone)
}

/// The engine of read and reduce functions.
pub(super) fn by_time() -> Result<&'static Engine, FunctionError> {
    static ENGINE: OnceLock<Result<Engine, FunctionError>> = OnceLock::new();
    let engine = ENGINE.get_or_init(|| made(Config::new().epoch_interruption(true)));
    engine.as_ref().map_err(Clone::clone)
}

/// Creates an engine that is deterministic across machines, down to the bits of a NaN, and has no
/// concurrency.
fn made(config: &mut Config) -> Result<Engine, FunctionError> {
    config
        .cranelift_nan_canonicalization(true)
        .max_wasm_stack(STACK_BYTES)
        .wasm_backtrace_max_frames(None)
        .wasm_memory64(false)
        .wasm_multi_memory(false)
        .wasm_relaxed_simd(false);
    Engine::new(config).map_err(|error| FunctionError::Host { reason: error.to_string() })
}

/// Converts a duration to ticks, at least one.
pub(super) fn ticks(time: Duration) -> u64 {
    let ticks = time.as_millis().div_ceil(TICK.as_millis()).saturating_add(1);
    u64::try_from(ticks).unwrap_or(u64::MAX)
}

/// Keeps the clock thread running while it is held.
pub(super) struct Ticking(());

static RUNNING: AtomicUsize = AtomicUsize::new(0);

impl Ticking {
    pub(super) fn start() -> Result<Self, FunctionError> {
        static TICKER: OnceLock<Result<Thread, FunctionError>> = OnceLock::new();
        let ticker = TICKER.get_or_init(|| {
            let engine = by_time()?;
            let ticker = std::thread::Builder::new().name("function-clock".to_owned());
            let spawned = ticker.spawn(|| tick(engine));
            let spawned =
                spawned.map_err(|error| FunctionError::Host { reason: error.to_string() })?;
            Ok(spawned.thread().clone())
        });
        let ticker = ticker.as_ref().map_err(Clone::clone)?;
        if RUNNING.fetch_add(1, Ordering::SeqCst) == 0 {
            ticker.unpark();
        }
        Ok(Self(()))
    }
}

impl Drop for Ticking {
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Counts time while functions run, and sleeps otherwise.
fn tick(engine: &'static Engine) {
    loop {
        if RUNNING.load(Ordering::SeqCst) == 0 {
            std::thread::park();
        } else {
            std::thread::sleep(TICK);
            engine.increment_epoch();
        }
    }
}

#[cfg(test)]
mod tests {
    /// How deep a function may recurse follows from the size of its frames, and so from its code.
    /// The depth itself cannot be pinned: a few frames of the host count, and differ by profile.
    #[cfg(all(target_arch = "x86_64", target_os = "linux", target_env = "gnu"))]
    #[test]
    fn write_functions_get_the_same_code_whatever_the_processor_can_do() {
        use super::{Config, Engine, Level, by_fuel, made};

        let module = r#"(module (func $down (export "down") (param i64 f64) (result f64)
            (if (result f64) (i64.eqz (i64.popcnt (local.get 0)))
              (then (f64.floor (local.get 1)))
              (else (f64.add (local.get 1)
                (call $down (i64.shr_u (local.get 0) (i64.const 1)) (local.get 1)))))))"#;
        let binary = wat::parse_str(module).expect("a module");
        let code = |engine: &Engine| engine.precompile_module(&binary).expect("compiles");
        let mut config = Config::new();
        config.consume_fuel(true).memory_init_cow(false);
        config.target("x86_64-unknown-linux-gnu").expect("a target");
        let for_the_oldest = made(&mut config).expect("an engine");
        let ours = by_fuel(Level::KNOWN).expect("an engine");
        assert!(code(ours) == code(&for_the_oldest), "it is made for this processor");
    }
}
