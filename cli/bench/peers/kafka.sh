#!/usr/bin/env bash
# Apache Kafka: three nodes, each a broker and a KRaft controller. The commands are in README.md.
set -euo pipefail
cd "$DIR"

version=4.4.0
lib=$TOOLS/kafka-$version
java=(java -Dorg.slf4j.simpleLogger.defaultLogLevel=warn -cp "$lib/*")
tool() { "${java[@]}" -XX:TieredStopAtLevel=1 -XX:+UseSerialGC "$@"; }
topics() { tool org.apache.kafka.tools.TopicCommand --bootstrap-server "127.0.0.1:$((PORT + 10))" "$@"; }
leader() { topics --describe --topic "$1" | sed -n 's/.*Leader: \([123]\).*/\1/p' | grep .; }

case $1 in
prepare)
  if [ ! -d "$lib" ]; then
    command -v mvn >/dev/null || { echo "install a JDK 17 and Maven" >&2; exit 1; }
    {
      echo '<project><modelVersion>4.0.0</modelVersion><groupId>bench</groupId><artifactId>peer</artifactId>'
      echo '<version>1</version><dependencies>'
      for artifact in "org.apache.kafka kafka_2.13 $version" "org.apache.kafka kafka-tools $version" \
        'org.slf4j slf4j-simple 1.7.36'; do
        read -r group name release <<<"$artifact"
        echo "<dependency><groupId>$group</groupId><artifactId>$name</artifactId><version>$release</version></dependency>"
      done
      echo '</dependencies></project>'
    } >pom.xml
    mvn --quiet --batch-mode dependency:copy-dependencies -DincludeScope=runtime "-DoutputDirectory=$lib.part" >&2
    mv "$lib.part" "$lib"
  fi
  echo "$version"
  ;;
node)
  cat >"n$2.properties" <<END
process.roles=broker,controller
node.id=$2
controller.quorum.voters=1@127.0.0.1:$((PORT + 11)),2@127.0.0.1:$((PORT + 21)),3@127.0.0.1:$((PORT + 31))
listeners=PLAINTEXT://127.0.0.1:$((PORT + 10 * $2)),CONTROLLER://127.0.0.1:$((PORT + 10 * $2 + 1))
advertised.listeners=PLAINTEXT://127.0.0.1:$((PORT + 10 * $2))
controller.listener.names=CONTROLLER
inter.broker.listener.name=PLAINTEXT
log.dirs=$DIR/n$2
auto.create.topics.enable=false
min.insync.replicas=2
log.cleaner.dedupe.buffer.size=16777216
END
  [ "$SYNC" = 0 ] || echo log.flush.interval.messages=1 >>"n$2.properties"
  tool kafka.tools.StorageTool format --cluster-id bGVkZ2VybXEtcGVlci0wMQ --config "n$2.properties"
  # The garbage collector's settings are those of Kafka's distribution.
  exec "${java[@]}" -Xms1g -Xmx1g -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 \
    -XX:MaxInlineLevel=15 kafka.Kafka "n$2.properties"
  ;;
topic)
  topics --create --if-not-exists --topic bench --partitions 1 --replication-factor 3
  topics --create --if-not-exists --topic bench-partitioned --partitions 6 --replication-factor 3
  ;;
partitions)
  for index in 0 1 2 3 4 5; do
    first=$((index % 3 + 1))
    topics --create --if-not-exists --topic "bench-$index" \
      --replica-assignment "$first:$((first % 3 + 1)):$(((first + 1) % 3 + 1))" >&2
    echo "$first"
  done
  ;;
path)
  topics --create --if-not-exists --topic bench-path --partitions 1 --replication-factor 3 >&2
  leader bench-path
  ;;
leader)
  leader bench
  ;;
producer-performance) # BOOTSTRAP SIZE BATCH_BYTES RECORDS
  exec "${java[@]}" -Xmx512m -XX:+UseSerialGC org.apache.kafka.tools.ProducerPerformance --bootstrap-server "$2" \
    --topic bench-partitioned --record-size "$3" --num-records "$5" --warmup-records $(($5 / 4)) --throughput -1 \
    --command-property acks=all enable.idempotence=true "batch.size=$4"
  ;;
esac
