# shellcheck shell=bash
# The group `go` of scripts/setup: the toolchain, and the libraries that the client for Go is tested with.

# unpack_from_sid DIR PACKAGE…: unpacks Go packages of Debian's unstable suite and those that they depend on, from the
# machine's first mirror. apt verifies them, but works in a directory of its own, so it installs nothing.
unpack_from_sid() {
  local state=$1/apt mirror package
  local apt=(apt-get -qq -o "Dir::State=$state" -o "Dir::State::status=$state/status" -o "Dir::Cache=$state"
    -o "Dir::Etc::SourceList=$state/sources.list" -o "Dir::Etc::SourceParts=$state/parts" -o "APT::Sandbox::User=$(id -un)")
  mkdir -p "$state"/{lists/partial,archives/partial,parts} && touch "$state/status" || return
  # shellcheck disable=SC2016 # apt fills this in.
  mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -v security | sed -n 1p) || return
  say "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" >"$state/sources.list"
  "${apt[@]}" update --error-on=any && "${apt[@]}" install --download-only --no-install-recommends "${@:2}" || return
  for package in "$state"/archives/go*.deb; do dpkg-deb --extract "$package" "$1" || return; done
  rm -r "$state"
}

# unpack_go DIR: unpacks the latest patch release of Go, and puts staticcheck beside it.
unpack_go() {
  unpack_from_sid "$1" "golang-$GO_VERSION-go" go-staticcheck && ln -s "usr/lib/go-$GO_VERSION/bin" "$1/bin" &&
    mv "$1/usr/bin/go-staticcheck" "$1/bin/staticcheck"
}
go_toolchain() {
  local dir=$CACHE/go-$GO_VERSION
  [ -n "${ONCEWARD_GO:-}" ] || install_once "$dir" "Go $GO_VERSION" unpack_go "$dir" || failed+=("Go (with apt, from Debian's mirror)")
}

# Unpacks the libraries, and makes a module that replaces each by its directory. As in Debian's own builds, a library is
# imported by the name of its directory, with or without its major version, and its requirements don't count.
go_libraries() {
  local sources=$GO_LIBRARIES/src directory module version
  unpack_from_sid "$GO_LIBRARIES" "${GO_PACKAGES[@]}" && cp -rL "$GO_LIBRARIES/usr/share/gocode/src" "$sources" || return
  for directory in "$sources"/github.com/*/*; do
    [ -n "$(find "$directory" -name go.mod)" ] || touch "$directory/go.mod"
    version=$(grep -soP '^module .*/\Kv\d+$' "$directory/go.mod") || continue
    [ -e "$directory/$version" ] || { cp -r "$directory" "$directory.copy" && mv "$directory.copy" "$directory/$version"; }
  done
  printf 'module libraries\ngo 1.22\n' >"$GO_LIBRARIES/go.mod"
  while read -r module; do
    version=$(awk '$1 == "go" { print $2 }' "$sources/$module/go.mod")
    is_at_least "${version:=1.16}" "$GO_VERSION" || version=$GO_VERSION
    printf 'module %s\ngo %s\n' "$module" "$version" >"$sources/$module/go.mod"
    [[ $module =~ [/.](v[0-9]+)$ ]] && version=${BASH_REMATCH[1]} || version=v0
    printf 'require %s %s.0.0\nreplace %s => ./src/%s\n' "$module" "$version" "$module" "$module" >>"$GO_LIBRARIES/go.mod"
  done < <(find "$sources" -name testdata -prune -o -name go.mod -printf '%P\n' | sed 's,/go.mod$,,')
  rm -r "${GO_LIBRARIES:?}/usr"
}
setup_go() {
  go_toolchain
  install_once "$GO_LIBRARIES" "the libraries for Go" go_libraries || failed+=("the libraries for Go (with apt, from Debian's mirror)")
}
