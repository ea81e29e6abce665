//! Decodes the text files that people save: UTF-8 with or without a byte order mark, or UTF-16 with one.
//!
//! A file is decoded here, where it is opened, so the code that parses its text needs to know nothing of encodings.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Returns a reader of `source` as UTF-8 without a byte order mark. Invalid UTF-8 passes unchanged, so that the caller
/// can refuse it.
pub fn decode(source: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source)
}

/// Opens a file, and [decodes](decode) it.
pub fn open(path: &Path) -> io::Result<impl Read + use<>> {
    File::open(path).map(decode)
}

/// Reads a whole file, and fails if it is not text.
pub fn read(path: &Path) -> io::Result<String> {
    io::read_to_string(open(path)?)
}

/// Works like [`read`], but keeps the byte order mark of UTF-8. It is for a file from which a cryptographic key is
/// derived: other nodes and stored data may depend on the key that includes the mark.
pub fn read_key(path: &Path) -> io::Result<String> {
    io::read_to_string(DecodeReaderBytesBuilder::new().utf8_passthru(true).build(File::open(path)?))
}
