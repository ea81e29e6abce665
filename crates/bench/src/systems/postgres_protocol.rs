//! A minimal implementation of PostgreSQL's wire protocol (version 3), for statements that are prepared when the
//! connection opens. Each request is one transaction.
//!
//! <https://www.postgresql.org/docs/current/protocol-message-formats.html>

use std::io;

use crate::connection::Protocol;

/// Version 3.0.
const VERSION: i32 = 3 << 16;

/// Returns a protocol that connects as `postgres` without a password, and prepares the statements under their names.
pub fn protocol(statements: &[(&str, &str)]) -> Protocol {
    let parameters = b"user\0postgres\0database\0postgres\0\0";
    // The startup message has no type byte.
    let startup = encode_message(b' ', &[&VERSION.to_be_bytes(), parameters]).split_off(1);
    let prepare = |(name, sql): &(&str, &str)| {
        let types = 0_i16.to_be_bytes();
        [encode_message(b'P', &[name.as_bytes(), b"\0", sql.as_bytes(), b"\0", &types]), encode_sync()].concat()
    };
    let greeting = std::iter::once(startup).chain(statements.iter().map(prepare)).collect();
    Protocol::new(greeting, parse_response)
}

/// Encodes a simple query, which has no parameters.
pub fn encode_query(sql: &str) -> Vec<u8> {
    encode_message(b'Q', &[sql.as_bytes(), b"\0"])
}

/// Encodes the execution of a prepared statement. Parameters and results use the text format.
pub fn encode_execute(statement: &str, parameters: &[&str]) -> Vec<u8> {
    let mut values = (parameters.len() as i16).to_be_bytes().to_vec();
    for value in parameters {
        values.extend((value.len() as i32).to_be_bytes());
        values.extend(value.as_bytes());
    }
    let all_text = 0_i16.to_be_bytes();
    let bind = encode_message(b'B', &[b"\0", statement.as_bytes(), b"\0", &all_text, &values, &all_text]);
    let every_row = 0_i32.to_be_bytes();
    [bind, encode_message(b'E', &[b"\0", &every_row]), encode_sync()].concat()
}

fn encode_sync() -> Vec<u8> {
    encode_message(b'S', &[])
}

fn encode_message(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let length = (body.len() as i32 + 4).to_be_bytes();
    [&[kind][..], &length, &body].concat()
}

/// Parses a response and maps it to an HTTP status: 500 for an error, 429 if no row was found or changed, and otherwise
/// 200.
fn parse_response(bytes: &[u8]) -> io::Result<Option<(u16, usize)>> {
    let (mut status, mut rest) = (200, bytes);
    while let Some((&[kind, a, b, c, d], after)) = rest.split_first_chunk::<5>() {
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        let length = length.checked_sub(4).ok_or_else(|| io::Error::other("not an answer of PostgreSQL"))?;
        let Some((body, after)) = after.split_at_checked(length) else { return Ok(None) };
        rest = after;
        match kind {
            b'E' => status = 500,
            b'C' if body.ends_with(b" 0\0") => status = 429,
            b'Z' => return Ok(Some((status, bytes.len() - rest.len()))),
            _ => {}
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_length_excludes_the_type_byte() {
        assert_eq!(encode_query("SELECT 1"), b"Q\0\0\0\x0dSELECT 1\0");
        assert_eq!(
            encode_execute("s", &["ab"]),
            b"B\0\0\0\x13\0s\0\0\0\0\x01\0\0\0\x02ab\0\0E\0\0\0\x09\0\0\0\0\0S\0\0\0\x04"
        );
    }

    #[test]
    fn postgres_response_ends_with_ready_for_query() {
        let ready = encode_message(b'Z', &[b"I"]);
        let one_row = [
            encode_message(b'2', &[]),
            encode_message(b'D', &[b"Z"]),
            encode_message(b'C', &[b"INSERT 0 1\0"]),
            ready.clone(),
        ];
        let no_row = [encode_message(b'C', &[b"UPDATE 0\0"]), ready.clone()];
        let ten_rows = [encode_message(b'C', &[b"SELECT 10\0"]), ready.clone()];
        let error = [encode_message(b'E', &[b"SERROR\0\0"]), ready];
        for (status, response) in
            [(200, one_row.concat()), (429, no_row.concat()), (200, ten_rows.concat()), (500, error.concat())]
        {
            for part in 0..response.len() {
                assert_eq!(parse_response(&response[..part]).unwrap(), None, "{part} bytes of {response:?}");
            }
            assert_eq!(parse_response(&response).unwrap(), Some((status, response.len())));
        }
        assert!(parse_response(b"*\0\0\0\0").is_err());
    }
}
