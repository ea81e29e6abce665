//! `[backup]`: the schedule of backups, and how to reach their storage.

use std::path::{Path, PathBuf, absolute};

use onceward_dispatch::OutboundProxy;
use url::Url;

use crate::{
    Settings,
    schema::{InvalidSetting, Secret, section},
};

section! {
    BackupSettings {
        /// A directory or `s3://bucket/prefix`. `None`: this node takes no scheduled backups.
        to: Option<String> = None;
        every_s: u32 = 3_600, in 1..=31_536_000;
        /// This many scheduled backups of this cluster stay.
        keep: u32 = 24, in 1..=10_000;
        /// The status and the console say so if the cluster has never had a backup.
        warn_if_none: bool = true;
        /// A backup through this node reads rows no faster than this.
        bytes_per_s: u64 = 32 << 20, in 1 << 20..=16 << 30;
        s3_endpoint: Option<String> = None;
        s3_region: Option<String> = None;
        /// A PEM file with CAs that the store may have, besides the public and the system's ones.
        s3_ca: Option<PathBuf> = None;
        /// Without keys in the environment, the node may ask for the credentials of its machine's or pod's role.
        s3_role: bool = false;
        /// Requests to the store go through this proxy. Its URL may have a password.
        s3_proxy: Option<Secret> = None;
        /// The bucket's name is in the host instead of the path.
        s3_virtual_hosted: bool = false;
    }
}

pub(crate) fn check_backup(settings: &Settings, errors: &mut Vec<InvalidSetting>) {
    let mut refuse = |what: &str| errors.push(InvalidSetting(what.to_owned()));
    let is_in =
        |inner: &str, outer: &Path| absolute(inner).is_ok_and(|it| absolute(outer).is_ok_and(|o| it.starts_with(o)));
    match settings.backup.to.as_deref() {
        Some(to) if to.strip_prefix("s3://").is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/')) => {}
        Some(to) if to.is_empty() || to.contains("://") => {
            refuse("backup.to must be a directory, or like \"s3://bucket/prefix\"")
        }
        Some(to) if is_in(to, &settings.node.data_dir) => {
            refuse("backup.to is inside node.data_dir, so it would be lost with it: name a directory on another disk");
        }
        _ => {}
    }
    let is_url = |text: &str| Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
    if settings.backup.s3_endpoint.as_deref().is_some_and(|endpoint| !is_url(endpoint)) {
        refuse("backup.s3_endpoint must be a URL like \"https://s3.example.com:9000\"");
    }
    if settings.backup.s3_proxy.as_ref().is_some_and(|proxy| OutboundProxy::parse(proxy.reveal()).is_none()) {
        refuse("backup.s3_proxy must be like http://proxy.example:3128 or socks5://user:password@proxy.example:1080");
    }
}
