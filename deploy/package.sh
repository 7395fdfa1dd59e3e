#!/bin/sh
# Makes a .deb, a tarball and SHA256SUMS from a static binary, and prints their paths.
#
#   deploy/package.sh                           build with the release profile, and write to target/packages
#   PROFILE=quick deploy/package.sh             build with another Cargo profile
#   BINARY=path/to/ledgermq deploy/package.sh   package this binary, which must run on this machine
#
#   OUT=directory       where the packages are written
#   VERSION=1.2.3       default: the binary's version, with the time and the hash of its commit
#   MAINTAINER=...      the Maintainer field of the .deb, as `Name <address>`
#   COMPRESSION=1       the gzip level, from 1 to 9
#
# Needs what static-binary.sh needs, and dpkg-deb. A dynamically linked BINARY also needs dpkg-dev.
set -eu
umask 022
export LC_ALL=C
deploy=$(cd "$(dirname "$0")" && pwd)
top=$(dirname "$deploy")
out=${OUT:-${CARGO_TARGET_DIR:-$top/target}/packages}
level=${COMPRESSION:-9}
maintainer=${MAINTAINER:-LedgerMQ maintainers <ledgermq@example.org>}

fail() {
  echo "package.sh: $*" >&2
  exit 1
}
[ $# = 0 ] || fail "takes no arguments; the top of this file lists its environment variables"
command -v dpkg-deb >/dev/null || fail "dpkg-deb is missing; install the package dpkg"
case $level in [1-9]) ;; *) fail "COMPRESSION=$level: must be between 1 and 9" ;; esac
[ -z "${VERSION:-}" ] || echo "$VERSION" | grep -Eqx '[0-9][A-Za-z0-9.+~]*' ||
  fail "VERSION=$VERSION: must start with a digit, and contain only letters, digits, '.', '+' and '~'"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM

# The files of both packages, in the layout of the tarball.
tree=$work/tree
binary=$tree/bin/ledgermq
doc=$tree/share/doc/ledgermq
mkdir -p "$tree/bin" "$doc/deploy" "$tree/share/bash-completion/completions" "$tree/share/zsh/site-functions" \
  "$tree/share/fish/vendor_completions.d"
"$deploy/static-binary.sh" "$binary"

reported=$("$binary" --version) || fail "the binary does not run on this machine"
commit=$(echo "$reported" | sed -n 's/^ledgermq [^ ]* (commit \([A-Za-z0-9]*\).*)$/\1/p')
[ -n "$commit" ] || fail "the binary reports '$reported', which is not a version of ledgermq with a commit"
# Time stamps come from the commit, so that one binary always gives the same packages.
: "${SOURCE_DATE_EPOCH:=$(git -C "$top" log -1 --format=%ct "$commit" -- 2>/dev/null || date +%s)}"
export SOURCE_DATE_EPOCH
version=${VERSION:-$(echo "$reported" | cut -d' ' -f2)+$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y%m%d.%H%M%S).$commit}

"$binary" completions bash >"$tree/share/bash-completion/completions/ledgermq"
"$binary" completions zsh >"$tree/share/zsh/site-functions/_ledgermq"
"$binary" completions fish >"$tree/share/fish/vendor_completions.d/ledgermq.fish"
"$binary" man "$tree/share/man/man1"
gzip -9n "$tree"/share/man/man1/*
install -D -m 0644 -t "$tree/lib/systemd/system" "$deploy"/systemd/*.service
for process in broker nameserver gateway; do
  install -D -m 0644 -t "$tree/etc/ledgermq" "$deploy/systemd/$process.toml"
  "$binary" config check "$tree/etc/ledgermq/$process.toml" >/dev/null ||
    fail "the binary rejects deploy/systemd/$process.toml; build it from this checkout"
done
cp -R "$top/README.md" "$top/CHANGELOG.md" "$top/docs" "$deploy/systemd/broker.cluster.toml" "$doc"
cp -R "$deploy/nginx" "$deploy/prometheus" "$deploy/grafana" "$doc/deploy"
"$deploy/package/third-party.sh" >"$doc/THIRD-PARTY"
chmod -R u=rwX,go=rX "$tree"

# The .deb.
root=$work/deb
architecture=$(dpkg --print-architecture)
deb=ledgermq_${version}_$architecture.deb
mkdir -p "$root/DEBIAN" "$root/usr"
cp -Rl "$tree/bin" "$tree/share" "$root/usr"
cp -Rl "$tree/etc" "$tree/lib" "$root"
mv "$root/usr/share/zsh/site-functions" "$root/usr/share/zsh/vendor-completions"
install -D -m 0644 "$deploy/package/needrestart.conf" "$root/etc/needrestart/conf.d/ledgermq.conf"
install -D -m 0644 "$deploy/package/lintian-overrides" "$root/usr/share/lintian/overrides/ledgermq"
install -m 0755 -t "$root/DEBIAN" "$deploy/package/postinst" "$deploy/package/prerm" "$deploy/package/postrm"
cat >"$root/usr/share/doc/ledgermq/copyright" <<TEXT
Copyright $(date -u -d "@$SOURCE_DATE_EPOCH" +%Y) the LedgerMQ authors.

LedgerMQ is licensed under the Apache License, Version 2.0:
see /usr/share/common-licenses/Apache-2.0.

/usr/share/doc/ledgermq/THIRD-PARTY has the licences of its libraries.
TEXT
gzip -9n >"$root/usr/share/doc/ledgermq/changelog.gz" <<TEXT
ledgermq ($version) unstable; urgency=medium

  * Build of commit $commit.

 -- $maintainer  $(date -u -R -d "@$SOURCE_DATE_EPOCH")
TEXT
depends=passwd
if ldd "$binary" 2>/dev/null | grep -q ' => '; then
  echo "package.sh: the binary is dynamically linked, so the packages need this machine's libraries" >&2
  mkdir "$work/debian"
  : >"$work/debian/control"
  libraries=$(cd "$work" && dpkg-shlibdeps -O "$root/usr/bin/ledgermq")
  depends="$depends, ${libraries#shlibs:Depends=}"
fi
cat >"$root/DEBIAN/control" <<TEXT
Package: ledgermq
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $(find "$root" -printf '%s\n' | awk '{ kib += int(($1 + 1023) / 1024) } END { print kib }')
Depends: $depends
Section: net
Priority: optional
Description: RocketMQ-compatible message broker that replicates with Raft
 LedgerMQ acknowledges a message only after a majority of its replicas has
 synced it to disk. This package contains the broker, the nameserver, the
 gateway and the command-line tools, with systemd units that are not enabled.
TEXT
(
  cd "$root"
  find etc -type f | sort | sed 's|^|/|' >DEBIAN/conffiles
  find lib usr -type f -exec md5sum {} + | sort -k 2 >DEBIAN/md5sums
)
dpkg-deb --root-owner-group -Zgzip "-z$level" --build "$root" "$work/$deb" >/dev/null

# The tarball.
name=ledgermq-$version-linux-$(uname -m)
sed -i 's|=/usr/bin/ledgermq |=/usr/local/bin/ledgermq |' "$tree"/lib/systemd/system/*
install -m 0755 "$deploy/package/install.sh" "$tree"
install -m 0644 "$top/LICENSE" "$tree"
install -m 0644 "$top/LICENSE" "$doc"
mv "$tree" "$work/$name"
tar --create --file "$work/$name.tar.gz" --directory "$work" --use-compress-program "gzip -n -$level" \
  --sort=name --owner=0 --group=0 --numeric-owner --mtime "@$SOURCE_DATE_EPOCH" "$name"

(cd "$work" && sha256sum "$deb" "$name.tar.gz" >SHA256SUMS)
mkdir -p "$out"
for file in "$deb" "$name.tar.gz" SHA256SUMS; do
  mv "$work/$file" "$out"
  echo "$out/$file"
done
