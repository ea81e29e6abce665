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
case ${ONCEWARD_LIGHT_BUILD:-0} in
  0) ;;
  1) DEBUG+=(--config "$ROOT/.config/light-build.toml") RELEASE+=(--config "$ROOT/.config/light-build.toml") ;;
  *) die "ONCEWARD_LIGHT_BUILD must be 0 or 1" ;;
esac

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
    for library in "$CARGO_TARGET_DIR/$build"/build/librocksdb-sys-*/out/librocksdb.a; do
      [[ ${ONCEWARD_LIGHT_BUILD:-0} == 1 || ! -e ${library%/*}/light ]] || continue
      # Cargo writes the file `output` when the build script has succeeded.
      if grep -qsF "librocksdb-sys-$(rocksdb_crate "$1")" "${library%/out/*}/output"; then
        dirname "$library"
        return
      fi
    done
  done
  return 1
}

# Installs what every build needs. libclang reads RocksDB's header.
require_build_tools() {
  require_rust
  local missing=()
  have_cxx c++ || missing+=(g++)
  have_libclang || missing+=(libclang-dev)
  have curl || missing+=(curl)
  [ "${#missing[@]}" -eq 0 ] || require_packages "${missing[@]}"
}

# use_prebuilt_rocksdb LOCKFILE: lets cargo link conda-forge's RocksDB in the version of the lock file. Fails if that
# can't be had, and with ROCKSDB_COMPILE=1.
use_prebuilt_rocksdb() {
  case ${ROCKSDB_COMPILE:-} in 1 | true) return 1 ;; esac
  local version flags
  version=$(rocksdb_crate "$1")
  version=${version#*+}
  # Its other variant brings a second allocator.
  from_conda "$CARGO_TARGET_DIR/rocksdb-$version" "rocksdb=$version=*_default" || return
  unset ROCKSDB_STATIC
  export ROCKSDB_LIB_DIR="$CARGO_TARGET_DIR/rocksdb-$version/lib"
  # The programs must find it in any environment. Unlike RUSTFLAGS, this variable takes a path with spaces.
  read -ra flags <<<"${RUSTFLAGS:-}"
  flags+=("-Clink-arg=-Wl,-rpath,$ROCKSDB_LIB_DIR")
  CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}")
  export CARGO_ENCODED_RUSTFLAGS
}

# Lets cargo compile RocksDB. With ccache, both builds share that work.
use_rocksdb_sources() {
  have_cxx clang++ || require_packages clang
  have ccache || ! can_install || require_packages ccache
  unset ROCKSDB_LIB_DIR
  # The path of this copy is the same for every checkout, so a new one doesn't compile RocksDB again.
  export CC=clang CXX="$CARGO_TARGET_DIR/cxx"
  ! have ccache || CC="ccache clang"
  # Otherwise RocksDB computes its checksums in software. Only x86-64 reads this variable.
  ! grep -qsw sse4_2 /proc/cpuinfo || export CXXFLAGS_x86_64_unknown_linux_gnu=-msse4.2
  cmp -s "$ROOT/scripts/cxx" "$CXX" || install -D "$ROOT/scripts/cxx" "$CXX"
}

# in_build BUILD COMMAND…: runs a command in the repository, with the environment of that build.
in_build() (
  cd "$ROOT" || exit
  if [ "$1" = release ] || ! use_prebuilt_rocksdb Cargo.lock; then
    use_rocksdb_sources
    if ! compiled_rocksdb Cargo.lock debug release >/dev/null; then
      warn "RocksDB is compiled from source, which takes five to ten minutes on two cores"
      [ "$1" = release ] || warn "with micromamba, mamba or conda, this build can download it instead"
    fi
  fi
  with_sources "${@:2}"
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
    use_prebuilt_rocksdb "$1" || use_rocksdb_sources
  fi
}
