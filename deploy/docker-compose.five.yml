# NOT SECURED: anyone who can reach a port has full access, and nothing requires TLS.
# `ledgermq config new --compose` writes a secured cluster (docs/operate/secure-cluster.md).
#
# Override for docker-compose.yml: one broker group with five nodes instead of three.
#
#   docker compose -f docker-compose.yml -f docker-compose.five.yml up
#
# This creates a separate cluster and does not expand the three-node one: brokers that find the three-node
# cluster's data refuse to start. Brokers 4 and 5 are published on ports 8381 and 8481, their
# consoles on 8380 and 8480, their Kafka ports on 9392 and 9492, and their MQTT ports on 2183 and 2283.

# Replaces broker.toml.
x-config: &config ./compose/broker.five.toml:/etc/ledgermq/broker.toml:ro

services:
  gateway:
    environment:
      LEDGERMQ_GATEWAY__BROKERS: '["broker-1:10911", "broker-2:10911", "broker-3:10911", "broker-4:10911", "broker-5:10911"]'

  broker-1: &of-three
    volumes:
      - *config
  broker-2: *of-three
  broker-3: *of-three

  broker-4:
    extends: {file: compose/members.yml, service: broker}
    environment:
      LEDGERMQ_BROKER__NODE__ID: "4"
      LEDGERMQ_BROKER__ADVERTISE__KAFKA: "${LEDGERMQ_KAFKA_HOST:-127.0.0.1}:${LEDGERMQ_PORT_KAFKA_4:-9392}"
    ports:
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_BROKER_4:-8381}:8081"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_WEB_4:-8380}:8080"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_KAFKA_4:-9392}:9092"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_MQTT_4:-2183}:1883"
    volumes:
      - *config
      - broker-4:/var/lib/ledgermq

  broker-5:
    extends: {file: compose/members.yml, service: broker}
    environment:
      LEDGERMQ_BROKER__NODE__ID: "5"
      LEDGERMQ_BROKER__ADVERTISE__KAFKA: "${LEDGERMQ_KAFKA_HOST:-127.0.0.1}:${LEDGERMQ_PORT_KAFKA_5:-9492}"
    ports:
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_BROKER_5:-8481}:8081"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_WEB_5:-8480}:8080"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_KAFKA_5:-9492}:9092"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_MQTT_5:-2283}:1883"
    volumes:
      - *config
      - broker-5:/var/lib/ledgermq

volumes:
  broker-4:
  broker-5:
