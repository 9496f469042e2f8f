# Shell functions that run the commands of a documentation page on three hosts with a real systemd. The script that sources them sets
# `build`, `service`, `packages` and `patience`.
#
# In the page's `console` blocks, `a# COMMAND` is run on host a, as root, on a terminal. The command must succeed. If the page shows output,
# the actual output must have the same words, with these exceptions:
#   - `...` matches any number of words.
#   - Dates, times, durations (2026-12-18, 18:02:33.485, 3.4 s, 480ms), versions and epochs may differ. Addresses may not.
#   - A `lateness:` line may appear, because a busy machine causes one for a minute. So may the `waiting:` and `done:` lines of a slow command.
#   - A read-only command is repeated until its output matches, for as long as a reader would wait.
# A command continues on the next line if it ends with a backslash.
# A command that must fail has the line `(exit code 1)` after its output. If the output has the line `> yes`, that answer is typed at a question.
#
# A `diff` block begins with a line such as `# /etc/hastmon/hastmon.conf, on a and b`. tests/lib/edit applies the rest to that file.
#
# These lines act on hosts. Each can name several, such as `a, b and w`:
#     (pull the plug of a)    (shut a down)    (switch a on again)    (reinstall a)
export HASTMON_HOSTS=${HASTMON_HOSTS:-/tmp/hastmon-hosts}
hosts=tests/hosts
nodes='a b w'
declare -A address=([a]=192.0.2.1 [b]=192.0.2.2 [w]=192.0.2.3 [c]=192.0.2.4)
looks='^(curl|pg_isready|pg_lsclusters|journalctl|hastmonctl (cluster|status|explain|check|history)) '
reading_time=1.2 # seconds: longer than a heartbeat, so that all nodes know of the last change

say() { printf '\n-- %s\n' "$*"; }
fail() {
    echo "FAILED: $*" >&2
    for node in $nodes; do
        echo "-- the journal of $node" >&2
        $hosts on "$node" journalctl --no-pager -u 'hastmon*' -n 30 >&2 || :
    done
    exit 1
}
on() { $hosts on "$@"; }

# Each host also gets the address that the page uses. A host without power must have no address, so that nothing answers for it.
plug_in() { # NODE
    ip -n "$tag-$1" addr add "${address[$1]}/24" dev eth0
}
pull_the_plug() { # NODE
    $hosts off "$1"
    ip -n "$tag-$1" addr flush dev eth0
}

shut_down() { # NODE
    $hosts halt "$1" && ip -n "$tag-$1" addr flush dev eth0
}
switch_on() { # NODE
    plug_in "$1" && $hosts boot "$1"
}
install_afresh() { # NODE
    ip -n "$tag-$1" addr flush dev eth0
    $hosts renew "$1" || return 1
    prepare "$1" >"$HASTMON_HOSTS/$1/log" 2>&1 || { tail "$HASTMON_HOSTS/$1/log" && return 1; }
}
# Runs one of the functions above for several hosts at the same time.
for_hosts() { # FUNCTION 'a, b and w'
    local node job jobs=() names=${2/ and / }
    for node in ${names//,/}; do
        "$1" "$node" &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job" || return 1; done
}

# Downloads the Debian packages that the pages assume, with their missing dependencies, from the hosts' mirror. They are cached like the base image.
download() {
    local base=${HASTMON_HOSTS_BASE:-$HASTMON_HOSTS/base}
    local apt=(apt-get -qq -o Debug::NoLocking=1 -o Dir::Etc::sourcelist="$base/etc/apt/sources.list" -o Dir::Etc::sourceparts=- -o Dir::State::lists="$debs/lists"
        -o Dir::State::status="$base/var/lib/dpkg/status" -o Dir::Cache::archives="$debs" -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache=)
    rm -rf "$debs"
    mkdir -p "$debs/partial" "$debs/lists/partial"
    "${apt[@]}" update || return 1
    "${apt[@]}" install -y --no-install-recommends --download-only $packages curl openssh-client openssh-server || return 1
    rm -r "$debs/lists"
    touch "$debs/made"
}

# Sets up the page's prerequisites: the service on a and b, and the package in /root.
prepare() { # NODE
    local root=$HASTMON_HOSTS/$1/root
    plug_in "$1"
    mkdir "$root/root/debs"
    cp "$debs"/*.deb "$root/root/debs/"
    [ "$1" != w ] || rm -f "$root"/root/debs/{nginx,postgresql,pgbackrest,podman,redis}*
    # dpkg does not order pre-dependencies, and those of Python are two deep.
    on "$1" sh -c 'for _ in 1 2 3; do DEBIAN_FRONTEND=noninteractive dpkg --force-unsafe-io -E -i /root/debs/*.deb && exit; done' || return 1
    cp target/packages/hastmon_*_"$(dpkg --print-architecture)".deb "$root/root/"
}
# Gives all hosts the same empty /var/lib/pgbackrest, which outlasts them. Call it before they boot.
share_backups() {
    rm -rf "$HASTMON_HOSTS/backups"
    mkdir -p "$HASTMON_HOSTS/backups"
    export HASTMON_HOSTS_OPTIONS="${HASTMON_HOSTS_OPTIONS:-} --bind=$HASTMON_HOSTS/backups:/var/lib/pgbackrest"
}
# Gives root on one host SSH access to root on all of them.
let_in() { # NODE
    local node key=$HASTMON_HOSTS/$1/root/root/.ssh/id_ed25519
    [ -e "$key" ] || on "$1" ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
    for node in $nodes; do
        on "$node" sh -c 'mkdir -p -m 700 /root/.ssh && cat >>/root/.ssh/authorized_keys' <"$key.pub"
        echo "${address[$node]} $(cat "$HASTMON_HOSTS/$node/root/etc/ssh/ssh_host_ed25519_key.pub")"
    done >"$HASTMON_HOSTS/$1/root/etc/ssh/ssh_known_hosts"
}

on_terminal() { # NODE COMMAND
    TERM=xterm timeout $((patience * 3)) $hosts on "$1" env NO_COLOR=1 PAGER=cat SHELL=/bin/bash script -qec "stty cols 100 rows 50; cd; $2" /dev/null
}
# Copies a terminal's output, and writes yes to descriptor 3 at each question. An earlier answer would be echoed in the wrong place.
answer_yes() { # COUNT
    local line prompt left=$1
    while IFS= read -r line || [ -n "$line" ]; do
        printf '%s\n' "$line"
        if [[ $line == *'Type yes to '* ]]; then
            IFS= read -r -N 2 prompt && printf %s "$prompt" && echo yes >&3
            [ $((left -= 1)) -gt 0 ] || break
        fi
    done
    exec cat 3>&-
}
# Runs a command on a terminal, and prints the text that remains visible.
types() { # NODE COMMAND SHOWN
    local keys=$HASTMON_HOSTS/keys
    if [[ $3 == *$'\n> yes\n'* ]]; then
        [ -p "$keys" ] || mkfifo "$keys"
        on_terminal "$1" "$2" <"$keys" | { exec 3>"$keys" && answer_yes "$(grep -cx '> yes' <<<"$3")"; }
    else
        on_terminal "$1" "$2" </dev/null
    fi | sed 's/\x1b\[[0-9;]*m//g; s/\r*$//; s/.*\r//'
}

# Normalises a text: surrounds each word with spaces, and replaces the values that may differ with fixed ones.
words() {
    sed -E '/^ *(lateness|waiting|done): /d' | tr -s ' \t\n' ' ' | sed -E 's/\b([0-9]+)\.([0-9]+)\.([0-9]+)\.([0-9]+)\b/\1_\2_\3_\4/g
        s/\b[0-9]{4}-[0-9]{2}-[0-9]{2}\b/DATE/g; s/\b[0-9]{2}:[0-9]{2}(:[0-9]{2}(\.[0-9]+)?)?\b/TIME/g
        s/\b[0-9]+(\.[0-9]+)? ?(ms|s)\b/LENGTH/g; s/\b[0-9]+(\.[0-9]+)+/NUMBER/g; s/\bepoch [0-9]+/epoch NUMBER/g
        s/^ *| *$//g; s/ /  /g; s/^.*$/ & /'
}
fits() { # EXPECTED ACTUAL
    local pattern
    pattern=$(words <<<"$1" | sed 's/[][\\*?()|!@+]/\\&/g; s/ \.\.\. /*/g')
    [[ $(words <<<"$2") == $pattern ]]
}

try() { # LINE NODE COMMAND SHOWN [CODE]
    local came code end=$((SECONDS + patience))
    echo "$2# $3"
    while :; do
        code=0
        came=$(types "$2" "$3" "$4") || code=$?
        if [ $code = "${5:-0}" ] && { [ -z "$4" ] || fits "$4" "$came"; }; then break; fi
        if ! [[ "$3 " =~ $looks ]] || [ $SECONDS -ge $end ]; then
            fail "$page:$1: $2# $3"$'\n'"-- the page shows"$'\n'"$4-- actual output, with exit code $code"$'\n'"$came"
        fi
        sleep 0.2
    done
    [ -z "$came" ] || echo "$came"
    if [[ "$3 " =~ $looks ]]; then sleep $reading_time; fi
}

edit_as_shown() { # LINE HEADER CHANGE...
    local node is_header='^# (/[^ ]+), on ([abw]( and [abw])*)$'
    [[ $2 =~ $is_header ]] || fail "$page:$1: a diff block must begin with its file and its hosts"
    local file=${BASH_REMATCH[1]} names=${BASH_REMATCH[2]// and / }
    printf '%s\n' "${@:2}"
    for node in $names; do
        printf '%s\n' "${@:3}" | on "$node" sh -c "$(<tests/lib/edit)" edit "$file" || fail "$page:$1: cannot edit $file on $node"
    done
}

act() { # LINE
    local names='([abw](, [abw])*( and [abw])?)'
    if [[ $1 =~ ^'(pull the plug of '$names')'$ ]]; then
        for_hosts pull_the_plug "${BASH_REMATCH[1]}"
    elif [[ $1 =~ ^'(shut '$names' down)'$ ]]; then
        for_hosts shut_down "${BASH_REMATCH[1]}"
    elif [[ $1 =~ ^'(switch '$names' on again)'$ ]]; then
        for_hosts switch_on "${BASH_REMATCH[1]}"
    elif [[ $1 =~ ^'(reinstall '$names')'$ ]]; then
        for_hosts install_afresh "${BASH_REMATCH[1]}" && let_in a && let_in b
    else
        false
    fi
}

# Is called with each heading of a page. A script replaces it to add steps that the page does not show.
before_section() { :; }

# Runs all steps of the page in order.
follow() { # PAGE
    local page=$1
    local lines inside='' at=0 steps=0 line shown exit_code first
    local is_typed='^([abw])# (.+)$' is_action='^\((pull the plug of|shut|switch|reinstall) .*\)$' is_code='^\(exit code ([0-9]+)\)$'
    mapfile -t lines <$page
    while [ $at -lt ${#lines[@]} ]; do
        line=${lines[at]}
        at=$((at + 1))
        case $line in
        '```console') inside=yes && continue ;;
        '```') inside= && continue ;;
        '```diff')
            first=$at
            until [[ ${lines[at]-'```'} == '```' ]]; do at=$((at + 1)); done
            edit_as_shown $((first + 1)) "${lines[@]:first:at-first}"
            ;;
        '#'*) [ -n "$inside" ] || before_section "${line#* }" ;;
        esac
        [ -n "$inside" ] || continue
        steps=$((steps + 1))
        if [[ $line =~ $is_action ]]; then
            echo "$line"
            act "$line" || fail "$page:$at: $line"
        elif [[ $line =~ $is_typed ]]; then
            local typed_at=$at node=${BASH_REMATCH[1]} command=${BASH_REMATCH[2]}
            while [[ $command == *\\ ]]; do
                command+=$'\n'${lines[at]}
                at=$((at + 1))
            done
            shown='' exit_code=0
            until [[ ${lines[at]-'```'} =~ $is_typed|$is_action|^'```' ]]; do
                if [[ ${lines[at]} =~ $is_code ]]; then exit_code=${BASH_REMATCH[1]}; else shown+=${lines[at]}$'\n'; fi
                at=$((at + 1))
            done
            try $typed_at "$node" "$command" "$shown" "$exit_code"
        else
            fail "$page:$at: neither a command nor a known action: $line"
        fi
    done
    [ $steps -gt 0 ] || fail "$page has no commands"
}

# Boots and prepares the hosts. Builds the package if $build is set.
set_up_hosts() {
    say "tools"
    sh tests/lib/tools debootstrap:debootstrap systemd-nspawn:systemd-container ip:iproute2 pgrep:procps

    say "hosts and packages"
    tag=${HASTMON_HOSTS##*/}
    debs=$HASTMON_HOSTS/debs-$service
    trap '$hosts down >/dev/null 2>&1' EXIT
    mkdir -p "$HASTMON_HOSTS"
    $hosts up >"$HASTMON_HOSTS/log" 2>&1 &
    if [ -n "$build" ]; then rm -rf target/packages && packaging/build --profile dev; fi
    wait $! || { tail "$HASTMON_HOSTS/log" && exit 1; }
    [ -e "$debs/made" ] || download >"$HASTMON_HOSTS/log" 2>&1 || { tail "$HASTMON_HOSTS/log" && exit 1; }
    declare -A preparing
    for node in $nodes; do
        prepare "$node" >"$HASTMON_HOSTS/$node/log" 2>&1 &
        preparing[$node]=$!
    done
    for node in $nodes; do wait "${preparing[$node]}" || { tail "$HASTMON_HOSTS/$node/log" && exit 1; }; done
    let_in a
}
