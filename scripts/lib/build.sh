# shellcheck shell=bash
# The two builds, each in the directory of its name in $CARGO_TARGET_DIR:
#
#   debug     compiles quickly, and has assertions and the feature `faults`. It links a prebuilt RocksDB if it can.
#   release   is optimised, and has RocksDB linked statically. Packages and benchmarks use it.

BUILD=debug

# Cargo chooses the features of libraries by the packages that are named together. So every command of a build names the
# same ones, and nothing is compiled twice. That is also why it names features that only the tests need.
DEBUG=(--locked --workspace --features "onceward-simulation/faults,onceward-client/axum,onceward-client/testing")
# The simulation needs a tokio whose clock can be stopped.
RELEASE=(--release --locked --workspace --exclude onceward-simulation)

# choose_build ARGUMENT…: sets BUILD to release if --release is among them, and ARGUMENTS to the others.
choose_build() {
  local argument
  ARGUMENTS=()
  for argument in "$@"; do
    if [ "$argument" = --release ]; then BUILD=release; else ARGUMENTS+=("$argument"); fi
  done
}

# rocksdb_crate LOCKFILE: prints the version of librocksdb-sys, which ends with a + and the version of RocksDB.
rocksdb_crate() { awk -F '"' '$2 == "librocksdb-sys" && /^name/ { getline; print $2 }' "$1"; }

# compiled_rocksdb LOCKFILE BUILD…: prints the directory in which one of these builds has compiled the RocksDB of the
# lock file. Fails if none has.
compiled_rocksdb() {
  local build library
  for build in "${@:2}"; do
    for library in "$CARGO_TARGET_DIR/$build"/build/librocksdb-sys/*/out/librocksdb.a; do
      # Cargo writes this file when the build script has succeeded.
      if grep -qsF "librocksdb-sys-$(rocksdb_crate "$1")" "${library%/out/*}/run/stdout"; then
        dirname "$library"
        return
      fi
    done
  done
  return 1
}

# use_prebuilt_rocksdb LOCKFILE: lets cargo link conda-forge's RocksDB in the version of the lock file. Fails if that
# can't be had, and with ROCKSDB_COMPILE=1.
use_prebuilt_rocksdb() {
  case ${ROCKSDB_COMPILE:-} in 1 | true) return 1 ;; esac
  local version flags
  version=$(rocksdb_crate "$1")
  version=${version#*+}
  # Its other variant brings a second allocator.
  from_conda "$CACHE/rocksdb-$version" "rocksdb=$version=*_default" >&2 || return
  unset ROCKSDB_STATIC
  export ROCKSDB_LIB_DIR="$CACHE/rocksdb-$version/lib"
  # The programs must find it in any environment. Unlike RUSTFLAGS, this variable takes a path with spaces.
  read -ra flags <<<"${RUSTFLAGS:-}"
  flags+=("-Clink-arg=-Wl,-rpath,$ROCKSDB_LIB_DIR")
  CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}")
  export CARGO_ENCODED_RUSTFLAGS
}

# in_build BUILD COMMAND…: runs a command in the repository, with the environment of that build.
in_build() (
  cd "$ROOT" || exit
  if ! { [ "$1" = debug ] && use_prebuilt_rocksdb Cargo.lock; } && ! compiled_rocksdb Cargo.lock "$1" >/dev/null; then
    have ccache || ! can_install || from_apt ccache >&2 || true
    warn "RocksDB is compiled from source, which takes ten minutes on two cores unless ccache has it"
    [ "$1" = release ] || warn "with micromamba, mamba or conda, this build can download it instead"
  fi
  "${@:2}"
)

# build PROGRAM…: builds these programs in $CARGO_TARGET_DIR/$BUILD.
build() {
  local options=("${RELEASE[@]}")
  case "$BUILD $*" in
    debug*) options=("${DEBUG[@]}") ;;
    *simulate*) options=(--release "${DEBUG[@]}") ;;
    *onceward-faults*) options+=(--features onceward-server/faults) ;;
  esac
  require_build_tools
  in_build "$BUILD" cargo build "${options[@]}" "${@/#/--bin=}"
}

# use_any_rocksdb LOCKFILE: lets a build outside of these two link a RocksDB that needs no compiling, if there is one.
use_any_rocksdb() {
  if ROCKSDB_LIB_DIR=$(compiled_rocksdb "$1" release debug); then
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
  else
    use_prebuilt_rocksdb "$1" || true
  fi
}
