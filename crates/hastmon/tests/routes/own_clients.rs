//! Checks the mock and our requests against the providers' own clients: they must understand its answers, and send the
//! same write as hastmon.

use std::process::Command;

use serde_json::Value;

use crate::providers::{ADDRESS, Site, alias_line, mocked_lines, python};
use hastmon_harness::cloud::{PORT, TOKEN};

/// Moves the route to b with hastmon, and then runs a client that must read that and send the same write.
fn compare(site: &Site, line: &str, client: &mut Command) -> String {
    let take_writes = || {
        let requests = std::mem::take(&mut site.cloud.state().requests);
        requests.into_iter().rfind(|(_, _, body)| *body != Value::Null).unwrap()
    };
    [("a", 1), ("b", 2)].into_iter().for_each(|holder| site.take(line, holder));
    let ours = take_writes();
    let output = site.run(client);
    assert_eq!(output.code, 0, "{output:?} after {:?}", site.cloud.state().requests.last());
    assert_eq!(ours, take_writes());
    output.stdout
}

fn url() -> String {
    format!("http://{ADDRESS}:{PORT}")
}

const PYDO: &str = r#"
import pydo, sys
api = pydo.Client(token=sys.argv[2], endpoint=sys.argv[1])
droplet = api.droplets.list(name="b", enforce_https=False)["droplets"][0]["id"]
print(api.reserved_ips.get("203.0.113.9", enforce_https=False)["reserved_ip"]["droplet"]["id"] == droplet)
api.reserved_ips_actions.post("203.0.113.9", {"type": "assign", "droplet_id": droplet}, enforce_https=False)
"#;

const CLOUDFLARE: &str = r#"
import cloudflare, sys
api = cloudflare.Cloudflare(api_token=sys.argv[2], base_url=sys.argv[1] + "/client/v4").dns.records
[record] = api.list(zone_id="z1", type="A", name={"exact": "db.example.com"}).result
print(record.content == "10.78.0.2")
api.edit(record.id, zone_id="z1", type="A", name=record.name, content=record.content, ttl=int(record.ttl))
"#;

mod extended {
    use super::*;

    #[test]
    #[ignore = "needs hcloud"]
    fn hetzner() {
        let Some(site) = Site::new() else { return };
        let mut client = site.command("sh");
        client.args(["-ec", "hcloud floating-ip list -o noheader -o columns=ip,name; hcloud floating-ip describe 7 -o json; hcloud floating-ip assign db b"]);
        client.envs([("HCLOUD_ENDPOINT", format!("{}/v1", url())), ("HCLOUD_TOKEN", TOKEN.into())]);
        let output = compare(&site, &mocked_lines()[0], &mut client);
        assert!(output.starts_with("203.0.113.9") && output.replace(' ', "").contains("\"server\":2"), "{output}");

        let mut client = site.command("hcloud");
        client.args(["server", "change-alias-ips", "--network", "4", "--alias-ips", "10.0.0.9", "b"]);
        client.envs([("HCLOUD_ENDPOINT", format!("{}/v1", url())), ("HCLOUD_TOKEN", TOKEN.into())]);
        compare(&site, &alias_line(), &mut client);
    }

    #[test]
    #[ignore = "needs the providers' libraries"]
    fn digitalocean_and_cloudflare() {
        for (line, program) in mocked_lines()[1..].iter().zip([PYDO, CLOUDFLARE]) {
            let Some(site) = Site::new() else { return };
            assert_eq!(compare(&site, line, site.command(&python()).args(["-c", program, &url(), TOKEN])), "True\n");
        }
    }
}
