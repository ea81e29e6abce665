# shellcheck shell=bash
# Lets several clones take turns at one target directory. Cargo compiles only what is newer than its last build, so an
# older clone would get the other one's program, and a new one would compile everything.

# This has the files that cargo saw last, with their times. Its file .clone says which clone they came from.
SOURCES="$CARGO_TARGET_DIR/sources"

list_sources() {
  git ls-files -z --cached --others --exclude-standard 2>/dev/null ||
    find Cargo.toml cluster crates docs examples fuzz tests -type f -not -path '*/local/data/*' -print0
}

copy_sources() {
  mkdir -p "$SOURCES"
  # Git also lists deleted files.
  list_sources | xargs -0 cp --parents --update --preserve=timestamps --target-directory "$SOURCES" 2>/dev/null || true
}

# Says whether the file compiles to the same code as the last clone's. A file that names CARGO_MANIFEST_DIR or
# CARGO_MANIFEST_PATH counts as changed, because cargo doesn't compile again when only these change.
compiles_the_same() {
  cmp -s "$1" "$SOURCES/$1" && { [[ $1 != *.rs ]] || ! grep -q CARGO_MANIFEST_ "$1"; }
}

# If another clone was built last, gives the files here the times that they would have if that one had been edited.
# It does the same for a file that was replaced by an older one.
date_sources() {
  local file last clone
  # The inode and its birth time tell apart clones that have had the same path.
  clone=$(LC_ALL=C stat -c '%i %.9W %n' "$(pwd -P)")
  last=$(cat "$SOURCES/.clone" 2>/dev/null) || true
  while IFS= read -rd '' file; do
    [[ ${last:-$clone} != "$clone" || $file -ot $SOURCES/$file ]] || continue
    if compiles_the_same "$file"; then touch -r "$SOURCES/$file" "$file"; else touch -c "$file"; fi
  done < <(list_sources)
  copy_sources
  [ "$last" = "$clone" ] || say "$clone" >"$SOURCES/.clone"
}

# with_sources COMMAND…: sets the files' times, and runs a command that compiles them. It copies them to $SOURCES
# before and after, because they may be edited meanwhile.
with_sources() (
  date_sources
  trap copy_sources EXIT
  "$@"
)
