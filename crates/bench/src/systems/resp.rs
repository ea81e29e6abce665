//! A minimal implementation of the Redis protocol (RESP 2): commands and their replies.

use std::io;

use super::running_system::BATCH;
use crate::connection::Protocol;

pub const RESP: Protocol = Protocol::new(Vec::new(), parse_reply);
/// The pipelined protocol, in which each request is [`BATCH`] commands.
pub const PIPELINED: Protocol = Protocol {
    greeting: Vec::new(),
    status_and_length: |bytes| Ok(read_pipeline(bytes, |_| {})?.map(|length| (200, length))),
    statuses: |_, response, statuses| {
        read_pipeline(response, |status| statuses.push(status)).expect("the answer was read in the same way");
    },
};

/// Encodes a command.
pub fn encode_command(words: &[&str]) -> Vec<u8> {
    let mut command = format!("*{}\r\n", words.len());
    for word in words {
        command.push_str(&format!("${}\r\n{word}\r\n", word.len()));
    }
    command.into_bytes()
}

/// Parses a reply and maps it to an HTTP status. An error is 500. An array that begins with 0 is 429, because the
/// limiters return whether they allow the request first. Everything else is 200.
fn parse_reply(bytes: &[u8]) -> io::Result<Option<(u16, usize)>> {
    let Some(length) = value_length(bytes)? else { return Ok(None) };
    let status = match bytes[0] {
        b'-' => 500,
        b'*' if split_first_line(bytes).is_some_and(|(_, rest)| rest.starts_with(b":0\r\n")) => 429,
        _ => 200,
    };
    Ok(Some((status, length)))
}

/// Passes the status of each reply in a pipeline to `take`. Returns their total length once all have arrived.
fn read_pipeline(bytes: &[u8], mut take: impl FnMut(u16)) -> io::Result<Option<usize>> {
    let mut read = 0;
    for _ in 0..BATCH {
        let Some((status, length)) = parse_reply(&bytes[read..])? else { return Ok(None) };
        take(status);
        read += length;
    }
    Ok(Some(read))
}

/// Returns the length of the value at the start of `bytes`, once all of it has arrived.
fn value_length(bytes: &[u8]) -> io::Result<Option<usize>> {
    let Some((line, mut rest)) = split_first_line(bytes) else { return Ok(None) };
    let malformed = || io::Error::other("not an answer in RESP");
    let (kind, text) = line.split_first().ok_or_else(malformed)?;
    let count = || std::str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok()).ok_or_else(malformed);
    match kind {
        b'+' | b'-' | b':' => {}
        b'$' => {
            // A length of -1 is the null string, which has no data and no line ending.
            let needed = usize::try_from(count()?).map_or(0, |count| count + 2);
            let Some(after) = rest.get(needed..) else { return Ok(None) };
            rest = after;
        }
        b'*' => {
            for _ in 0..count()? {
                let Some(length) = value_length(rest)? else { return Ok(None) };
                rest = &rest[length..];
            }
        }
        _ => return Err(malformed()),
    }
    Ok(Some(bytes.len() - rest.len()))
}

/// Splits off the first line, without its line ending.
fn split_first_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.windows(2).position(|window| window == b"\r\n")?;
    Some((&bytes[..end], &bytes[end + 2..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_encoded_as_an_array_of_bulk_strings() {
        assert_eq!(encode_command(&["GET", "key"]), b"*2\r\n$3\r\nGET\r\n$3\r\nkey\r\n");
    }

    #[test]
    fn pipeline_is_complete_only_when_all_replies_have_arrived() {
        let response = [b"*3\r\n:1\r\n:7\r\n:0\r\n".repeat(BATCH - 1), b"*3\r\n:0\r\n:0\r\n:9\r\n".to_vec()].concat();
        assert_eq!((PIPELINED.status_and_length)(&response[..response.len() - 1]).unwrap(), None);
        assert_eq!((PIPELINED.status_and_length)(&response).unwrap(), Some((200, response.len())));
        let mut statuses = Vec::new();
        (PIPELINED.statuses)(200, &response, &mut statuses);
        assert_eq!(statuses, [&[200; BATCH - 1][..], &[429]].concat());
    }

    #[test]
    fn redis_reply_is_complete_only_after_its_last_byte() {
        let responses: [(u16, &[u8]); 8] = [
            (200, b"+OK\r\n"),
            (200, b":0\r\n"),
            (500, b"-ERR unknown command\r\n"),
            (200, b"$5\r\na\r\nbc\r\n"),
            (200, b"$-1\r\n"),
            (200, b"*3\r\n:1\r\n$2\r\nab\r\n*1\r\n:0\r\n"),
            (429, b"*3\r\n:0\r\n:7\r\n:1\r\n"),
            (200, b"*0\r\n"),
        ];
        for (status, response) in responses {
            for part in 0..response.len() {
                assert_eq!(parse_reply(&response[..part]).unwrap(), None, "{part} bytes of {response:?}");
            }
            let with_the_next = [response, b":1\r\n"].concat();
            assert_eq!(parse_reply(&with_the_next).unwrap(), Some((status, response.len())), "{response:?}");
        }
        assert!(parse_reply(b"HTTP/1.1 200 OK\r\n").is_err());
    }
}
