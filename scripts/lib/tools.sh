# shellcheck shell=bash
# Finds the tools that scripts/setup has installed, and installs those that scripts/run and scripts/test can't do without.

RUST_MIN=1.100
GO_VERSION=1.27
# Downloads, which all checkouts share.
CACHE="${XDG_CACHE_HOME:-$HOME/.cache}/onceward"
# The libraries that the client for Go is tested with. They come from Debian's unstable suite, so that no Go proxy is needed.
GO_PACKAGES=(golang-github-{gin-gonic-gin,labstack-echo,jackc-pgx-v5,jmoiron-sqlx,lib-pq}-dev golang-gorm-{gorm,driver-postgres}-dev)
# shellcheck disable=SC2034 # The scripts use it.
GO_LIBRARIES="$CACHE/go-$GO_VERSION-libraries-$(cksum <<<"${GO_PACKAGES[*]}" | cut -d ' ' -f 1)"
# shellcheck disable=SC2034 # The scripts use it.
LATEST="$CACHE/latest"

# pinned FILE: prints the directory for the packages that this file pins. Checkouts with other pins get another one.
pinned() { say "$CACHE/pinned/$(sha256sum <"$ROOT/$1" | cut -c -16)"; }

# export_pinned VARIABLE FILE [SUFFIX]: sets an unset variable to a path in that directory, if its packages are installed.
export_pinned() { [[ -n ${!1:-} || ! -e $(pinned "$2")/installed ]] || export "$1=$(pinned "$2")${3:-}"; }

find_tools() {
  local dir
  for dir in ~/.cargo/bin /usr/sbin /usr/lib/postgresql/*/bin "$CACHE"/programs/*/bin "$(pinned tests/sdk/envoy.txt)/envoy/_bin"; do
    [[ ! -d $dir || :$PATH: == *":$dir:"* ]] || PATH+=":$dir"
  done
  [[ -n ${ONCEWARD_GO:-} || ! -e $CACHE/go-$GO_VERSION/installed ]] || export ONCEWARD_GO="$CACHE/go-$GO_VERSION/bin/go"
  export_pinned ONCEWARD_SDK_PYTHON tests/sdk/requirements.txt /bin/python
  export_pinned ONCEWARD_SDK_JAVASCRIPT tests/sdk/package-lock.json
  export_pinned ONCEWARD_GENERATOR tests/languages/requirements.txt /openapi_generator_cli/openapi-generator.jar
  export_pinned ONCEWARD_AUDITWHEEL cluster/package/requirements.txt /bin/auditwheel
  export_pinned ONCEWARD_BENCH_PYTHON crates/bench/apps/requirements.txt /bin/python
  export_pinned ONCEWARD_BENCH_JAVASCRIPT crates/bench/apps/package-lock.json
}

# need GROUP TOOL…: exits if one of these programs or variables is missing, and names the group of scripts/setup.
need() {
  local tool
  for tool in "${@:2}"; do
    have "$tool" || printenv "$tool" >/dev/null || die "$tool is missing. To install it, run: scripts/setup $1"
  done
}

as_root() { if [ "$(id -u)" -eq 0 ]; then "$@"; else sudo -n "$@"; fi; }
can_install() { have apt-get && as_root true 2>/dev/null; }

# from_apt PACKAGE…: installs Debian's packages, or says how to.
from_apt() {
  have apt-get || { warn "please install these packages (the names are Debian's): $*" && return 1; }
  can_install || { warn "please run: sudo apt-get install --no-install-recommends $*" && return 1; }
  step "installing $* with apt"
  as_root apt-get update -q >/dev/null || warn "apt-get update failed; trying with the existing package lists"
  # RUNLEVEL and SYSTEMD_OFFLINE keep the packages from starting their services.
  as_root env DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 SYSTEMD_OFFLINE=1 \
    apt-get install -y -q --no-install-recommends "$@" >/dev/null
}

# install_once DIR WHAT COMMAND…: runs a command that fills this directory, unless it has succeeded before.
install_once() {
  [ ! -e "$1/installed" ] || return 0
  mkdir -p "$(dirname "$1")"
  {
    flock 9
    [ -e "$1/installed" ] || { step "installing $2 in $1" && rm -rf "$1" && "${@:3}" && touch "$1/installed"; }
  } 9>"$1.lock"
}

# from_conda DIR PACKAGE…: installs packages of conda-forge. Fails without micromamba, mamba or conda.
from_conda() {
  local manager
  # In many shells, these are functions, and only the variables name the programs.
  for manager in micromamba mamba conda "${MAMBA_EXE:-}" "${CONDA_EXE:-}"; do
    have "$manager" || continue
    install_once "$1" "${*:2}" "$manager" create -q -y -p "$1" --override-channels -c conda-forge "${@:2}"
    break
  done
  [ -e "$1/installed" ]
}

# from_crates DIR CRATE@VERSION: compiles a program.
from_crates() {
  install_once "$1" "$2" env -u CARGO_TARGET_DIR cargo install --locked --debug --config profile.dev.debug=false --root "$1" "$2"
}

# is_at_least LEAST VERSION
is_at_least() { printf '%s\n' "$1" "$2" | sort --check=quiet --version-sort; }

require_rust() {
  if ! have cargo || ! have rustc; then
    die "Rust $RUST_MIN or newer is needed, and this script does not install it. With rustup:
  curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh
then open a new shell and run this again."
  fi
  local version
  version=$(rustc --version | awk '{ print $2 }')
  is_at_least "$RUST_MIN" "$version" ||
    die "rustc $version is too old: Rust $RUST_MIN or newer is needed. With rustup: rustup update stable"
}

# libclang-cpp is another library, which bindgen can't use.
have_libclang() {
  [ -n "${LIBCLANG_PATH:-}" ] || grep -qE 'libclang(-[0-9.]+)?\.so' < <(
    ldconfig -p 2>/dev/null || true
    printf '%s\n' /usr/lib/llvm-*/lib/libclang* /usr/lib*/libclang*
  )
}

# Installs what every build needs. libclang reads RocksDB's header.
require_build_tools() {
  require_rust
  local missing=()
  printf '#include <vector>\nint main() {}\n' | ${CXX:-c++} -x c++ -o /dev/null - 2>/dev/null || missing+=(g++)
  have_libclang || missing+=(libclang-dev)
  have curl || missing+=(curl)
  [ "${#missing[@]}" -eq 0 ] || from_apt "${missing[@]}"
}

# Installs cargo-nextest, unless there is a version that reads .config/nextest.toml.
require_nextest() {
  local least=0.9.114
  ! is_at_least "$least" "$(cargo-nextest --version 2>/dev/null | awk 'NR == 1 { print $2 }')" || return 0
  from_conda "$CACHE/nextest-$least" "cargo-nextest>=$least" || from_crates "$CACHE/nextest-$least" "cargo-nextest@$least"
  PATH="$CACHE/nextest-$least/bin:$PATH"
}
