# Completion of hastmonctl for fish. The names of resources and nodes are those of the configuration.

set -l commands role switchover pause resume explain check test-exec drill upgrade leave man completion status watch history reload dump setup help
complete -c hastmonctl -f
complete -c hastmonctl -s c -l config -r -F -d 'Configuration'
complete -c hastmonctl -l control -r -F -d 'Control socket'
complete -c hastmonctl -s d -l debug -d 'More verbose output'
complete -c hastmonctl -l node -x -a '(hastmonctl complete-names nodes 2>/dev/null)' -d 'Act as this node'
# For these commands, -n is a number.
complete -c hastmonctl -n 'not __fish_seen_subcommand_from drill history' -s n -x -a '(hastmonctl complete-names nodes 2>/dev/null)' -d 'Act as this node'
complete -c hastmonctl -s h -l help -d 'Help'
complete -c hastmonctl -n "not __fish_seen_subcommand_from $commands" -s V -l version -d 'Version'
complete -c hastmonctl -n "not __fish_seen_subcommand_from $commands" -a "$commands"
complete -c hastmonctl -n '__fish_seen_subcommand_from role' -a 'init primary secondary watchdog'
complete -c hastmonctl -n '__fish_seen_subcommand_from role' -l force -d 'Do not wait for votes'
complete -c hastmonctl -n '__fish_seen_subcommand_from role test-exec' -l yes -d 'Do not ask'
complete -c hastmonctl -n '__fish_seen_subcommand_from drill' -s y -l yes -d 'Do not ask'
complete -c hastmonctl -n '__fish_seen_subcommand_from role status watch pause resume' -a all
complete -c hastmonctl -n '__fish_seen_subcommand_from role status watch pause resume switchover drill explain test-exec' -a '(hastmonctl complete-names resources 2>/dev/null)'
complete -c hastmonctl -n '__fish_seen_subcommand_from switchover drill' -a '(hastmonctl complete-names nodes 2>/dev/null)'
complete -c hastmonctl -n '__fish_seen_subcommand_from pause' -l for -x -d 'Resume automatically after this time'
complete -c hastmonctl -n '__fish_seen_subcommand_from status check history drill' -l json -d 'As JSON'
complete -c hastmonctl -n '__fish_seen_subcommand_from status' -s w -l watch -d 'Show live changes'
complete -c hastmonctl -n '__fish_seen_subcommand_from status' -l probe -d 'One line and an exit code'
complete -c hastmonctl -n '__fish_seen_subcommand_from watch history' -s s -l statedir -r -F -d 'State directory'
complete -c hastmonctl -n '__fish_seen_subcommand_from drill' -s n -l rounds -x -d 'Number of round trips'
complete -c hastmonctl -n '__fish_seen_subcommand_from history' -s n -l lines -x -d 'Only the last N events'
complete -c hastmonctl -n '__fish_seen_subcommand_from history' -l since -x -d 'Only events since this time'
complete -c hastmonctl -n '__fish_seen_subcommand_from history' -l resource -x -a '(hastmonctl complete-names resources 2>/dev/null)' -d 'Only events of this resource'
complete -c hastmonctl -n '__fish_seen_subcommand_from history' -l level -x -a 'debug info warning error' -d 'Minimum level'
complete -c hastmonctl -n '__fish_seen_subcommand_from history' -s f -l follow -d 'Follow new events'
complete -c hastmonctl -n '__fish_seen_subcommand_from dump' -l short -d 'Shortest equivalent form'
complete -c hastmonctl -n '__fish_seen_subcommand_from dump' -s o -l output -r -F -d 'Write to this file'
complete -c hastmonctl -n '__fish_seen_subcommand_from setup' -l witness -x -d 'Host that votes and runs nothing'
complete -c hastmonctl -n '__fish_seen_subcommand_from setup' -l address -x -d 'Floating address'
complete -c hastmonctl -n '__fish_seen_subcommand_from setup' -l unit -x -d 'Systemd unit to run'
complete -c hastmonctl -n '__fish_seen_subcommand_from setup' -l process -x -d 'Program that stays in the foreground'
complete -c hastmonctl -n '__fish_seen_subcommand_from setup' -l exec -r -F -d 'Script of the resource'
complete -c hastmonctl -n '__fish_seen_subcommand_from setup' -l fence -r -F -d 'Fence script'
complete -c hastmonctl -n '__fish_seen_subcommand_from setup' -l resource -x -d 'Name of the resource'
complete -c hastmonctl -n '__fish_seen_subcommand_from check' -l run -d 'Run status of each script'
complete -c hastmonctl -n '__fish_seen_subcommand_from completion' -a 'bash zsh fish'
complete -c hastmonctl -n '__fish_seen_subcommand_from man' -a 'hastmon hastmonctl hastmon.conf'
complete -c hastmonctl -n '__fish_seen_subcommand_from help' -a "$commands"
