<!-- Only names the versions. The tools bring the client that they use. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ledgermq</groupId>
  <artifactId>rocketmq-4-test</artifactId>
  <version>1</version>
  <properties>
    <release>4.9.8</release>
  </properties>
  <dependencies>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-tools</artifactId>
      <version>${release}</version>
    </dependency>
  </dependencies>
</project>
