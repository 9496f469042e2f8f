# Completion of hastmonctl for bash. The names of resources and nodes are those of the configuration.

_hastmonctl() {
    local cur=${COMP_WORDS[COMP_CWORD]} prev=${COMP_WORDS[COMP_CWORD-1]}
    local command='' word i count=0
    local -a options=()
    COMPREPLY=()
    case $prev in
    -c|--config|--control|-o|--output|--exec|--fence) mapfile -t COMPREPLY < <(compgen -f -- "$cur"); return ;;
    -s|--statedir) mapfile -t COMPREPLY < <(compgen -d -- "$cur"); return ;;
    esac
    # What comes before the cursor: the subcommand, how many words follow it, and which configuration is meant.
    for ((i = 1; i < COMP_CWORD; i++)); do
        word=${COMP_WORDS[i]}
        case $command:$word in
        # Of these, -n is a number.
        drill:-n|history:-n) ((i++)) ;;
        *:-c|*:--config|*:-n|*:--node)
            [ $((i + 1)) -lt "$COMP_CWORD" ] && options+=("$word" "${COMP_WORDS[i+1]}")
            ((i++)) ;;
        *:-o|*:--output|*:--exec|*:--unit|*:--optional-unit|setup:--check|setup:--require|setup:--route|*:--compose|*:--local-path|*:--process|*:--postgresql|*:--mariadb|*:--redis|*:--drbd|*:--mount|*:--directory|*:--address|*:--alert|*:--fence|*:--witness|*:--host|*:--instance|*:--package|*:--before-start|*:--host-is-off|*:--ssh|*:--ssh-user|setup:--wait|*:--control|*:-s|*:--statedir|*:--for|*:--rounds|*:--lines|*:--since|*:--resource|*:--level) ((i++)) ;;
        *:-*) ;;
        *) if [ -z "$command" ]; then command=$word; else ((count++)); fi ;;
        esac
    done
    local choice=''
    case $command:$prev in
    drill:-n|history:-n|*:--rounds|*:--lines|*:--since|*:--for) ;;
    *:-n|*:--node) choice=$(hastmonctl "${options[@]}" complete-names nodes 2>/dev/null) ;;
    *:--level) choice='debug info warning error' ;;
    *:--resource) choice=$(hastmonctl "${options[@]}" complete-names resources 2>/dev/null) ;;
    *)
        if [[ $cur == -* ]]; then
            choice='-c --config --control -d --debug -h --help -n --node'
            case $command in
            '') choice+=' -V --version' ;;
            role) choice+=' --force -y --yes' ;;
            takeover|start|stop|restart|switchover) choice+=' -y --yes' ;;
            alert) choice+=' --test' ;;
            cluster) choice+=' --json --probe' ;;
            explain) choice+=' --verbose --json' ;;
            drain) choice+=' --for-shutdown -y --yes' ;;
            pause) choice+=' --for' ;;
            status) choice+=' --json --probe' ;;
            watch|report) choice+=' -s --statedir' ;;
            history) choice+=' -s --statedir --lines --since --resource --level --json -f --follow --cluster' ;;
            check) choice+=' --run --json' ;;
            detach) choice+=' --undo -y --yes' ;;
            apply) choice+=' --dry-run --json --at-once --restart --wait --rollback --overwrite --host-is-off --make-key -y --yes' ;;
            reload) choice+=' --dry-run' ;;
            dump) choice+=' --short -o --output' ;;
            import) choice+=' --host --witness -o --output' ;;
            setup) choice+=' --witness --instance --alert --fence --address --unit --optional-unit --compose --local-path --process --postgresql --mariadb --redis --drbd --mount --directory --exec --check --require --route --resource --deploy --package --ssh --ssh-user --dry-run -y --yes --set-aside --host-is-off --wait' ;;
            postgresql) choice+=' -y --yes --link --dry-run --all-nodes --ssh --before-start --host-is-off' ;;
            test-exec) choice+=' -y --yes' ;;
            replica) choice+=' -y --yes --replace' ;;
            drill) choice+=' --rounds -y --yes --json' ;;
            esac
        else
            case $command:$count in
            :*|help:0) choice='role switchover cluster takeover alert drain undrain stop start restart is-primary detach pause resume explain check test-exec replica postgresql in-sync drill upgrade leave man completion status watch history report apply reload dump setup import help'
                [ "$command" != help ] || choice+=' all' ;;
            role:0) choice='init primary secondary standby watchdog witness' ;;
            role:*|status:*|watch:*|pause:*|resume:*|stop:*|start:*) choice="all $(hastmonctl "${options[@]}" complete-names resources 2>/dev/null)" ;;
            switchover:0|takeover:*|drill:0|explain:0|history:0|restart:0|is-primary:0|detach:0|test-exec:0|replica:1|postgresql:1|in-sync:0)
                choice=$(hastmonctl "${options[@]}" complete-names resources 2>/dev/null) ;;
            switchover:1|drill:1|replica:2|drain:0|undrain:0|in-sync:*) choice=$(hastmonctl "${options[@]}" complete-names nodes 2>/dev/null) ;;
            postgresql:0) choice='restore upgrade continue undo' ;;
            replica:0) choice='restart rebuild confirm recover discard init' ;;
            import:0) choice=keepalived ;;
            import:*) compopt -o default 2>/dev/null ;;
            completion:0) choice='bash zsh fish' ;;
            man:0) choice='hastmon hastmonctl hastmon.conf' ;;
            esac
        fi ;;
    esac
    mapfile -t COMPREPLY < <(compgen -W "$choice" -- "$cur")
}

complete -F _hastmonctl hastmonctl
