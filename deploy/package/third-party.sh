#!/bin/sh
# Prints the crates that are linked into the binary, followed by their licence files. Identical files appear once.
set -eu
cd "$(dirname "$0")/../.."
export LC_ALL=C

tree=$(${CARGO:-cargo} tree --quiet --locked --package ledgermq --edges normal,no-proc-macro --prefix none \
  --format '{p} {l}')
# The crates of this repository are printed with their path.
crates=$(echo "$tree" | sed '/ (\//d; s/ (\*)$//; s/ v/-/' | sort -u)

cat <<TEXT
The static ledgermq binary contains the GNU C Library (LGPL-2.1-or-later, https://www.gnu.org/software/libc/), the
Rust standard library (MIT OR Apache-2.0), and the following crates from crates.io.

$crates

serde_avro_fast has no licence file. It is used unmodified under the Mozilla Public License 2.0
(https://mozilla.org/MPL/2.0/), and its source code is at https://crates.io/crates/serde_avro_fast. It expands the
macros of serde_serializer_quick_unsupported (LGPL-3.0-only, https://crates.io/crates/serde_serializer_quick_unsupported).
TEXT

echo "$crates" | while read -r crate _; do
  for sources in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*; do
    [ ! -d "$sources/$crate" ] || find "$sources/$crate" -maxdepth 4 -type f \
      \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) ! -name '*.rs' | sort
  done
done | tr '\n' '\0' | xargs -0 -r sha256sum | awk '
  {
    path = substr($0, 67); name = path; sub(/.*\/registry\/src\/[^\/]*\//, "", name)
    if (!($1 in names)) { order[++count] = $1; paths[$1] = path }
    names[$1] = names[$1] "==> " name "\n"
  }
  END {
    if (!count) { print "no licence files found in the Cargo registry; run `cargo fetch`" > "/dev/stderr"; exit 1 }
    for (i = 1; i <= count; i++) {
      printf "\n%s\n", names[order[i]]
      while ((getline line < paths[order[i]]) > 0) print line
      close(paths[order[i]])
    }
  }'
