//! The error type of the command line: why a command failed, and what to try instead.

use std::fmt;

use serde::Deserialize;

use crate::escape::escape_multiline;

/// An error message for the user, optionally with advice such as a command to run.
#[derive(Debug)]
pub struct CliError {
    message: String,
    /// The error code in the node's response, if there was one.
    code: Option<String>,
    advice: Option<String>,
}

/// The body of an error response. For invalid fields, the Svix-compatible API gives a list of details instead of one.
#[derive(Deserialize)]
struct ErrorBody {
    code: Option<String>,
    detail: ErrorDetail,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum ErrorDetail {
    One(String),
    Fields(Vec<FieldDetail>),
}

#[derive(Deserialize)]
struct FieldDetail {
    loc: Vec<String>,
    msg: String,
}

impl CliError {
    pub fn new(message: impl Into<String>) -> CliError {
        CliError { message: message.into(), code: None, advice: None }
    }

    /// Builds the error from a node's error response.
    pub fn from_response(status: u16, body: &str) -> CliError {
        let Ok(ErrorBody { code, detail }) = serde_json::from_str(body) else {
            return CliError::new(format!("the answer has status {status}: {body}"));
        };
        let message = match detail {
            ErrorDetail::One(detail) => detail,
            ErrorDetail::Fields(fields) => {
                let fields = fields.iter().map(|field| format!("{}: {}", field.loc.join("."), field.msg));
                fields.collect::<Vec<_>>().join("; ")
            }
        };
        let failure = CliError { message, code, advice: None };
        failure.with_advice_for_code("unauthorized", "give a token with --token, or set ONCEWARD_TOKEN")
    }

    /// Adds the advice only if the node responded with this error code.
    pub fn with_advice_for_code(self, code: &str, advice: impl Into<String>) -> CliError {
        if self.code.as_deref() == Some(code) { self.with_advice(advice) } else { self }
    }

    /// Prefixes the message with a location, such as a file and line.
    pub fn with_location(self, location: impl fmt::Display) -> CliError {
        CliError { message: format!("{location}: {}", self.message), ..self }
    }

    /// Appends a line that says what was done before the error.
    pub fn with_progress_note(self, done: impl fmt::Display) -> CliError {
        CliError { message: format!("{}\n{done}", self.message), ..self }
    }

    pub fn with_advice(self, advice: impl Into<String>) -> CliError {
        CliError { advice: Some(advice.into()), ..self }
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&escape_multiline(&self.message))?;
        match &self.advice {
            Some(advice) => write!(f, "\n{}", escape_multiline(advice)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_details_and_svix_errors_are_both_rendered_as_text() {
        let problem = r#"{"type":"about:blank","status":404,"detail":"there is no policy apii","code":"not_found"}"#;
        let advice = "onceward policy list shows all policies";
        let told = CliError::from_response(404, problem).with_advice_for_code("not_found", advice).to_string();
        assert_eq!(told, format!("there is no policy apii\n{advice}"));
        let fields =
            r#"{"code":"validation","detail":[{"loc":["body","url"],"msg":"must be a URL","type":"value_error"}]}"#;
        assert_eq!(
            CliError::from_response(422, fields).with_advice_for_code("not_found", advice).to_string(),
            "body.url: must be a URL"
        );
        assert_eq!(CliError::from_response(502, "<html>").to_string(), "the answer has status 502: <html>");
    }
}
