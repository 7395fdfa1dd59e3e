<!-- RocketMQ's servers and tools. The proxy brings the gRPC stubs that the cases call. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ledgermq</groupId>
  <artifactId>rocketmq-grpc-test</artifactId>
  <version>1</version>
  <properties>
    <release>5.5.0</release>
  </properties>
  <dependencies>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-proxy</artifactId>
      <version>${release}</version>
    </dependency>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-tools</artifactId>
      <version>${release}</version>
    </dependency>
  </dependencies>
</project>
