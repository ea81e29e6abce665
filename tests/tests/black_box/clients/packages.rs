//! Installing the client for Rust outside the checkout, and the git repository that all clients are installed from.

use std::{env, fs, os::unix::fs::symlink, path::PathBuf};

use tempfile::TempDir;
use tokio::process::Command;

use super::{ROOT, succeeds};

/// Creates a git repository with the clients and the workspace as they are in the checkout, committed or not.
pub async fn repository() -> TempDir {
    let repository = tempfile::tempdir().unwrap();
    let parts = ["Cargo.toml", "clients", "crates", "examples"];
    succeeds(Command::new("cp").arg("-r").args(parts).arg(repository.path()).current_dir(ROOT)).await;
    for command in
        ["init -q", "add .", "-c user.name=test -c user.email=test -c commit.gpgsign=false commit -qm clients"]
    {
        succeeds(Command::new("git").args(command.split(' ')).current_dir(repository.path())).await;
    }
    repository
}

pub fn url(repository: &TempDir) -> String {
    format!("file://{}", repository.path().display())
}

const PROGRAM: &str = r#"
    pub fn layer() -> Result<impl Clone, onceward_client::Error> {
        let onceward = onceward_client::Onceward::new(["http://localhost:4001"])?;
        Ok(onceward_client::middleware::RateLimit::new(&onceward, "100/minute"))
    }
"#;

#[tokio::test]
async fn the_client_for_rust_installs_from_its_package_and_from_a_git_url() {
    require!("git");
    // This directory caches the compiled libraries. Cargo keeps its clone of the repository in its home, so it gets a
    // separate home.
    let cache = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("outside");
    let real_home = env::var_os("CARGO_HOME").map_or_else(|| env::home_dir().unwrap().join(".cargo"), PathBuf::from);
    fs::create_dir_all(cache.join("home")).unwrap();
    for shared in ["registry", "config.toml"] {
        let _ = symlink(real_home.join(shared), cache.join("home").join(shared));
    }
    let cargo = || {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.env("CARGO_HOME", cache.join("home")).env("CARGO_TARGET_DIR", cache.join("target"));
        cargo.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false");
        cargo
    };
    let (repository, dir) = (repository().await, tempfile::tempdir().unwrap());
    succeeds(cargo().args(["package", "--package", "onceward-client", "--no-verify", "--allow-dirty"])).await;
    let name = format!("onceward-client-{}", env!("CARGO_PKG_VERSION"));
    let packed = cache.join(format!("target/package/{name}.crate"));
    succeeds(Command::new("tar").arg("-xf").arg(packed).current_dir(dir.path())).await;

    let project = dir.path().join("project");
    fs::create_dir_all(project.join("src")).unwrap();
    fs::write(project.join("src/lib.rs"), PROGRAM).unwrap();
    for source in [format!("path = '../{name}'"), format!("git = '{}'", url(&repository))] {
        let manifest = format!(
            "[package]\nname = 'project'\nedition = '2024'\n[dependencies]\nonceward-client = {{ {source}, features = ['axum'] }}"
        );
        fs::write(project.join("Cargo.toml"), manifest).unwrap();
        fs::copy(format!("{ROOT}/Cargo.lock"), project.join("Cargo.lock")).unwrap();
        succeeds(cargo().arg("check").current_dir(&project)).await;
    }
    fs::remove_dir_all(cache.join("home/git")).unwrap();
}

#[test]
fn the_clients_have_the_version_of_the_server() {
    let read = |file: &str| fs::read_to_string(format!("{}/clients/{file}", crate::docs::ROOT)).unwrap();
    let python: toml::Table = read("python/pyproject.toml").parse().unwrap();
    let javascript: serde_json::Value = serde_json::from_str(&read("js/package.json")).unwrap();
    let versions = [python["project"]["version"].as_str(), javascript["version"].as_str()];
    assert_eq!(versions, [Some(env!("CARGO_PKG_VERSION")); 2]);
    assert!(read("js/src/copies.js").contains(concat!("onceward-client ", env!("CARGO_PKG_VERSION"))));
}
