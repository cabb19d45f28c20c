#!/bin/sh
# Compiles the application into build/, with the libraries of these Debian packages:
#   libspring-web-servlet-java libspring-jdbc-java libspring-transaction-java libtomcat9-java libhikaricp-java libpostgresql-jdbc-java
set -eu

spring="spring3-aop spring3-beans spring3-context spring3-core spring3-expression spring3-jdbc spring3-transaction spring3-web spring3-web.servlet"
tomcat="tomcat9-annotations-api tomcat9-api tomcat9-catalina tomcat9-coyote tomcat9-jaspic-api tomcat9-jni tomcat9-juli tomcat9-servlet-api
  tomcat9-util tomcat9-util-scan"

mkdir -p build/lib
for library in $spring $tomcat HikariCP commons-logging postgresql slf4j-api slf4j-simple; do
  cp "/usr/share/java/$library.jar" build/lib
done

javac -parameters -classpath 'build/lib/*' -d build/classes src/orders/*.java
