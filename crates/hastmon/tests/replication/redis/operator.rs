//! The commands that operate the whole cluster, with Redis servers that have no persistence.

use super::*;

#[test]
fn replicated_resource_shows_its_lag_and_keeps_its_data() {
    let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
    let (first, writer) = start_with_writer(cluster);
    let second = other(cluster, first);
    wait_for("the witness shows the lag", || {
        let view = cluster.view("w");
        let replica = &view["resources"][0]["replicas"][0];
        replica["node"] == second && replica["lag_bytes"].is_u64()
    });
    let metrics = metrics(cluster, first);
    for (metric, value) in [("in_sync", "1"), ("up", "1"), ("lag_bytes", "")] {
        let sample = format!("hastmon_copy_{metric}{{resource=\"{NAME}\",copy=\"{second}\"}} {value}");
        assert!(metrics.contains(&sample), "{sample}");
    }
    let drained = cluster.ctl("w", &["drain", first]);
    assert_eq!(drained.code, 0, "{drained:?}");
    writer.wait_writes(second);
    for command in ["stop", "start", "restart"] {
        order(cluster, "w", &[command]);
    }
    writer.wait_writes(second);
    assert_stored(&writer.acknowledged(), &numbers(cluster, second));
}

mod slow {
    use super::*;

    #[test]
    fn redis_without_persistence_rolls_with_one_switchover_and_keeps_its_keys() {
        let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
        cluster.edit_config(|config| format!("remote_apply on\n{config}"));
        let (first, writer) = start_with_writer(cluster);
        let second = other(cluster, first);
        cluster.edit_config(|config| config.replace("redis.conf", "redis.conf user=nobody"));
        let run_id = |node| info(cluster, node, "run_id");
        for (more, to) in [(&[][..], second), (&["--restart", NAME], first)] {
            let servers = ["a", "b"].map(run_id);
            let output = cluster.ctl("a", &[&["apply", "--yes", "--wait", "30s"], more].concat());
            assert_eq!(output.code, 0, "{output:?}");
            assert!(["a", "b"].map(run_id).iter().all(|server| !servers.contains(server)));
            writer.wait_writes(to);
        }
        assert_stored(&writer.acknowledged(), &numbers(cluster, first));
        assert_eq!(writer.primaries(), [first, second, first]);
    }
}
