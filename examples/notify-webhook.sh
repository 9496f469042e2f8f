#!/bin/sh
# A `notify` script for hastmon.conf that posts each event to a web server as a JSON object. It needs curl.
#
#     notify /usr/local/libexec/hastmon/notify-webhook.sh
#
# The URL usually contains a secret. Keep it in a file that only root can read. The script does not pass it on the command
# line of curl, which every user can see with ps(1).

url=$(cat /usr/local/etc/hastmon-webhook.url) || exit 78
{
	printf 'url = "%s"\n' "$url"
	printf 'data-binary = "%s"\n' "$(sed 's/[\\"]/\\&/g')"
} | curl -fsS --retry 2 --max-time 20 -o /dev/null -H 'Content-Type: application/json' -K -
