#!/usr/bin/env bash
# Builds the server of docs/compose.md on host a, for tests/booted/stacks. Its registry runs there too, and the standby cannot reach it.
# shellcheck disable=SC2016,SC2154 # The variables are shared with tests/booted/stacks, and the hosts expand the quoted ones.
registry=registry.example.org:5000

prints() { [[ $(on "$2" "${@:3}" 2>&1 | tr -s " \n" " ") == *"$1"* ]]; } # TEXT NODE COMMAND...
serves() { [ "$(on w curl -fsS -m 2 "http://192.0.2.10/$1")" = "$2" ]; }
settle() { for node in $nodes; do await prints 'OK: ' "$node" hastmonctl cluster; done; }

# The root of a host is an overlay, on which Docker would copy each image for each container.
prepare_docker() { # NODE
    local root=$HASTMON_HOSTS/$1/root
    [ "$store" = classic ] || echo '{"features": {"containerd-snapshotter": true}}' >"$root/etc/docker/daemon.json"
    [ "$compose" = debian ] || install -D "$HASTMON_COMPOSE" "$root/usr/local/lib/docker/cli-plugins/docker-compose"
    on "$1" sh -c 'for program in docker containerd; do mkdir -p /run/engines/$0/$program /var/lib/$program
        echo "/run/engines/$0/$program /var/lib/$program none bind" >>/etc/fstab; done; systemctl daemon-reload && mount -a' "$1"
    on "$1" systemctl enable -q --now docker
}

boot_stack_hosts() {
    rm -rf "$HASTMON_HOSTS/engines"
    mkdir -p "$HASTMON_HOSTS/engines"
    HASTMON_HOSTS_OPTIONS+=" --bind=$HASTMON_HOSTS/engines:/run/engines"
    if [ "$compose" = newest ] && [ -z "${HASTMON_COMPOSE:-}" ]; then
        micromamba create -q -y -p "$HASTMON_HOSTS/conda" -c conda-forge docker-compose
        HASTMON_COMPOSE=$HASTMON_HOSTS/conda/bin/docker-compose
    fi
    boot_image_hosts
    for_hosts close_firewall "$nodes"
    for_hosts prepare_docker 'a and b'
    (cd "$HASTMON_HOSTS" && apt-get download -qq -o APT::Sandbox::User=root docker-registry && dpkg -x docker-registry_*.deb engines && rm docker-registry_*.deb)
    on a sh -e <<'END'
echo '127.0.0.1 registry.example.org' >>/etc/hosts
printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: /run/engines/registry}}\nhttp: {addr: "127.0.0.1:5000"}\n' >/run/engines/registry.yml
printf '[Service]\nExecStart=/run/engines/usr/bin/docker-registry serve /run/engines/registry.yml\n[Install]\nWantedBy=multi-user.target\n' >/usr/lib/systemd/system/registry.service
systemctl enable -q --now registry
END
    cp -r tests/booted/shop "$HASTMON_HOSTS/a/root/root/"
}

# Puts a version with one more layer into the registry, and not into the engine of a.
publish() { # NAME VERSION
    on a sh -e -s "$registry/$1" "$2" >/dev/null <<'END'
id=$(docker run -d "$1" sh -c "echo $2 >/www/version") && docker wait "$id" && docker commit -c 'CMD ["/start"]' "$id" next && docker rm "$id"
docker tag "$1" present && docker tag next "$1" && docker push -q "$1" && docker tag present "$1" && docker rmi next present
END
}

write_blog() { # NODE
    on "$1" sh -c 'mkdir /srv/blog && cat >/srv/blog/compose.yaml' <<END
services: {blog: {image: $registry/shop, restart: always, networks: [proxy]}}
networks: {proxy: {external: true}}
END
}

install_stacks() {
    on a sh -e -s $registry >/dev/null <<'END'
/root/shop/build docker && docker tag shop base
cp /root/shop/proxy /root/image/
tar -C /root/image -c . | docker import -c 'CMD ["sh", "-c", "trap exit TERM; nc -ll -p 80 -e /proxy & wait"]' - proxy
for server in postgresql mariadb; do rm -r /root/image && /root/shop/build docker $server && docker tag shop shop-$server && docker tag db $server; done
for pair in proxy:proxy shop-postgresql:shop postgresql:postgres shop-mariadb:wiki mariadb:mariadb; do
    docker tag "${pair%:*}" "$1/${pair#*:}" && docker push -q "$1/${pair#*:}"
done
docker rmi shop db proxy shop-postgresql postgresql shop-mariadb mariadb && docker image prune -f
mkdir -p /srv/proxy /srv/wiki/uploads /srv/notes/uploads && chown 4711 /srv/*/uploads
printf '%s\n' shop wiki notes blog >/srv/proxy/proxy.conf
printf 'FROM base\nCOPY version /www/version\n' >/srv/notes/Dockerfile && echo 1 >/srv/notes/version
cat >/srv/notes/compose.yaml <<EOF
services: {notes: {build: ., restart: unless-stopped, volumes: ["data:/data", "./uploads:/www/uploads"], networks: [proxy]}}
networks: {proxy: {external: true}}
volumes: {data: {}}
EOF
cat >/srv/wiki/compose.yaml <<EOF
services:
  wiki:
    image: $(docker image inspect -f '{{index .RepoDigests 0}}' "$1/wiki")
    restart: always
    environment: {MYSQL_HOST: db, PRICE: 5\$\$}
    volumes: ["./uploads:/www/uploads"]
    networks: [default, proxy]
    depends_on: {db: {condition: service_healthy}}
  db: {image: $1/mariadb, restart: always, volumes: ["db:/var/lib/mysql"], healthcheck: {test: "mariadb -u shop -pchange-me -e 'DO 1'", interval: 3s}}
networks: {proxy: {external: true}}
volumes: {db: {}}
EOF
END
    for stack in proxy shop; do
        sed -n "\|^# /srv/$stack/compose.yaml|,/^\`\`\`/{/^\`\`\`/!p}" docs/compose.md | on a sh -c "cat >/srv/$stack/compose.yaml"
    done
    on a sh -c 'for stack in proxy shop wiki notes; do cd /srv/$stack && docker compose --progress quiet up -d || exit; done'
    for stack in shop wiki notes; do await prints tea a curl -fsS -m 5 -d tea "http://192.0.2.1/$stack/cgi-bin/orders"; done
    on a ufw route allow 80/tcp
    on a systemctl stop docker docker.socket
    time_until_answer "the stacks' own start, with that of Docker" http://192.0.2.1/shop/cgi-bin/orders on a systemctl start docker
    on a ufw route delete allow 80/tcp
}
