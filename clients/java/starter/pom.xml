<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>invalid.revolve</groupId>
    <artifactId>revolve-parent</artifactId>
    <version>0.6.0</version>
  </parent>
  <artifactId>revolve-spring-boot-starter</artifactId>
  <description>A Spring Boot DataSource that follows the rotations of a Revolve credential</description>

  <dependencies>
    <dependency>
      <groupId>invalid.revolve</groupId>
      <artifactId>revolve-client</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-starter-jdbc</artifactId>
      <version>${spring-boot.version}</version>
    </dependency>
    <dependency>
      <groupId>org.springframework.boot</groupId>
      <artifactId>spring-boot-configuration-processor</artifactId>
      <version>${spring-boot.version}</version>
      <optional>true</optional>
    </dependency>
  </dependencies>
</project>
