#!/bin/sh
# Compiles the class's Java files against the installed Kafka, and then runs the member.
set -eu
umask 077

jars=/opt/dujiang/kafka/$ENGINE_VERSION
if [ ! -d "$jars" ]; then
    echo "Kafka $ENGINE_VERSION is not installed on this host; run 'services/kafka/install $ENGINE_VERSION' there" >&2
    exit 1
fi

# A killed broker may have written data without flushing the data. The new broker will tell its peers that it has that data.
sync -f /volume

javac -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC -J-Xmx192m -proc:none -classpath "$jars/*" -d /tmp/classes ./*.java
cp simplelogger.properties /tmp/classes

# The JVM needs about 256 MiB besides its heap. Half of the rest is for the page cache, from which Kafka serves consumers.
heap_mib=$(((MEMORY_MIB - 256) / 2))
export MALLOC_ARENA_MAX=2

# /tmp/classes must come before the jars: see CleanShutdownFileHandler.java.
exec java -Xms64m "-Xmx${heap_mib}m" -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData -XX:+ExitOnOutOfMemoryError \
    -Djava.net.preferIPv4Stack=true -classpath "/tmp/classes:$jars/*" dujiang.Member
