<!-- Only names the versions; `-P` chooses the starter. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ledgermq</groupId>
  <artifactId>starters-test</artifactId>
  <version>1</version>
  <profiles>
    <profile>
      <id>remoting</id>
      <dependencies>
        <dependency>
          <groupId>org.apache.rocketmq</groupId>
          <artifactId>rocketmq-spring-boot-starter</artifactId>
          <version>2.3.6</version>
        </dependency>
        <!-- The starter's default, 5.3.2, stops waiting for a reply as soon as its request is acknowledged. -->
        <dependency>
          <groupId>org.apache.rocketmq</groupId>
          <artifactId>rocketmq-client</artifactId>
          <version>5.5.0</version>
        </dependency>
      </dependencies>
    </profile>
    <profile>
      <id>grpc</id>
      <dependencies>
        <dependency>
          <groupId>org.apache.rocketmq</groupId>
          <artifactId>rocketmq-v5-client-spring-boot-starter</artifactId>
          <version>2.3.1</version>
        </dependency>
      </dependencies>
    </profile>
  </profiles>
</project>
