#!/bin/sh
# The git repository of the resource wiki: wiki-git.sh create|serve|check
#
# `serve` pushes twice a second, and packs the repository at every tenth push. `check` fails if the repository is damaged, and waits until this host has pushed.
set -eu
repository=/var/lib/wiki/pages.git

if [ "$(id -u)" = 0 ]; then
    install -d -o 65534 -g 65534 /run/wiki-git
    exec setpriv --reuid 65534 --regid 65534 --clear-groups sh "$0" "$@"
fi
cd /run/wiki-git
export HOME=/run/wiki-git GIT_AUTHOR_NAME=wiki GIT_COMMITTER_NAME=wiki EMAIL=wiki@example.org
host=$(hostname)

push() {
    { [ -d work ] || git clone -q --no-local $repository work; } &&
        head -c 2000 /dev/urandom >work/page &&
        git -C work add page &&
        git -C work -c maintenance.auto=false commit -q -m "$host" &&
        git -C work push -q origin HEAD:main
}

# A check must not run beside a `gc`, which would remove files that it has listed.
exec 9>lock

case $1 in
create)
    git init -q --bare -b main $repository
    # By default, git syncs neither loose objects nor references.
    git -C $repository config core.fsync all
    git -C $repository config receive.autogc false
    # Without its own file, the branch would be among the files that `replica recover` brings back from an old primary.
    git -C $repository config gc.packRefs false
    git -C $repository config repack.writeBitmaps false
    # A recovered commit graph would name the commits of the old primary, which the next `gc` removes.
    git -C $repository config gc.writeCommitGraph false
    push
    ;;
serve)
    round=0
    while :; do
        round=$((round + 1))
        flock 9
        # A full disk is no reason to end. A power loss leaves locks behind, and a move leaves the clone outdated.
        push || { rm -rf work && find $repository -name '*.lock' -delete; }
        [ $((round % 10)) != 0 ] || git -C $repository gc -q --force --prune=now || true
        flock -u 9
        sleep 0.5
    done
    ;;
check)
    flock 9
    git -C $repository fsck --no-dangling --no-progress
    rm -rf clone
    git clone -q --no-local $repository clone
    test -s clone/page
    flock -u 9
    until [ "$(git -C $repository log -1 --format=%s)" = "$host" ]; do sleep 0.1; done
    ;;
esac
