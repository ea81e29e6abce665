//! Parses multipart bodies (RFC 2046, 5.1), as far as request fingerprints and the keys of limits need.

use axum::http::{HeaderMap, header::CONTENT_TYPE};
use memchr::memmem;
use onceward_core::gates::{DuplicatePart, field_name_matches};

/// Splits a body at its boundaries, including the preamble and the epilogue. Returns `None` if it isn't multipart.
pub fn split<'b>(headers: &HeaderMap, body: &'b [u8]) -> Option<impl Iterator<Item = &'b [u8]> + use<'b>> {
    let kind = headers.get(CONTENT_TYPE)?.to_str().ok()?;
    kind.get(..10).filter(|start| start.eq_ignore_ascii_case("multipart/"))?;
    let delimiter = format!("\r\n--{}", header_parameter(kind, "boundary")?);
    // The first boundary needs no line break before it.
    let (start, mut rest) = match body.strip_prefix(&delimiter.as_bytes()[2..]) {
        Some(rest) => (Some(&body[..0]), Some(rest)),
        None => (None, Some(body)),
    };
    let finder = memmem::Finder::new(&delimiter).into_owned();
    Some(start.into_iter().chain(std::iter::from_fn(move || {
        let all = rest?;
        let at = finder.find(all);
        rest = at.map(|at| &all[at + delimiter.len()..]);
        Some(&all[..at.unwrap_or(all.len())])
    })))
}

/// Returns the content of the form field `name`, or an error if it occurs twice.
pub fn find_field<'b>(parts: impl Iterator<Item = &'b [u8]>, name: &str) -> Result<Option<&'b [u8]>, DuplicatePart> {
    let mut contents = parts.skip(1).filter_map(|part| {
        let end = memmem::find(part, b"\r\n\r\n")?;
        let head = String::from_utf8_lossy(&part[..end]);
        let mut headers = head.lines().filter_map(|line| line.split_once(':'));
        let (_, disposition) = headers.find(|(header, _)| header.eq_ignore_ascii_case("content-disposition"))?;
        field_name_matches(header_parameter(disposition, "name")?, name).then(|| &part[end + 4..])
    });
    match (contents.next(), contents.next()) {
        (_, Some(_)) => Err(DuplicatePart),
        (content, None) => Ok(content),
    }
}

/// Returns the multipart boundary, unless parsers could disagree about it.
pub fn unambiguous_boundary(headers: &HeaderMap) -> Option<&str> {
    let kind = headers.get(CONTENT_TYPE)?.to_str().ok()?;
    let boundary = header_parameter(kind, "boundary")?;
    let rest = kind.replacen(&format!("=\"{boundary}\""), "", 1).replacen(&format!("={boundary}"), "", 1);
    (rest.to_lowercase().matches("boundary").count() == 1 && !boundary.contains([',', '"', '\\', '\t', ' ']))
        .then_some(boundary)
}

/// Returns each part's lower-cased head and its content, or `None` if parsers could disagree about the parts.
pub fn unambiguous_parts<'b>(headers: &HeaderMap, body: &'b [u8]) -> Option<Vec<(String, &'b [u8])>> {
    let (boundary, segments) = (unambiguous_boundary(headers)?, Vec::from_iter(split(headers, body)?));
    let [before, parts @ .., behind] = &segments[..] else { return None };
    let is_plain = memmem::find_iter(body, &format!("--{boundary}")).count() == parts.len() + 1
        && !before.contains(&b':')
        && behind.trim_ascii_end() == b"--";
    let read = |part: &&'b [u8]| {
        let end = memmem::find(part, b"\r\n\r\n")?;
        let head = String::from_utf8_lossy(&part[..end]).to_lowercase();
        let is_line =
            |line: &str| line.starts_with(char::is_alphabetic) && line.contains(':') && !line.contains(['\r', '\n']);
        (head.strip_prefix("\r\n")?.split("\r\n").all(is_line) && !has_encoded_name(&head))
            .then(|| (head.clone(), &part[end + 4..]))
    };
    is_plain.then(|| parts.iter().map(read).collect())?
}

pub fn has_encoded_name(head: &str) -> bool {
    head.replace("filename*", "").contains("name*")
}

/// Returns every string in a part's head that some parser might read as the part's name.
pub fn possible_names(head: &str) -> impl Iterator<Item = String> {
    let pairs = head.split([';', ':', '\r']).filter_map(|pair| pair.split_once('='));
    let named =
        pairs.filter(|(key, _)| key.trim_matches(|it: char| !it.is_alphabetic()) == "name").map(|(_, value)| value);
    let ids = head.split("content-id:").skip(1).filter_map(|rest| rest.lines().next());
    named.chain(ids).flat_map(|value| {
        let value = value.trim_start_matches([' ', '\t', '=', '"', '\'']);
        let token = value.split(|it: char| it.is_whitespace() || "()<>,\\\"'/?=".contains(it)).next();
        [token, value.split(['"', '\'']).next()].into_iter().flatten().map(|name| name.replace('\\', ""))
    })
}

fn header_parameter<'h>(header: &'h str, name: &str) -> Option<&'h str> {
    let mut pairs = header.split(';').filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
    Some(value.trim().trim_matches('"')).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn multipart_field_is_found_and_duplicates_are_rejected() {
        let kind = HeaderValue::from_static("Multipart/form-data; charset=utf-8; boundary=\"x\"");
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, kind)]);
        let part =
            |name: &str, value: &str| format!("--x\r\nContent-Disposition: form-data; name={name}\r\n\r\n{value}\r\n");
        let body = [part("\"model\"", "a--x"), part("b", "1"), part("b", "2"), "--x--".to_owned()].concat();
        let field = |name: &str| find_field(split(&headers, body.as_bytes()).expect("multipart"), name);
        assert_eq!((field("model"), field("b"), field("c")), (Ok(Some(&b"a--x"[..])), Err(DuplicatePart), Ok(None)));
        assert!(split(&HeaderMap::new(), body.as_bytes()).is_none());
    }
}
