//! A policy's form acts once, and asks before an edit takes something away.
