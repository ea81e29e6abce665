//! Tests that the console and the portal say only what is so.

mod audit;
mod browser;
mod deliveries;
mod figures;
mod policies;
