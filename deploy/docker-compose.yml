# NOT SECURED: anyone who can reach a port has full access, and nothing requires TLS.
# `ledgermq config new --compose` writes a secured cluster (docs/operate/secure-cluster.md).
#
# A nameserver, one three-node broker group, and a gateway in front of the brokers for RocketMQ 4 clients.
# `docker compose up` (or `docker-compose up`) builds the image
# and starts the cluster. Without access to a registry, build the image with deploy/pack.sh first.
# docker-compose.five.yml runs five brokers instead.
#
# From the host:        127.0.0.1:8081;127.0.0.1:8181;127.0.0.1:8281, or the nameserver 127.0.0.1:9876
# Between containers:   broker-1:8081;broker-2:8081;broker-3:8081, or nameserver:9876
# Routes contain the address that the client connected to, so both work at the same time.
# Console and HTTP API: http://127.0.0.1:8080 (or 8180, 8280), and http://broker-1:8080 between containers
# Kafka clients:        127.0.0.1:9092,127.0.0.1:9192,127.0.0.1:9292 from the host; for containers see docs/reference/kafka.md
# MQTT clients:         127.0.0.1:1883 (or 1983, 2083), and broker-1:1883 between containers

services:
  nameserver:
    extends: {file: compose/members.yml, service: nameserver}
    ports:
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_NAMESERVER:-9876}:9876"
    volumes:
      - nameserver:/var/lib/ledgermq

  gateway:
    extends: {file: compose/members.yml, service: gateway}

  broker-1:
    extends: {file: compose/members.yml, service: broker}
    environment:
      LEDGERMQ_BROKER__NODE__ID: "1"
      LEDGERMQ_BROKER__ADVERTISE__KAFKA: "${LEDGERMQ_KAFKA_HOST:-127.0.0.1}:${LEDGERMQ_PORT_KAFKA_1:-9092}"
    ports:
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_BROKER_1:-8081}:8081"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_WEB_1:-8080}:8080"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_KAFKA_1:-9092}:9092"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_MQTT_1:-1883}:1883"
    volumes:
      - broker-1:/var/lib/ledgermq

  broker-2:
    extends: {file: compose/members.yml, service: broker}
    environment:
      LEDGERMQ_BROKER__NODE__ID: "2"
      LEDGERMQ_BROKER__ADVERTISE__KAFKA: "${LEDGERMQ_KAFKA_HOST:-127.0.0.1}:${LEDGERMQ_PORT_KAFKA_2:-9192}"
    ports:
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_BROKER_2:-8181}:8081"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_WEB_2:-8180}:8080"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_KAFKA_2:-9192}:9092"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_MQTT_2:-1983}:1883"
    volumes:
      - broker-2:/var/lib/ledgermq

  broker-3:
    extends: {file: compose/members.yml, service: broker}
    environment:
      LEDGERMQ_BROKER__NODE__ID: "3"
      LEDGERMQ_BROKER__ADVERTISE__KAFKA: "${LEDGERMQ_KAFKA_HOST:-127.0.0.1}:${LEDGERMQ_PORT_KAFKA_3:-9292}"
    ports:
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_BROKER_3:-8281}:8081"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_WEB_3:-8280}:8080"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_KAFKA_3:-9292}:9092"
      - "${LEDGERMQ_BIND:-127.0.0.1}:${LEDGERMQ_PORT_MQTT_3:-2083}:1883"
    volumes:
      - broker-3:/var/lib/ledgermq

volumes:
  nameserver:
  broker-1:
  broker-2:
  broker-3:
