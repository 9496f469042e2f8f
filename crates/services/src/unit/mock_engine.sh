# A mock of docker and podman, for tests. $dir is its state: NAME.runs for each running container. With "immortal"
# there, containers survive everything; with "error" there, each call fails with that text. A Compose project has the
# one container "web", and needs compose.yml in the working directory.
fail() { echo "$*" >&2; exit 1; }
[ ! -e "$dir/error" ] || fail "$(cat "$dir/error")"
name='' compose='' timeouts=0 detach='' cidfile=''
if [ "$1" = compose ]; then
    [ -e compose.yml ] || fail "no configuration file provided: not found"
    name=web compose=yes
    shift
fi
command=$1
shift
while [ $# -gt 0 ]; do
    case $1 in
    -t | --time | --timeout) timeouts=$((timeouts + 1)) && shift ;;
    --time=* | --timeout=*) timeouts=$((timeouts + 1)) ;;
    --cidfile=*) cidfile=${1#*=} ;;
    -d) detach=yes ;;
    -*) ;;
    *) name=${name:-$1} ;;
    esac
    shift
done
[ $timeouts -le 1 ] || fail "conflicting options: cannot specify both --timeout and --time"
[ -n "$name" ] || name=$(cat "$cidfile")
case $command in
run | up)
    : >"$dir/$name.runs"
    [ -z "$cidfile" ] || echo "$name" >"$cidfile"
    [ -n "$detach" ] || while [ -e "$dir/$name.runs" ]; do sleep 0.2; done
    exit 0
    ;;
esac
if [ ! -e "$dir/$name.runs" ]; then
    [ -z "$compose" ] || exit 0
    fail "Error response from daemon: No such container: $name"
fi
case $command in
ps) echo "$name" ;;
inspect) echo true running ;;
stop | kill | rm | down) [ -e "$dir/immortal" ] || rm "$dir/$name.runs" ;;
*) fail "unknown command: $command" ;;
esac
