#!/bin/sh
# Installs or upgrades LedgerMQ from the unpacked tarball into /usr/local. Run it as root.
# Existing files in /etc/ledgermq are kept, and no service is enabled, started or restarted.
set -eu
cd "$(dirname "$0")"
umask 022
[ "$(id -u)" = 0 ] || {
  echo "install.sh must run as root. bin/ledgermq also works without an installation." >&2
  exit 1
}

getent group ledgermq >/dev/null || groupadd --system ledgermq
getent passwd ledgermq >/dev/null ||
  useradd --system --gid ledgermq --home-dir /var/lib/ledgermq --shell /usr/sbin/nologin ledgermq

# `install` replaces a running binary, and follows directories that are links, such as /usr/local/share/man.
install -D -m 0755 bin/ledgermq /usr/local/bin/ledgermq
find lib share -type f | while read -r file; do
  install -D -m 0644 "$file" "/usr/local/$file"
done

# The broker may create broker.toml.rosters here. The sticky bit keeps it from replacing root's files.
install -d -o root -g ledgermq -m 1775 /etc/ledgermq
for file in etc/ledgermq/*; do
  [ -e "/$file" ] || install -m 0644 "$file" "/$file"
done

if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
fi
echo "Installed $(bin/ledgermq --version). To start a broker: systemctl enable --now ledgermq-broker"
echo "To create a new cluster, then run once: sudo -u ledgermq ledgermq init --config /etc/ledgermq/broker.toml"
