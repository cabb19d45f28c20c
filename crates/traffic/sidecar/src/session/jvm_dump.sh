# shellcheck shell=sh
# Writes the dump $1, `threads` or `heap`, of the sandbox's largest JVM to standard output.
fail() {
    echo "$1" >&2
    exit 1
}

command -v jattach > /dev/null || fail "the host has no jattach; an operator must run apt-get install jattach"
pid='' resident_kib=0
for dir in /proc/[0-9]*; do
    grep -qs '/libjvm\.so' "$dir/maps" || continue
    kib=$(sed -n 's/^RssAnon:[^0-9]*\([0-9]*\).*/\1/p' "$dir/status")
    if [ "${kib:-0}" -gt "$resident_kib" ]; then pid=${dir#/proc/} resident_kib=$kib; fi
done
[ -n "$pid" ] || fail "the instance runs no JVM"

if [ "$1" = threads ]; then
    answer=$(jattach "$pid" threaddump -l) || fail "the JVM has written no dump: $answer"
    printf '%s\n' "$answer" | sed '/^Connected to remote JVM$/d; /^JVM response code = 0$/d'
    exit
fi

# The last fifth of the file system lies beyond the instance's disk limit.
free_kib=$(($(stat -f -c '(%a - %b / 5) * %S / 1024' /tmp)))
[ "$free_kib" -gt "$resident_kib" ] ||
    fail "the dump may need $((resident_kib / 1024)) MiB of the instance's scratch space, but $((free_kib / 1024)) MiB are free"

# The name is fixed, so that the next dump replaces the file of an interrupted dump.
dump=/tmp/requested.hprof
exec 9> "$dump.lock"
flock -n 9 || fail "another dump of the heap is in progress"
rm -f "$dump"
answer=$(jattach "$pid" dumpheap "$dump") || true
case $answer in
*"Heap dump file created"*) ;;
*) rm -f "$dump"; fail "the JVM has written no dump: $answer" ;;
esac
exec 8< "$dump"
rm "$dump"
exec cat <&8
