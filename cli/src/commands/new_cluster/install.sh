#!/bin/sh
# Installs the files of this folder in /etc/ledgermq, and starts the broker. Run it as root on the node that the folder
# is named after, once the LedgerMQ package is installed.
set -eu
cd "$(dirname "$0")"
target=/etc/ledgermq
files="access-key cluster-secret first-administrator tls.pem tls.key ca.pem"

fail() {
  echo "install.sh: $1. Nothing was changed." >&2
  exit 1
}

[ "$(id -u)" = 0 ] || fail "run it as root"
getent group ledgermq >/dev/null || fail "install the LedgerMQ package first"
for file in $files; do
  [ -f "$file" ] || fail "$file is missing in this folder"
  [ ! -e "$target/$file" ] || cmp -s "$file" "$target/$file" || fail "$target/$file exists and differs"
done
if ! cmp -s broker.toml "$target/broker.toml"; then
  [ -z "$(ls -A /var/lib/ledgermq/data 2>/dev/null)" ] ||
    fail "a broker has run here with another configuration; stop it, and move /var/lib/ledgermq/data away"
  [ ! -e "$target/broker.toml.previous" ] || fail "$target/broker.toml differs, and broker.toml.previous exists"
  [ ! -e "$target/broker.toml" ] || mv "$target/broker.toml" "$target/broker.toml.previous"
fi

for file in $files broker.toml; do
  install -m 0640 -o root -g ledgermq "$file" "$target/$file"
done
systemctl enable --quiet ledgermq-broker
systemctl start ledgermq-broker
echo "$(basename "$PWD"): the broker runs"
