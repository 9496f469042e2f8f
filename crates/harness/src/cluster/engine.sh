#!/bin/sh
# A mock of Docker with Compose, for one stack with one container. The container is a real process in its own control group.
# Like the real engine, the mock keeps the container and its restart policy on disk. `docker boot` starts it as the engine does after a boot.
# An image is only its version. The name web:1 refers to that in stack.version, and other names are files in the state's directory `names`.
# With the file stray in its state, it also lists a container that a manager has started. stack.rs names the other files that tests can write.
set -eu
id=0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
group=/sys/fs/cgroup/docker-$id.scope
state=/var/lib/engine
stack=/var/lib/stack
version=$(cat $stack.version 2>/dev/null || echo 1)
kept=localhost/hastmon/stack

save() { mkdir -p $state && echo "$2" >"$state/new.$$" && sync "$state/new.$$" && mv "$state/new.$$" "$state/$1" && sync $state; }
exists() { [ -e $state/policy ]; }
runs() { read -r pid 2>/dev/null <$group/cgroup.procs; }

note() { echo "{\"Action\": \"$1\", \"Actor\": {\"Attributes\": {\"com.docker.compose.service\": \"web\"}}}" >/run/engine.event; }

resolve() { # NAME
    case $1 in
    web:1) [ "$version" != none ] && echo "$version" ;;
    web@*) echo "${1#*@}" ;;
    *) cat "$state/names/${1#"$kept":}" 2>/dev/null ;;
    esac || { echo "Error: No such image: $1" >&2 && return 1; }
}
tag() { # VERSION NAME
    mkdir -p $state/names
    if [ "$2" = web:1 ]; then echo "$1" >$stack.version && sync $stack.version; else echo "$1" >"$state/names/${2#"$kept":}"; fi
}
list_images() {
    echo "web:1 web@$version"
    for file in "$state"/names/*; do [ ! -e "$file" ] || echo "$kept:${file##*/} web@$(cat "$file")"; done
}
save_image() { # NAME
    files=$(mktemp -d /run/engine.XXXXXX)
    resolve "$1" >"$files/layer" && echo "$1" >"$files/name" && tar -C "$files" -c layer name
    rm -r "$files"
}
load_image() {
    # shellcheck disable=SC2046 # The archive has two words.
    tag $(tar -xO)
}

start() {
    ! runs || return 0
    address=$(sed -n "s/^ *ports: ..\([0-9]*\.[0-9.]*\):.*/\1/p" $stack/compose.yaml)
    if [ -n "$address" ] && ! ip -o address | grep -qF " $address/"; then echo "cannot assign requested address" >&2 && return 1; fi
    save has-run "$(date +%s%N)"
    note start
    mkdir -p $group
    [ ! -e $stack.migration ] || touch /run/migrating
    cd $stack/data
    # Each version migrates the data.
    read -r image <$state/image
    if [ -s ../schema ] && [ "$(cat ../schema)" -gt "$image" ]; then save damaged "$image"; elif [ "$image" != 1 ]; then echo "$image" >../schema; fi
    # shellcheck disable=SC2016 # The inner shell expands these.
    setsid -f sh -c 'echo 0 >"$0/cgroup.procs" && { [ ! -e $1.migration ] || . $1.migration; rm -f /run/migrating; exec python3 $1.py; }' $group $stack </dev/null >>/var/log/container.log 2>&1
    for _ in $(seq 500); do
        ! runs || return 0
        sleep 0.01
    done
    echo "the container does not start" >&2
    return 1
}

stop() {
    while runs; do kill "$pid" 2>/dev/null || :; sleep 0.02; done
}

inspect() {
    read -r policy <$state/policy
    if runs; then status=running; elif [ -e $state/has-run ]; then status=exited pid=0; else status=created pid=0; fi
    if [ -e /run/migrating ]; then health=unhealthy; else health=healthy; fi
    database=
    [ ! -d $stack/db ] || database=", {\"Type\": \"bind\", \"Source\": \"$stack/db\", \"Destination\": \"$stack/db\", \"RW\": true}"
    cat <<END
[{"Id": "$id", "Name": "/stack-web-1", "Image": "web@$(cat $state/image)",
  "State": {"Status": "$status", "Pid": $pid, "ExitCode": 137, "StartedAt": "$(cat $state/has-run 2>/dev/null)", "Health": {"Status": "$health"}},
  "HostConfig": {"RestartPolicy": {"Name": "$policy"}},
  "Mounts": [{"Type": "bind", "Source": "$stack/data", "Destination": "/data", "RW": true}$database],
  "Config": {"Image": "$(cat $state/name 2>/dev/null)", "Labels": {"com.docker.compose.project": "stack", "com.docker.compose.service": "web",
    "com.docker.compose.project.config_files": "$stack/compose.yaml"}}}]
END
}

create() { # ARGUMENTS
    name=web:1
    case $* in *override.json*) name=$(grep -o "$kept:[0-9a-f]*" /run/hastmon/resource-stack/compose*/override.json) ;; esac
    version=$(resolve "$name")
    case $* in *--no-recreate*) exists ;; *) exists && grep -qsx "$version" $state/image ;; esac || { stop && save image "$version" && save name "$name"; }
    exists || save policy "$(sed -n 's/^ *restart: //p' $stack/compose.yaml)"
}

# Like Compose, this quotes a value that lacks its closing quote.
config() { if grep -s '="[^"]*$' .env >&2; then return 1; else cat compose.yaml; fi; }

[ "${0##*/}" = docker ] || set -- compose "$@"
case $* in
# With the policy `always`, even a container that was stopped starts.
boot) if [ -e $state/has-run ] && grep -qx always $state/policy; then start; fi ;;
"ps -aq --filter=label=com.docker.compose.project.working_dir=$stack") ! exists || echo $id ;;
"container inspect $id") inspect ;;
"ps -q --filter=label=com.docker.compose.project=stack") [ ! -e $state/stray ] || echo stray ;;
"container inspect stray") echo '[{"Name": "/files", "Mounts": [{"Type": "volume", "Name": "stack_files", "RW": true}]}]' ;;
"ps -aq --filter=label=hastmon.rehearsal=$stack") [ ! -e /run/engine.rehearsed ] || echo rehearsed ;;
"ps "* | "network ls "* | "context inspect "* | "logs "*) ;;
"events "*) cat /run/engine.event ;;
"image inspect -- "*) found=$(resolve "$4") && echo "[{\"Id\": \"web@$found\", \"RootFS\": {\"Layers\": [$found]}}]" ;;
"image ls "*) list_images ;;
"tag -- "*) found=$(resolve "$3") && tag "$found" "$4" ;;
"image rm -- $kept:"*) rm "$state/names/${4#"$kept":}" ;;
"image save "*) save_image "$3" ;;
"image load --quiet") load_image ;;
"system prune -af") runs || { rm -rf $state/policy $state/has-run $state/names && echo none >$stack.version; } ;;
"rm $id") ! runs && rm -f $state/policy $state/has-run ;;
"rm --force --volumes rehearsed") rm /run/engine.rehearsed ;;
"exec $id") [ ! -e /run/migrating ] ;;
is-running) runs && echo yes ;;
"update --restart="*" $id") save policy "${2#*=}" ;;
"restart $id") stop && start ;;
"compose config") config ;;
"compose "*rehearsal.json*) touch /run/engine.rehearsed ;;
"compose "*--no-start*) create "$@" ;;
"compose "*--detach*) create "$@" && start ;;
"compose stop") stop && note stop ;;
crash) stop ;;
*) echo "the mock does not know: docker $*" | tee -a /var/log/container.log >&2 && exit 125 ;;
esac
