#!/usr/bin/env bash
# NATS JetStream: a stream in files with three replicas. The commands are in README.md.
set -euo pipefail
cd "$DIR"

# One request to JetStream's API; prints the answer.
request() {
  local line
  exec 3<>"/dev/tcp/127.0.0.1/$((PORT + 10))"
  printf 'CONNECT {"verbose":false}\r\nSUB answer 1\r\nPUB %s answer %d\r\n%s\r\n' "\$JS.API.$1" "${#2}" "$2" >&3
  while read -r -t 3 line <&3; do
    if [[ $line == '{'* ]]; then
      echo "$line"
      return
    fi
  done
  return 1
}

PATH=$PATH:/usr/sbin
case $1 in
prepare)
  command -v nats-server >/dev/null || { echo "install the package nats-server" >&2; exit 1; }
  nats-server --version | sed 's/.*v//'
  ;;
node)
  exec nats-server --name "n$2" --addr 127.0.0.1 --port $((PORT + 10 * $2)) --jetstream --store_dir "n$2" \
    --cluster_name bench --cluster "nats://127.0.0.1:$((PORT + 10 * $2 + 1))" \
    --routes "nats://127.0.0.1:$((PORT + 11)),nats://127.0.0.1:$((PORT + 21)),nats://127.0.0.1:$((PORT + 31))"
  ;;
topic)
  request STREAM.CREATE.bench '{"name":"bench","subjects":["bench"],"storage":"file","num_replicas":3}' |
    grep -v '"error"'
  ;;
leader)
  request STREAM.INFO.bench '' | sed -n 's/.*"leader":"n\([123]\)".*/\1/p' | grep .
  ;;
esac
