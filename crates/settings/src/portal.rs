//! `[portal]`: the sites that may embed the customers' portal, and its brand.

use std::{fs, path::PathBuf, sync::Arc};

use toml::Value;
use url::Url;

use crate::{
    Settings,
    gates::parse_origin,
    schema::{InvalidSetting, List, Setting, SettingDeclaration, section},
};

const ORIGINS_MAX: usize = 32;
const NAME_CHARS_MAX: usize = 64;
const LOGO_BYTES_MAX: u64 = 256 << 10;
const LOGO_TYPES: [(&str, &str); 5] = [
    ("svg", "image/svg+xml"),
    ("png", "image/png"),
    ("jpg", "image/jpeg"),
    ("jpeg", "image/jpeg"),
    ("webp", "image/webp"),
];

section! {
    PortalSettings {
        /// The origins whose pages may frame the portal, and call the API with a portal token.
        origins: List<String> = List(Vec::new());
        /// The name of the service, in the header and in titles.
        name: Option<String> = None;
        logo: Option<Logo> = None;
        /// The colour of buttons and links, like `#0a7d55`.
        color: Option<String> = None;
        /// Where the link back to the service leads.
        back_url: Option<String> = None;
    }
}

impl PortalSettings {
    /// Returns the red, green and blue of `color`.
    pub fn rgb(&self) -> Option<[u8; 3]> {
        let mut rgb = [0; 3];
        hex::decode_to_slice(self.color.as_ref()?.strip_prefix('#')?, &mut rgb).ok().map(|()| rgb)
    }
}

/// An image file, which is read with the settings.
#[derive(Debug, Clone)]
pub struct Logo {
    path: PathBuf,
    pub media_type: &'static str,
    pub bytes: Arc<[u8]>,
}

impl Logo {
    fn load(path: PathBuf) -> Result<Logo, String> {
        let extension = path.extension().unwrap_or_default();
        let kind = LOGO_TYPES.iter().find(|(name, _)| extension.eq_ignore_ascii_case(name));
        let (_, media_type) = kind.ok_or("must be a file that ends in .svg, .png, .jpg or .webp")?;
        let unreadable =
            |error| format!("can't be read from {}, which must be a file and not a URL: {error}", path.display());
        if !(1..=LOGO_BYTES_MAX).contains(&fs::metadata(&path).map_err(unreadable)?.len()) {
            return Err(format!("must have 1 to {LOGO_BYTES_MAX} bytes"));
        }
        Ok(Logo { bytes: fs::read(&path).map_err(unreadable)?.into(), media_type, path })
    }
}

impl Setting for Logo {
    fn read(value: Value, path: &str, errors: &mut Vec<InvalidSetting>) -> Option<Self> {
        let file = PathBuf::read(value, path, errors)?;
        Logo::load(file).map_err(|why| errors.push(InvalidSetting(format!("{path} {why}")))).ok()
    }

    fn show(&self) -> Option<Value> {
        self.path.show()
    }

    fn declare(path: &str, declared: &mut Vec<SettingDeclaration>) {
        PathBuf::declare(path, declared);
    }
}

/// Validates the section, and spells its origins as browsers do.
pub(super) fn check_portal(settings: &mut Settings, errors: &mut Vec<InvalidSetting>) {
    let (portal, mut refuse) = (&mut settings.portal, |why: String| errors.push(InvalidSetting(why)));
    if portal.origins.0.len() > ORIGINS_MAX {
        refuse(format!("portal.origins must have at most {ORIGINS_MAX} entries"));
    }
    for (at, origin) in portal.origins.0.iter_mut().enumerate() {
        // A content security policy can name no other host, and would take a * for a wildcard.
        let is_plain = |host: &str| host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
        match parse_origin(origin).filter(|url| url.host_str().is_some_and(is_plain)) {
            Some(url) => *origin = url.origin().ascii_serialization(),
            None => refuse(format!(
                "portal.origins[{at}] must be like https://app.example.com, without a path or a *, not {origin:?}"
            )),
        }
    }
    let keeps_secure_cookies =
        |url: Url| url.scheme() == "https" || matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
    if !portal.origins.0.is_empty()
        && settings.webhooks.portal_url.as_deref().is_some_and(|url| !Url::parse(url).is_ok_and(keeps_secure_cookies))
    {
        refuse("portal.origins needs an https webhooks.portal_url, because a frame keeps no other sign-in".to_owned());
    }
    if portal.name.as_ref().is_some_and(|name| !(1..=NAME_CHARS_MAX).contains(&name.trim().chars().count())) {
        refuse(format!("portal.name must have 1 to {NAME_CHARS_MAX} characters"));
    }
    if let Some(color) = portal.color.as_ref().filter(|_| portal.rgb().is_none()) {
        refuse(format!("portal.color must be # and six hexadecimal digits, like \"#0a7d55\", not {color:?}"));
    }
    let is_web = |url: &str| Url::parse(url).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
    if let Some(url) = portal.back_url.as_ref().filter(|url| !is_web(url)) {
        refuse(format!("portal.back_url must be like https://app.example.com/settings, not {url:?}"));
    }
}
