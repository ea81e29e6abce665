//! `onceward dev --expose`: makes the nodes listen on all addresses, and protects them with an API token.

use std::{env, fs, io, path::Path};

use onceward_tasks::text_file;

use crate::{error::CliError, local};

/// The shortest API token that nodes accept.
const TOKEN_BYTES_MIN: usize = 8;

/// The API token of an exposed cluster. It is also stored in a file in the cluster's directory.
pub struct ExposedAccess {
    pub token: String,
    /// Whether the user has chosen the token, so that it need not be printed.
    is_chosen: bool,
    file: String,
}

impl ExposedAccess {
    /// Takes the token from `ONCEWARD_TOKEN`, or from an earlier run in `dir`, or generates one.
    pub fn new(dir: &Path) -> Result<ExposedAccess, CliError> {
        let file = dir.join("token");
        let error = |error: io::Error| CliError::new(format!("{}: {error}", file.display()));
        // Docker Compose passes an unset variable as an empty one.
        let chosen = env::var_os("ONCEWARD_TOKEN").filter(|token| !token.is_empty());
        let (token, source) = match &chosen {
            Some(token) => (token.to_string_lossy().into_owned(), "ONCEWARD_TOKEN".to_owned()),
            None if file.exists() => (text_file::read(&file).map_err(error)?, file.display().to_string()),
            None => (local::new_secret()?, String::new()),
        };
        let token = token.trim().to_owned();
        if token.len() < TOKEN_BYTES_MIN || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(CliError::new(format!(
                "{source} must have {TOKEN_BYTES_MIN} or more visible ASCII characters"
            )));
        }
        fs::write(&file, &token).map_err(error)?;
        Ok(ExposedAccess { token, is_chosen: chosen.is_some(), file: file.display().to_string() })
    }

    /// Returns the options of `onceward start` for the node with this HTTP port. The settings file isn't changed, so a
    /// later run without `--expose` listens only on loopback. The peer port always stays on loopback.
    pub fn start_arguments(&self, port: u16) -> Vec<String> {
        let file = toml::Value::from(self.file.as_str());
        vec![
            format!("--set=http.listen=0.0.0.0:{port}"),
            format!("--set=gates.listen=0.0.0.0:{}", port + local::GATE_PORT_OFFSET),
            format!("--set=envoy.listen=0.0.0.0:{}", port + local::ENVOY_PORT_OFFSET),
            format!(r#"--set=auth.tokens=[{{ name = "dev", role = "admin", secret_file = {file} }}]"#),
        ]
    }

    /// Returns a paragraph that tells the user about the token.
    pub fn token_notice(&self) -> String {
        let which = match self.is_chosen {
            true => "the token in ONCEWARD_TOKEN.".to_owned(),
            false => format!("this token:\n  export ONCEWARD_TOKEN='{}'", self.token.replace('\'', r"'\''")),
        };
        format!("The nodes listen on all addresses, without TLS. The API and the console need {which}\n\n")
    }
}
