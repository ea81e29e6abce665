# shellcheck shell=bash
# The build of releases: onceward with profile-guided and link-time optimisation. It compiles everything twice more, in
# $CARGO_TARGET_DIR/pgo: once to count what the benchmark runs, and once with those counts.

llvm_version() { rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p'; }

# Prints the path of llvm-profdata in the version of the compiler's LLVM. Fails if there is none.
profdata() { PATH="$(rustc --print target-libdir)/../bin:$CACHE/llvm-$(llvm_version)/bin" command -v llvm-profdata; }

# build_with NAME FLAG…: builds onceward with these flags of rustc, and prints its path.
build_with() (
  local directory="$CARGO_TARGET_DIR/pgo/$1" host flags
  host=$(rustc --print host-tuple)
  read -ra flags <<<"${RUSTFLAGS:-}"
  # The mapped files of the training have no room for profiles of values.
  flags+=(-Cllvm-args=-disable-vp "${@:2}")
  use_any_rocksdb Cargo.lock
  # clang would be given the flags too, and its LLVM has other profiles. --target keeps them from build scripts.
  CC=gcc RUSTC_WRAPPER="$ROOT/scripts/lib/lto" CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}") \
    cargo build "${RELEASE[@]}" --bin onceward --target "$host" --target-dir "$directory" || exit
  say "$directory/$host/release/onceward"
)

# train PROGRAM PROFILE. The keys, sizes and connections differ from those of docs/performance.md.
train() (
  counts=$(mktemp -d)
  trap 'rm -rf "$counts"' EXIT
  # With %c, the counters are mapped to the file, because a node never runs the exit handler that would write them.
  local bench=(env ONCEWARD_BIN="$1" LLVM_PROFILE_FILE="$counts/%p%c.profraw"
    "$CARGO_TARGET_DIR/release/onceward-bench" --rounds 1 --seconds 2 --connections 24 --keys 30000)
  "${bench[@]}" many-keys two-shards all-denied batches pairs replays --body-bytes 400
  "${bench[@]}" pairs replays --body-bytes 4000
  "${bench[@]}" plans edge webhooks webhooks-received --buckets 30000 --endpoints 10
  "$(profdata)" merge --output "$2" "$counts"
)

# Builds that program, and sets OPTIMISED to its path.
build_with_pgo() {
  local counting profile
  profdata >/dev/null || die "llvm-profdata is missing. To install it, run: scripts/setup pgo"
  BUILD=release build onceward onceward-bench
  step "building a program that counts"
  counting=$(in_build release build_with counting -Cprofile-generate -Cllvm-args=-runtime-counter-relocation)
  # A new name makes cargo compile the libraries again.
  profile="$CARGO_TARGET_DIR/pgo/$(sha256sum <"$counting" | cut -c -16).profdata"
  if [ ! -e "$profile" ]; then
    step "training"
    rm -rf "$CARGO_TARGET_DIR"/pgo/{*.profdata,optimised}
    train "$counting" "$profile" >/dev/null
  fi
  step "building with the profile"
  # shellcheck disable=SC2034 # The calling script reads it.
  OPTIMISED=$(in_build release build_with optimised "-Cprofile-use=$profile" -Cembed-bitcode=yes -Clto=fat)
}
