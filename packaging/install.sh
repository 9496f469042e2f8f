#!/bin/sh
# Installs hastmon from this directory, as the packages do. With the argument "remove", uninstalls it.
set -eu
cd "$(dirname "$0")/files"

if [ "${1:-install}" = remove ]; then ../prerm remove; else ../preinst install; fi
find . -type f | while IFS= read -r file; do
    to=/${file#./}
    if [ "${1:-install}" = remove ]; then
        rm -f "$to"
    else
        mkdir -p "${to%/*}"
        # Replace the file instead of writing to it, because the program may be running.
        cp -p "$file" "$to.new"
        mv "$to.new" "$to"
    fi
done
if [ "${1:-install}" = remove ]; then ../postrm remove; else ../postinst install; fi
