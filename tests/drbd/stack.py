"""Runs the steps of docs/compose.md that put a database container on DRBD, with a real Docker. This host is the client."""

import subprocess

from checks import wait_for_status, wait_until_in_sync
from guide import follow
from rig import HERE, WORK, a, b, fresh, host, require, say, start_hastmon, wait_for

# Each call of Docker takes an emulated processor a second or more.
CONFIGURATION = """secret "only for the guests of this test"
remote_apply on
apply_key 391a89430ae77be687dabbc691bd14d453ea7937f8b74ecd36ab47619ec5ba55
node a 192.0.2.1
node b 192.0.2.2
witness w 192.0.2.3
resource shop {
    heartbeat_interval 5
    timeout 20
    lease 40
    start_timeout 180
    status_timeout 60
    drbd /dev/mapper/data protected=on
    filesystem /dev/drbd0 /srv/data ext4
}"""
STACK = """services:
  db:
    image: db
    command: postgres -D /var/lib/postgresql/data
    user: postgres
    restart: always
    network_mode: host
    volumes: ["db:/var/lib/postgresql/data", "/usr/local/db/usr:/usr:ro"]
volumes:
  db:"""


def start_docker(node):
    node.do("modprobe overlay; setsid containerd --log-level error >/dev/console 2>&1 &")
    wait_for(f"containerd runs on {node}", lambda: node.run("test -S /run/containerd/containerd.sock")[0] == 0)
    node.do("setsid dockerd --log-level=error --bridge=none --iptables=false --userland-proxy=false >/dev/console 2>&1 &")
    wait_for(f"Docker runs on {node}", lambda: node.run("test -S /run/docker.sock && docker ps")[0] == 0)


def sql(statement, address="192.0.2.10"):
    server = ["-h", address, "-U", "shop", "-d", "postgres"]
    wait_for("the database answers", lambda: subprocess.call(["pg_isready", "-q", *server]) == 0)
    return subprocess.check_output(["psql", "-XqAt", *server, "-c", statement], text=True).split()


def run_on_one_host():
    host(f"'{HERE}/containers' '{WORK}/containers'")
    fresh(extra=WORK / "containers")
    for node in a, b:
        start_docker(node)
        # hastmon then runs docker-compose directly, which takes a third of the time.
        node.write("/root/.docker/config.json", '{"cliPluginsExtraDirs": ["/usr/local/bin"]}')
        node.do("mkdir /srv/data && tar -C /usr/local/db/image -c . | docker import - db && sync")
    a.write("/srv/shop/compose.yaml", STACK)
    a.do("cd /srv/shop && docker-compose create && tar -C /var/lib/docker/volumes/shop_db/_data -xf /usr/local/db/data.tar && docker-compose start")
    sql("CREATE TABLE orders AS SELECT 'tea' AS item", "192.0.2.1")


def set_up_disk():
    start_hastmon(CONFIGURATION)
    wait_for_status(a, r"copy: a: .*replica init.*\n *copy: b: .*replica init")
    a.do("hastmonctl replica init --yes shop")
    if wait_until_in_sync()[0] is b:
        a.do("hastmonctl switchover shop a")


def follow_page():
    follow((HERE / "../../docs/compose.md").read_text().split("### Or keep it in its container, on DRBD\n")[1])


def lose_power():
    sql("INSERT INTO orders VALUES ('coffee')")
    a.power_off()
    require(sql("INSERT INTO orders VALUES ('milk'); TABLE orders") == ["tea", "coffee", "milk"], "the failover has lost a commit")
    a.power_on()
    start_docker(a)
    require(not a.do("docker ps -q"), "the container runs on the standby")
    wait_until_in_sync()
    say(b.do("hastmonctl switchover shop"))
    require(sql("TABLE orders") == ["tea", "coffee", "milk"], "the switchover has lost a commit")


def guide_compose():
    run_on_one_host()
    set_up_disk()
    follow_page()
    lose_power()
