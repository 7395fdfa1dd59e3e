<!-- Apache RocketMQ's own name server and broker. Maven Central has no 4.9.8 broker. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ledgermq</groupId>
  <artifactId>rocketmq-server</artifactId>
  <version>1</version>
  <properties>
    <release>4.9.7</release>
  </properties>
  <dependencies>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-broker</artifactId>
      <version>${release}</version>
    </dependency>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-namesrv</artifactId>
      <version>${release}</version>
    </dependency>
  </dependencies>
</project>
