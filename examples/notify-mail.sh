#!/bin/sh
# A `notify` script for hastmon.conf that sends one mail per event. It needs sendmail(8), from a mail server or from a
# small client such as msmtp or dma.
#
#     notify /usr/local/libexec/hastmon/notify-mail.sh
#
# hastmon passes the event on standard input as one line of JSON, and the log message in HASTMON_TEXT. It runs one call at
# a time and terminates a call after 30 s. If the script fails, the last line of its standard error is logged.

to=root
from="hastmon@$(hostname)"

{
	printf 'From: %s\nTo: %s\n' "$from" "$to"
	printf 'Subject: [hastmon] %s on %s: %s\n' "${HASTMON_RESOURCE:-hastmon}" "$HASTMON_NODE" "$HASTMON_EVENT"
	printf 'Content-Type: text/plain; charset=utf-8\n\n'
	printf '%s\n\n' "$HASTMON_TEXT"
	printf 'What happened before it: hastmonctl history --since 30m\n\n'
	cat
} | sendmail -t
