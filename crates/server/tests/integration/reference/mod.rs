//! Golden tests for the manual's reference pages, which are generated from the code. After a change to the API, the
//! settings or the metrics, `ONCEWARD_WRITE_GOLDEN=1 scripts/test reference` regenerates them.

mod api;
mod metrics;
mod settings;

use std::{env, fs};

#[track_caller]
fn assert_up_to_date(page: &str, generated: &str) {
    let file = format!("../../docs/{page}");
    if env::var_os("ONCEWARD_WRITE_GOLDEN").is_some() {
        fs::write(&file, generated).unwrap();
    }
    assert!(
        generated == fs::read_to_string(file).unwrap_or_default(),
        "docs/{page} is out of date: see the top of {}",
        file!()
    );
}
