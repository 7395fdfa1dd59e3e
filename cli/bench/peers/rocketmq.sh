#!/usr/bin/env bash
# Apache RocketMQ: a name server, one DLedger group of three brokers, and a proxy. The commands are in README.md.
set -euo pipefail
cd "$DIR"

version=5.5.0
lib=$TOOLS/rocketmq-$version
proxy_lib=$TOOLS/rocketmq-proxy-$version
sdk_version=5.2.2
sdk_lib=$TOOLS/rocketmq-client-java-$sdk_version
name_server=127.0.0.1:$PORT
export ROCKETMQ_HOME=$DIR
[ "$*" != 'node 4' ] || lib=$proxy_lib
java=(java "-Duser.home=$DIR" -cp "$lib/*")
for package in java.nio sun.nio.ch jdk.internal.ref java.lang java.util; do
  java+=("--add-opens=java.base/$package=ALL-UNNAMED")
done
admin() { "${java[@]}" -XX:TieredStopAtLevel=1 org.apache.rocketmq.tools.command.MQAdminStartup "$@" -n "$name_server"; }

fetch() { # DIRECTORY VERSION PART...
  [ ! -d "$1" ] || return 0
  command -v mvn >/dev/null || { echo "install a JDK 17 and Maven" >&2; exit 1; }
  {
    echo '<project><modelVersion>4.0.0</modelVersion><groupId>bench</groupId><artifactId>peer</artifactId>'
    echo '<version>1</version><dependencies>'
    for part in "${@:3}"; do
      echo "<dependency><groupId>org.apache.rocketmq</groupId><artifactId>rocketmq-$part</artifactId>"
      echo "<version>$2</version></dependency>"
    done
    echo '</dependencies></project>'
  } >pom.xml
  mvn --quiet --batch-mode dependency:copy-dependencies "-DoutputDirectory=$1.part" >&2
  mv "$1.part" "$1"
}

case "$*" in
prepare)
  fetch "$lib" "$version" namesrv broker tools
  echo "$version"
  ;;
prepare-java-sdk)
  fetch "$proxy_lib" "$version" proxy
  fetch "$sdk_lib" "$sdk_version" client-java
  javac -proc:none -cp "$sdk_lib/*" WholePath.java
  ;;
java-sdk*) # The arguments of WholePath.java.
  exec java "-Duser.home=$DIR" -Xms512m -Xmx1g -XX:+UseSerialGC -cp "$DIR:$sdk_lib/*" WholePath "${@:2}"
  ;;
'node 0')
  printf 'bindAddress=127.0.0.1\nlistenPort=%d\n' "$PORT" >n0.conf
  exec "${java[@]}" -Xmx512m org.apache.rocketmq.namesrv.NamesrvStartup -c n0.conf
  ;;
'node 4')
  cat >proxy.json <<END
{"rocketMQClusterName": "peers", "proxyClusterName": "peers", "proxyName": "proxy", "localServeAddr": "127.0.0.1",
 "namesrvAddr": "$name_server", "grpcServerPort": $((PORT + 40)), "remotingListenPort": $((PORT + 41))}
END
  RMQ_PROXY_HOME=$DIR exec "${java[@]}" -Xms1g -Xmx1g -XX:+UseG1GC org.apache.rocketmq.proxy.ProxyStartup \
    -pm cluster -n "$name_server" -pc proxy.json
  ;;
node*)
  # By default a send that has waited 200 ms is refused as busy. The other brokers let it wait.
  cat >"n$2.conf" <<END
brokerClusterName=peers
brokerName=group-1
brokerIP1=127.0.0.1
bindAddress=127.0.0.1
listenPort=$((PORT + 10 * $2))
namesrvAddr=$name_server
storePathRootDir=$DIR/n$2
storePathCommitLog=$DIR/n$2/commitlog
flushDiskType=SYNC_FLUSH
enableDLegerCommitLog=true
dLegerGroup=group-1
dLegerPeers=n1-127.0.0.1:$((PORT + 13));n2-127.0.0.1:$((PORT + 23));n3-127.0.0.1:$((PORT + 33))
dLegerSelfId=n$2
waitTimeMillsInSendQueue=5000
END
  # The JVM's options are those of RocketMQ's distribution, with a smaller heap.
  exec "${java[@]}" -Xms1g -Xmx1g -XX:+UseG1GC -XX:G1HeapRegionSize=16m -XX:G1ReservePercent=25 \
    -XX:InitiatingHeapOccupancyPercent=30 -XX:+AlwaysPreTouch -XX:MaxDirectMemorySize=4g \
    org.apache.rocketmq.broker.BrokerStartup -c "n$2.conf"
  ;;
topic)
  admin updateTopic -c peers -t bench -r 8 -w 8 | grep success
  ;;
path*)
  admin updateTopic -c peers -t bench-java -r 8 -w 8 -a +message.type=NORMAL | grep success >&2
  admin updateSubGroup -c peers -g bench-java-readers | grep success >&2
  echo 4
  ;;
leader)
  admin clusterList | awk -v first="$PORT" '$1 == "peers" && $3 == 0 { sub(/.*:/, "", $4); print ($4 - first) / 10 }' | grep .
  ;;
esac
