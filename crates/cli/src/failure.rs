//! The error type of the command line: why a command failed, and what to try instead.

use std::fmt;

use serde::Deserialize;

use crate::escape::clean;

/// An error message for the user, optionally with advice such as a command to run.
#[derive(Debug)]
pub struct Failure {
    what: String,
    /// The error code in the node's response, if there was one.
    code: Option<String>,
    advice: Option<String>,
}

/// The body of an error response. For invalid fields, the Svix-compatible API gives a list of details instead of one.
#[derive(Deserialize)]
struct ErrorBody {
    code: Option<String>,
    detail: Details,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Details {
    One(String),
    Fields(Vec<FieldDetail>),
}

#[derive(Deserialize)]
struct FieldDetail {
    loc: Vec<String>,
    msg: String,
}

impl Failure {
    pub fn new(what: impl Into<String>) -> Failure {
        Failure { what: what.into(), code: None, advice: None }
    }

    /// Builds the error from a node's error response.
    pub fn from_response(status: u16, body: &str) -> Failure {
        let Ok(ErrorBody { code, detail }) = serde_json::from_str(body) else {
            return Failure::new(format!("the answer has status {status}: {body}"));
        };
        let what = match detail {
            Details::One(detail) => detail,
            Details::Fields(fields) => {
                let fields = fields.iter().map(|field| format!("{}: {}", field.loc.join("."), field.msg));
                fields.collect::<Vec<_>>().join("; ")
            }
        };
        let failure = Failure { what, code, advice: None };
        failure.advise("unauthorized", "give a token with --token, or set ONCEWARD_TOKEN")
    }

    /// Adds the advice only if the node responded with this error code.
    pub fn advise(self, code: &str, advice: impl Into<String>) -> Failure {
        if self.code.as_deref() == Some(code) { self.with_advice(advice) } else { self }
    }

    /// Prefixes the message with a location, such as a file and line.
    pub fn at(self, location: impl fmt::Display) -> Failure {
        Failure { what: format!("{location}: {}", self.what), ..self }
    }

    /// Appends a line that says what was done before the error.
    pub fn after(self, done: impl fmt::Display) -> Failure {
        Failure { what: format!("{}\n{done}", self.what), ..self }
    }

    pub fn with_advice(self, advice: impl Into<String>) -> Failure {
        Failure { advice: Some(advice.into()), ..self }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&clean(&self.what))?;
        match &self.advice {
            Some(advice) => write!(f, "\n{}", clean(advice)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_errors_are_told_in_words() {
        let problem = r#"{"type":"about:blank","status":404,"detail":"there is no policy apii","code":"not_found"}"#;
        let advice = "onceward policy list shows all policies";
        let told = Failure::from_response(404, problem).advise("not_found", advice).to_string();
        assert_eq!(told, format!("there is no policy apii\n{advice}"));
        let fields =
            r#"{"code":"validation","detail":[{"loc":["body","url"],"msg":"must be a URL","type":"value_error"}]}"#;
        assert_eq!(
            Failure::from_response(422, fields).advise("not_found", advice).to_string(),
            "body.url: must be a URL"
        );
        assert_eq!(Failure::from_response(502, "<html>").to_string(), "the answer has status 502: <html>");
    }
}
