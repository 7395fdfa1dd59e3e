#!/usr/bin/env bash
# RabbitMQ: a quorum queue with three replicas. The commands are in README.md.
set -euo pipefail
cd "$DIR"

version=4.2.5
prefix=$TOOLS/rabbitmq-$version
if [ "$1" = prepare ]; then
  if [ ! -x "$prefix/bin/rabbitmq-server" ]; then
    command -v micromamba >/dev/null || { echo "install micromamba" >&2; exit 1; }
    micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge \
      "rabbitmq-server=$version" >&2
  fi
  echo "$version"
  exit
fi

# The programs behind conda-forge's wrappers, which would change the working and the home directory.
bin=$prefix/lib/rabbitmq/sbin
PATH=$prefix/bin:$PATH
export HOME=$DIR ERL_EPMD_PORT=$PORT ERL_EPMD_ADDRESS=127.0.0.1 RABBITMQ_CONF_ENV_FILE=/dev/null LC_ALL=C.UTF-8
export RABBITMQ_CTL_ERL_ARGS='-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}'
control() { "$bin/rabbitmqctl" --quiet --node n1@localhost "$@"; }
queue() {
  control eval 'rabbit_amqqueue:declare({resource, <<"/">>, queue, <<"'"$1"'">>}, true, false,
    [{<<"x-queue-type">>, longstr, <<"quorum">>}'"${2:-}"'], none, <<"bench">>).'
}
leader() { control list_queues name leader | sed -n "s/^$1\tn\([123]\)@.*/\1/p" | grep .; }

case "$*" in
'node 0')
  (umask 077 && od -An -N16 -tx1 /dev/urandom | tr -d ' \n' >.erlang.cookie)
  [ -e plugins ] || echo '[].' >plugins
  {
    echo 'cluster_formation.peer_discovery_backend = classic_config'
    for node in 1 2 3; do echo "cluster_formation.classic_config.nodes.$node = n$node@localhost"; done
  } >rabbitmq.conf
  exec epmd
  ;;
node*)
  export RABBITMQ_NODENAME=n$2@localhost RABBITMQ_NODE_IP_ADDRESS=127.0.0.1
  export RABBITMQ_NODE_PORT=$((PORT + 10 * $2)) RABBITMQ_DIST_PORT=$((PORT + 10 * $2 + 1))
  export RABBITMQ_MNESIA_BASE=$DIR/n$2 RABBITMQ_LOG_BASE=$DIR RABBITMQ_CONFIG_FILE=$DIR/n$2.conf
  cp rabbitmq.conf "n$2.conf"
  if grep -q mqtt plugins; then
    echo "mqtt.listeners.tcp.1 = 127.0.0.1:$((PORT + 10 * $2 + 2))" >>"n$2.conf"
    echo 'mqtt.durable_queue_type = quorum' >>"n$2.conf"
  fi
  export RABBITMQ_ENABLED_PLUGINS_FILE=$DIR/plugins RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=$RABBITMQ_CTL_ERL_ARGS
  # With this the start script becomes the server, and does not wait for a child.
  RUNNING_UNDER_SYSTEMD=true exec "$bin/rabbitmq-server"
  ;;
mqtt)
  echo '[rabbitmq_mqtt].' >plugins
  for node in 1 2 3; do echo "127.0.0.1:$((PORT + 10 * node + 2))"; done
  ;;
topic)
  control await_online_nodes 3
  queue bench
  ;;
partitions)
  for index in 0 1 2 3 4 5; do
    queue "bench-$index" ', {<<"x-queue-leader-locator">>, longstr, <<"balanced">>}' >&2
    leader "bench-$index"
  done
  ;;
path*)
  queue bench-path >&2
  leader bench-path
  ;;
leader)
  leader bench
  ;;
esac
