//! Each provider's two requests, made by the real helper process and the real clients.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use hastmon_core::config::{NodeName, load};
use hastmon_core::route::{Answer, Call, Fault, FaultKind, Reading};
use tempfile::TempDir;

use hastmon_harness::cloud::{Cloud, PORT, TOKEN};
use hastmon_harness::command::{Output, run};
use hastmon_harness::hosts::Hosts;
use hastmon_harness::time::{wait_for, wait_some};

const PAGE: &str = include_str!("../../../../docs/cloud.md");

/// The address of the host `x`, in the subnet of the mock's private network.
pub(crate) const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 78, 0, 5);

/// The host `x`, which has the servers and makes the calls of all nodes.
pub(crate) struct Site {
    hosts: Hosts,
    directory: TempDir,
    pub(crate) cloud: Cloud,
}

impl Site {
    pub(crate) fn new() -> Option<Self> {
        let hosts = Hosts::new(vec![("x".into(), ADDRESS)])?;
        let site = Self { cloud: Cloud::start(&hosts, ADDRESS), hosts, directory: tempfile::tempdir().unwrap() };
        site.save("token", &format!("{TOKEN}\r\n"));
        Some(site)
    }

    fn save(&self, name: &str, text: &str) {
        let path = self.directory.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o700)).unwrap();
    }

    /// A command that finds no proxy, no files of the user and no metadata service.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("AWS_EC2_METADATA_DISABLED", "true").env("HOME", self.directory.path());
        command.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").current_dir(self.directory.path());
        command
    }

    pub(crate) fn run(&self, command: &mut Command) -> Output {
        self.hosts.inside("x", || run(command))
    }

    fn serve(&self, command: &mut Command, port: u16) {
        self.hosts.inside("x", || {
            let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
            std::thread::spawn(move || child.wait());
            wait_for("the server listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
        });
    }

    /// `line` is a route without its keyword, in which `DIR` stands for the test's directory.
    fn call(&self, line: &str, (node, epoch): (&str, u64), replaces: Option<Reading>) -> Result<Answer, Fault> {
        let line = line.replace("DIR", self.directory.path().to_str().unwrap());
        let text = format!("node a 10.78.0.1\nnode b 10.78.0.2\nresource db {{\nexec /r\nroute {line}\n}}");
        let resource = load(&text, &NodeName::new(node).unwrap()).config.expect(&line).resources.remove(0);
        let route = resource.routes[0].clone();
        let own_id = route.own_id(node, &resource.own_addresses);
        let call =
            Call { id: 1, resource: resource.name, node: node.into(), route, own_id, epoch: Some(epoch), replaces };
        let mut command = self.command(hastmon_harness::programs::hastmon().to_str().unwrap());
        let output =
            self.run(command.arg0("hastmon route").env("HASTMON_ROUTE_CALL", serde_json::to_string(&call).unwrap()));
        assert!(!output.stdout.contains(TOKEN), "{output:?}");
        serde_json::from_str(&output.stdout).unwrap()
    }

    /// Whether the route points at the holder, and the reading.
    fn read(&self, line: &str, holder: (&str, u64)) -> (bool, Reading) {
        let Answer::Read(own_id, reading) = self.call(line, holder, None).expect(line) else { unreachable!() };
        (reading.holder == own_id && !reading.is_outdated, reading)
    }

    /// Moves the route to a holder of the lease that does not have it.
    pub(crate) fn take(&self, line: &str, holder: (&str, u64)) {
        let (is_here, seen) = self.read(line, holder);
        assert!(!is_here, "{line}");
        wait_some("the write is accepted", || {
            let result = self.call(line, holder, Some(seen.clone()));
            assert!(result.as_ref().err().is_none_or(|fault| fault.text.contains("locked")), "{line}: {result:?}");
            result.ok()
        });
        wait_for("the route has arrived", || self.read(line, holder).0);
    }

    /// Node a reads, and its write arrives only after b has taken the route.
    fn assert_late_write_is_refused(&self, line: &str) {
        let (_, seen) = self.read(line, ("a", 3));
        self.take(line, ("b", 4));
        assert_eq!(self.call(line, ("a", 3), Some(seen)).unwrap_err().kind, FaultKind::Unavailable);
        assert!(self.read(line, ("b", 4)).0);
    }

    fn fault(&self, line: &str) -> FaultKind {
        self.call(line, ("a", 9), None).expect_err(line).kind
    }
}

/// The lines of the providers that the mock imitates.
pub(crate) fn mocked_lines() -> [String; 3] {
    let lines = [
        ("hetzner 203.0.113.9", "v1"),
        ("digitalocean 203.0.113.9", "v2"),
        ("cloudflare db.example.com zone=z1", "client/v4"),
    ];
    lines.map(|(line, path)| format!("{line} token_file=DIR/token api=http://{ADDRESS}:{PORT}/{path}"))
}

/// The first `route` line of the page.
pub(crate) fn alias_line() -> String {
    let line = PAGE.lines().find_map(|line| line.trim().strip_prefix("route ")).unwrap();
    format!("{} api=http://{ADDRESS}:{PORT}/v1", line.replace("/etc/hastmon/hetzner", "DIR/token"))
}

pub(crate) fn python() -> String {
    std::env::var("HASTMON_TEST_CLOUD_PYTHON")
        .expect("set HASTMON_TEST_CLOUD_PYTHON to a Python with moto and the providers' libraries")
}

#[test]
fn json_apis_move_the_route_and_their_errors_are_told_apart() {
    let Some(site) = Site::new() else { return };
    site.save("wrong", "wrong");
    for line in mocked_lines() {
        [("a", 1), ("b", 2)].into_iter().for_each(|holder| site.take(&line, holder));
        for (failure, kind) in [(503, FaultKind::Unavailable), (429, FaultKind::Limited)] {
            site.cloud.state().failure = Some(failure);
            assert_eq!(site.fault(&line), kind, "{line}");
        }
        site.cloud.state().failure = None;
        assert_eq!(site.fault(&line.replace(":8470", ":1")), FaultKind::Unreachable, "{line}");
        for (word, slip) in
            [("/token", "/wrong"), ("/token", "/missing"), ("113.9", "113.8"), ("db.example", "bd.example")]
        {
            assert!(
                !line.contains(word) || site.fault(&line.replace(word, slip)) == FaultKind::Denied,
                "{line}: {slip}"
            );
        }
    }
}

#[test]
fn alias_ips_move_together_and_leave_other_aliases_alone() {
    let Some(site) = Site::new() else { return };
    site.cloud.state().aliases[0] = vec!["10.0.0.7".into(), "10.0.0.9".into(), "10.0.0.8".into()];
    std::thread::scope(|scope| {
        scope.spawn(|| site.take(&alias_line(), ("b", 1)));
        site.take(&alias_line().replace("10.0.0.9", "10.0.0.8"), ("b", 1));
    });
    let [a, b, _] = site.cloud.state().aliases.clone();
    assert!(a == ["10.0.0.7"] && b.len() == 2, "{a:?} {b:?}");
    assert_eq!(site.fault(&format!("{} network=5", alias_line())), FaultKind::Denied);
}

#[test]
fn check_compares_the_provider_with_the_host() {
    let Some(site) = Site::new() else { return };
    assert_eq!(site.run(site.command("ip").args(["address", "add", "10.78.0.1/32", "dev", "lo"])).code, 0);
    let [floating, reserved, name] = mocked_lines();
    site.cloud.state().record = "203.0.113.1".into();
    for (line, finding) in [
        (floating.clone(), "no `address` line"),
        (format!("{floating} a=2 b=1"), "so it is not this host"),
        (format!("{floating} a=9"), "cannot read the server 9"),
        (alias_line(), "outside the network's subnets"),
        (name.clone(), "would be replaced by the private"),
        (format!("{name} a=10.78.0.2"), "which this host lacks"),
        (format!("{reserved}\nroute {}", reserved.replace("113.9", "113.8")), "cannot point at this node together"),
    ] {
        let text = format!(
            "control DIR/control\nstatedir DIR\nnode a 10.78.0.1\nnode b 10.78.0.2\nresource db {{\nexec /bin/false\nroute {line}\n}}"
        );
        site.save("conf", &text.replace("DIR", site.directory.path().to_str().unwrap()));
        let mut check = site.command(hastmon_harness::programs::hastmonctl().to_str().unwrap());
        let output = site.run(check.args(["-c", "conf", "--node", "a", "check", "--run"]));
        assert!(output.stdout.contains(finding) || output.stderr.contains(finding), "{line}: {output:?}");
    }
}

#[test]
fn knot_moves_the_name_and_refuses_a_late_update() {
    let Some(site) = Site::new() else { return };
    let name = "ddns-key.db.production.eu-central.example.com";
    let key = |secret: &str| format!("key \"{name}\" {{ algorithm hmac-sha256; secret \"{secret}\"; }};\n");
    let (secret, directory) = ("b25seSBmb3IgdGVzdHMsIG9ubHkgZm9yIHRlc3RzLi4=", site.directory.path().display());
    site.save("key", &key(secret));
    site.save("wrong", &key("d3Jvbmc="));
    site.save("example.com.zone", "@ 60 SOA ns admin 1 60 60 60 5\n@ 60 NS ns\nns 60 A 127.0.0.1\n");
    let config = format!(
        "server:\n  listen: 127.0.0.1@53\n  rundir: {directory}\ndatabase:\n  storage: {directory}\n\
         key:\n  - id: {name}\n    algorithm: hmac-sha256\n    secret: {secret}\n\
         acl:\n  - id: update\n    key: {name}\n    action: update\n\
         zone:\n  - domain: example.com\n    storage: {directory}\n    acl: update\n"
    );
    site.save("knot.conf", &config);
    site.serve(site.command("knotd").args(["-c", "knot.conf"]), 53);
    let line = "rfc2136 db.example.com server=127.0.0.1 token_file=DIR/key";
    wait_for("the zone is loaded", || site.call(line, ("a", 1), None).is_ok());
    [("a", 1), ("b", 2)].into_iter().for_each(|holder| site.take(line, holder));
    // The name points at b all the time, so only the new epoch refuses this write.
    site.assert_late_write_is_refused(line);
    assert_eq!(site.run(site.command("dig").args(["+short", "@127.0.0.1", "db.example.com"])).stdout, "10.78.0.2\n");
    // Nodes of other releases read and write this record too.
    let marker = site.run(site.command("dig").args(["+short", "@127.0.0.1", "_hastmon.db.example.com", "TXT"]));
    assert_eq!(marker.stdout, "\"epoch=4\"\n");
    assert_eq!(site.fault(&line.replace("/key", "/wrong")), FaultKind::Denied);
    assert_eq!(site.fault(&line.replace("/key", "/token")), FaultKind::Denied);
    assert_eq!(site.fault(&format!("{line} port=1")), FaultKind::Unreachable);

    // Nothing listens at the first server.
    let wildcard = "rfc2136 *.apps.example.com server=127.0.0.2,127.0.0.1 token_file=DIR/key";
    let both = format!("{wildcard} a=2001:db8::1,10.78.0.1 b=10.78.0.2,2001:db8:0::2");
    [("a", 1), ("b", 2)].into_iter().for_each(|holder| site.take(&both, holder));
    let found = site.run(site.command("dig").args(["+short", "@127.0.0.1", "x.apps.example.com", "AAAA"]));
    assert_eq!((found.stdout.as_str(), site.read(&both, ("b", 2)).1.warning), ("2001:db8::2\n", None));
    assert!(site.read(wildcard, ("b", 2)).1.warning.unwrap().contains("AAAA record 2001:db8::2"));

    site.take(&format!("{line} a=203.0.113.1"), ("a", 5));
    assert_eq!(site.fault(line), FaultKind::Denied, "a private address replaces a public one only on request");
    site.take(&format!("{line} a=10.78.0.1"), ("a", 6));
}

#[test]
fn script_of_the_page_moves_the_route() {
    let Some(site) = Site::new() else { return };
    let script = PAGE.split("```sh\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    site.save("move", &script.replace("provider-cli", "./provider-cli"));
    site.save("provider-cli", "#!/bin/sh\ncase $1 in show) touch at; cat at ;; move) echo \"$3\" >at ;; esac\n");
    [("a", 1), ("b", 2)].into_iter().for_each(|holder| site.take("DIR/move web", holder));
    for (code, kind) in [(1, FaultKind::Unreachable), (75, FaultKind::Limited), (77, FaultKind::Denied)] {
        site.save("provider-cli", &format!("#!/bin/sh\ncat \"$HASTMON_TOKEN_FILE\" >&2; exit {code}\n"));
        assert_eq!(site.fault("DIR/move web token_file=DIR/token"), kind);
    }
}

/// Starts moto, whose filter for private addresses would overlook the secondary ones, and which would not reassign one.
const MOTO: &str = r#"
from moto.ec2.models.elastic_network_interfaces import NetworkInterface as Interface, NetworkInterfaceBackend as Backend
from moto.server import main
value, assign = Interface.get_filter_value, Backend.assign_private_ip_addresses
def with_secondaries(self, name, *rest):
    addresses = [entry["PrivateIpAddress"] for entry in self.private_ip_addresses]
    return addresses if name == "addresses.private-ip-address" else value(self, name, *rest)
def reassign(self, interface, addresses, *rest):
    for other in self.enis:
        self.unassign_private_ip_addresses(other, addresses)
    return assign(self, interface, addresses, *rest)
Interface.get_filter_value, Backend.assign_private_ip_addresses = with_secondaries, reassign
main(["-p", "5000"])
"#;

/// Creates the instances a and b in moto, and prints an elastic IP, two route tables and an interface in another zone.
const EC2_SETUP: &str = r#"
import boto3
ec2 = boto3.client("ec2", "eu-west-1", endpoint_url="http://127.0.0.1:5000", aws_access_key_id="x", aws_secret_access_key="x")
vpc = ec2.create_vpc(CidrBlock="10.78.0.0/16")["Vpc"]["VpcId"]
subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.78.0.0/24")["Subnet"]["SubnetId"]
for name in "ab":
    tags = [{"ResourceType": "instance", "Tags": [{"Key": "Name", "Value": name}]}]
    [last] = ec2.run_instances(ImageId="ami-12c6146b", MinCount=1, MaxCount=1, SubnetId=subnet, TagSpecifications=tags)["Instances"]
other = ec2.create_subnet(VpcId=vpc, CidrBlock="10.78.1.0/24", AvailabilityZone="eu-west-1c")["Subnet"]["SubnetId"]
far = ec2.create_network_interface(SubnetId=other)["NetworkInterface"]["NetworkInterfaceId"]
for interface in far, last["NetworkInterfaces"][0]["NetworkInterfaceId"]:
    ec2.modify_network_interface_attribute(NetworkInterfaceId=interface, SourceDestCheck={"Value": False})
tables = [ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"] for _ in "ab"]
print(ec2.allocate_address(Domain="vpc")["PublicIp"], ",".join(tables), far)
"#;

mod extended {
    use super::*;

    #[test]
    #[ignore = "needs moto"]
    fn moto_moves_all_kinds_of_address_and_refuses_a_late_association() {
        let Some(site) = Site::new() else { return };
        site.serve(site.command(&python()).args(["-c", MOTO]), 5000);
        let created = site.run(site.command(&python()).args(["-c", EC2_SETUP]));
        assert_eq!(created.code, 0, "{created:?}");
        site.save("aws", "[default]\naws_access_key_id = x\naws_secret_access_key = x\n");
        let options = "region=eu-west-1 token_file=DIR/aws api=http://127.0.0.1:5000";
        let [ip, tables, far] = created.stdout.split_whitespace().collect::<Vec<_>>()[..] else {
            panic!("{created:?}")
        };
        let elastic = format!("aws_elastic {ip} {options}");
        site.assert_late_write_is_refused(&elastic);
        site.take(&elastic, ("a", 5));
        site.assert_late_write_is_refused(&elastic);
        [("a", 1), ("b", 2)]
            .into_iter()
            .for_each(|holder| site.take(&format!("aws_private 10.78.0.200 {options}"), holder));
        assert_eq!(site.fault(&format!("aws_private 10.78.0.200 {options} a={far}")), FaultKind::Denied);

        let routed = format!("aws_route_table 192.168.0.9 table={tables} {options}");
        assert_eq!(site.fault(&routed), FaultKind::Denied, "the instance a checks the destination of packets");
        let routed = format!("{routed} a={far}");
        [("b", 1), ("a", 2)].into_iter().for_each(|holder| site.take(&routed, holder));
        let describe = "ec2 describe-route-tables --region eu-west-1 --endpoint-url http://127.0.0.1:5000";
        let described =
            site.run(site.command("aws").args(describe.split(' ')).env("AWS_SHARED_CREDENTIALS_FILE", "aws"));
        assert_eq!(described.stdout.matches(far).count(), 2, "{described:?}");
        assert_eq!(site.fault(&routed.replace("192.168.0.9", "10.78.9.9")), FaultKind::Denied);
        assert_eq!(site.fault(&elastic.replace("DIR/aws", "DIR/token")), FaultKind::Denied);
        assert_eq!(site.fault(&format!("aws_elastic 203.0.113.8 {options}")), FaultKind::Denied);
        assert_eq!(site.fault(&elastic.replace(":5000", ":1")), FaultKind::Unreachable);

        // Only AWS's own client can use this profile.
        site.save("keys", r#"{"Version": 1, "AccessKeyId": "x", "SecretAccessKey": "x"}"#);
        site.save("aws", "[default]\ncredential_process = cat keys\n");
        site.take(&elastic, ("a", 6));
    }
}
