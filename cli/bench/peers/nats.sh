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
leader() { request "$1" '' | sed -n 's/.*"leader":"n\([123]\)".*/\1/p' | grep .; }
stream() {
  local batches='"allow_atomic":true,"allow_batched":true'
  request "STREAM.CREATE.$1" '{"name":"'"$1"'","subjects":["'"$1"'"],"storage":"file","num_replicas":3,'"$batches"'}' |
    grep -v '"error"' >&2
}

version=2.15.3
bin=$TOOLS/nats-$version
case $1 in
prepare)
  if [ ! -x "$bin/nats-server" ]; then
    command -v go >/dev/null || { echo "install Go" >&2; exit 1; }
    CGO_ENABLED=0 GOBIN=$bin go install "github.com/nats-io/nats-server/v2@v$version" >&2
  fi
  echo "$version"
  ;;
node)
  if [ "$SYNC" = 0 ]; then interval=; else interval='sync_interval: always'; fi
  cat >"n$2.conf" <<END
server_name: n$2
listen: "127.0.0.1:$((PORT + 10 * $2))"
jetstream {
  store_dir: n$2
  $interval
}
cluster {
  name: bench
  listen: "127.0.0.1:$((PORT + 10 * $2 + 1))"
  routes: ["nats://127.0.0.1:$((PORT + 11))", "nats://127.0.0.1:$((PORT + 21))", "nats://127.0.0.1:$((PORT + 31))"]
}
END
  exec "$bin/nats-server" --config "n$2.conf"
  ;;
topic)
  stream bench
  ;;
partitions)
  for index in 0 1 2 3 4 5; do
    stream "bench-$index"
    leader "STREAM.INFO.bench-$index"
  done
  ;;
path) # PREFETCH ACK_POLICY
  stream bench-path
  consumer='"durable_name":"readers","deliver_subject":"delivered.bench-path","ack_policy":"'$3'","max_ack_pending":'$2
  request CONSUMER.CREATE.bench-path.readers '{"stream_name":"bench-path","config":{'"$consumer"'}}' |
    grep -v '"error"' >&2
  # A consumer elects its own leader. On the node of the stream's leader, its messages need no further hop.
  node=$(leader STREAM.INFO.bench-path)
  if [ "$(leader CONSUMER.INFO.bench-path.readers)" != "$node" ]; then
    request CONSUMER.LEADER.STEPDOWN.bench-path.readers '{"placement":{"preferred":"n'"$node"'"}}' >&2
    exit 1
  fi
  echo "$node"
  ;;
leader)
  leader STREAM.INFO.bench
  ;;
esac
