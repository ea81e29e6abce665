# shellcheck shell=bash
# Reads the code blocks of README and the manual. ROOT is the root of the repository.

# block PAGE KIND [HEADING]: prints the first code block of a page that is for KIND, or the first one behind the
# heading.
block() {
  sed -n "/^#* ${3:-}/,\$p" "$ROOT/$1" |
    awk -v fence="\`\`\`$2" 'inside && $0 == "```" { inside = 0; done = 1 } inside; !done && $0 == fence { inside = 1 }' | grep . ||
    { echo "$1 has no block for $2" >&2 && exit 1; }
}

# section PAGE HEADING: prints the code blocks between this heading and the next one, in their order. Each begins with a
# line that has the words behind its backticks, and ends with a zero byte.
section() {
  awk -v wanted="$2" '
    /^```/ { inside = !inside; if (found) { if (inside) print substr($0, 4); else printf "%c", 0 }; next }
    !inside && sub(/^#+ /, "") { found = $0 == wanted }
    found && inside' "$ROOT/$1"
}
