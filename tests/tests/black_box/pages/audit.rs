//! The audit log tells what happened, and finds it again.
