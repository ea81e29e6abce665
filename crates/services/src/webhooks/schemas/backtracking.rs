//! The keyword `pattern` in schemas with lookaround or backreferences. Such patterns need a backtracking engine, whose
//! work can grow exponentially, so it is bounded for each string and for each payload.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use jsonschema::{Keyword, PatternOptions, ValidationError, ValidationOptions, Validator, error::ValidationErrorKind};
use serde_json::{Value, json};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::block_in_place,
};

use super::{PATTERN_BYTES_MAX, linear_time_options};

/// The maximum number of backtracking steps for one string. That many take a few milliseconds.
const STEPS_MAX: usize = 100_000;
/// The maximum length of a string for the backtracking engine, because each step may scan all of it.
const STRING_BYTES_MAX: usize = 16 << 10;
/// The time limit of the backtracking engine for one payload: half of a call's deadline.
const TIME_MAX: Duration = Duration::from_secs(1);

thread_local! {
    /// The remaining time for the payload that this thread is validating, or a description of the limit that it has
    /// exceeded. It is thread-local because the validator passes no context to a keyword.
    static TIME_LEFT: Cell<Result<Duration, &'static str>> = const { Cell::new(Ok(TIME_MAX)) };
}

/// Returns the validator options for a schema that the linear-time engine can't compile.
pub fn validator_options() -> ValidationOptions<'static> {
    regex_engine_options().with_keyword("pattern", |_, pattern, _| {
        let schema = json!({ "pattern": pattern });
        let (validator, backtracks) = match linear_time_options().build(&schema) {
            Ok(validator) => (validator, false),
            Err(_) => {
                (regex_engine_options().build(&schema).map_err(|_| ValidationError::schema(INVALID_PATTERN))?, true)
            }
        };
        Ok(Box::new(PatternKeyword { validator, backtracks }))
    })
}

const INVALID_PATTERN: &str = "the pattern is not a regular expression, or is too large";

fn regex_engine_options() -> ValidationOptions<'static> {
    let patterns = PatternOptions::fancy_regex().backtrack_limit(STEPS_MAX).size_limit(PATTERN_BYTES_MAX);
    jsonschema::options().with_pattern_options(patterns).offline()
}

/// Runs one validation within the backtracking limits. If it exceeds one, its result is discarded, and the error names
/// that limit.
pub fn with_limits<T>(validate: impl FnOnce() -> T) -> Result<T, &'static str> {
    let run = || {
        TIME_LEFT.set(Ok(TIME_MAX));
        let result = validate();
        TIME_LEFT.get().map(|_| result)
    };
    // Don't block the other tasks on this worker thread.
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(run),
        _ => run(),
    }
}

struct PatternKeyword {
    validator: Validator,
    backtracks: bool,
}

impl<'i> Keyword<'i> for PatternKeyword {
    fn validate(&self, instance: &'i Value) -> Result<(), ValidationError<'i>> {
        const _: () = assert!(STRING_BYTES_MAX == 16_384 && STEPS_MAX == 100_000 && TIME_MAX.as_secs() == 1);
        let matches = || self.validator.validate(instance);
        let masked_error = |error: ValidationError<'_>| ValidationError::custom(error.masked().to_string());
        let Some(text) = instance.as_str().filter(|_| self.backtracks) else { return matches().map_err(masked_error) };
        let exceeded = |bound: &'static str| {
            TIME_LEFT.set(Err(bound));
            ValidationError::custom(bound)
        };
        let left = TIME_LEFT.get().map_err(exceeded)?;
        if text.len() > STRING_BYTES_MAX {
            return Err(exceeded("a string for a pattern with lookaround or backreferences has more than 16384 bytes"));
        }
        let start = Instant::now();
        let result = matches();
        TIME_LEFT
            .set(left.checked_sub(start.elapsed()).ok_or("its strings take more than 1 s to match their patterns"));
        result.map_err(|error| match error.kind() {
            ValidationErrorKind::BacktrackLimitExceeded { .. } => {
                exceeded("a string needs more than 100000 backtracking steps to match its pattern")
            }
            _ => masked_error(error),
        })
    }

    fn is_valid(&self, instance: &'i Value) -> bool {
        self.validate(instance).is_ok()
    }
}
