#!/bin/sh
# Passes messages between unmodified Kafka and MQTT clients of a running cluster. deploy/test.sh runs it.
#
#   deploy/test-clients.sh ACCESS_POINTS KAFKA_BOOTSTRAP MQTT_PORT OTHER_MQTT_PORT
#
# The MQTT ports are on 127.0.0.1. LEDGERMQ names the command line tool. Needs kcat and mosquitto-clients.
set -eu
points=$1 kafka=$2 publish_port=$3 subscribe_port=$4
ledgermq=${LEDGERMQ:-ledgermq}
for program in kcat mosquitto_pub mosquitto_sub; do
  command -v "$program" >/dev/null || { echo "$program is missing; install kcat and mosquitto-clients" >&2; exit 2; }
done
expect() {
  [ "$2" = "$3" ] || { echo "FAILED: $1 got '$2' instead of '$3'" >&2; exit 1; }
}
subscriber() {
  mosquitto_sub -h 127.0.0.1 -p "$subscribe_port" -i test-subscriber -c -q 1 -t 'devices/#' "$@"
}

"$ledgermq" admin --endpoint "$points" topic create records --queues 1 >/dev/null
seq 100 | timeout 60 kcat -b "$kafka" -t records -P -X enable.idempotence=true
expect "the Kafka consumer group" \
  "$(timeout 60 kcat -b "$kafka" -G testers -X auto.offset.reset=earliest -c 100 -q records)" "$(seq 100)"

# The session gets the message while its client is offline.
subscriber -E
mosquitto_pub -h 127.0.0.1 -p "$publish_port" -q 1 -t devices/1 -m reading
expect "the MQTT session" "$(subscriber -C 1 -W 60)" reading
