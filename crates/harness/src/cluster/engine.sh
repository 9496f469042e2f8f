#!/bin/sh
# A mock of Docker with Compose, for one stack with one container. The container is a real process in its own control group.
# Like the real engine, the mock keeps the container and its restart policy on disk. `docker boot` starts it as the engine does after a boot.
set -eu
id=0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
group=/sys/fs/cgroup/docker-$id.scope
state=/var/lib/engine
stack=/var/lib/stack

save() { mkdir -p $state && echo "$2" >"$state/new.$$" && sync "$state/new.$$" && mv "$state/new.$$" "$state/$1" && sync $state; }
exists() { [ -e $state/policy ]; }
runs() { read -r pid 2>/dev/null <$group/cgroup.procs; }

start() {
    ! runs || return 0
    save has-run yes
    mkdir -p $group
    cd $stack/data
    # shellcheck disable=SC2016 # The inner shell expands these.
    setsid -f sh -c 'echo 0 >"$0/cgroup.procs" && exec python3 /var/lib/stack.py' $group </dev/null >>/var/log/container.log 2>&1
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
    cat <<END
[{"Id": "$id", "Name": "/stack-web-1", "Image": "web:1",
  "State": {"Status": "$status", "Pid": $pid, "ExitCode": 137},
  "HostConfig": {"RestartPolicy": {"Name": "$policy"}},
  "Mounts": [{"Type": "bind", "Source": "$stack/data", "Destination": "/data", "RW": true}],
  "Config": {"Labels": {"com.docker.compose.project": "stack", "com.docker.compose.service": "web",
    "com.docker.compose.project.config_files": "$stack/compose.yaml"}}}]
END
}

create() { exists || save policy "$(sed -n 's/^ *restart: //p' $stack/compose.yaml)"; }

[ "${0##*/}" = docker ] || set -- compose "$@"
case $* in
# With the policy `always`, even a container that was stopped starts.
boot) if [ -e $state/has-run ] && grep -qx always $state/policy; then start; fi ;;
"ps -aq --filter=label=com.docker.compose.project.working_dir=$stack") ! exists || echo $id ;;
"container inspect $id") inspect ;;
"image inspect -- web:1") echo '[{"Id": "web:1", "RootFS": {"Layers": ["only"]}}]' ;;
"update --restart="*" $id") save policy "${2#*=}" ;;
"restart $id") stop && start ;;
"compose config") cat compose.yaml ;;
"compose up --no-start"*) create ;;
"compose up --detach"*) create && start ;;
"compose stop") stop ;;
*) echo "the mock does not know: docker $*" | tee -a /var/log/container.log >&2 && exit 125 ;;
esac
