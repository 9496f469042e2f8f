//! A former primary whose every write may have been acknowledged, as after a takeover.

use hastmon_replica::{Act, Position, Refusal};

use crate::cluster::{Cluster, LIMIT};
use crate::{A, B, ORDER, orders};

/// Promotes b without the last test commit of a, and without what `sql` has written there.
fn diverge(sql: &str) -> Option<Cluster> {
    let mut cluster = Cluster::running(2)?;
    cluster.prove();
    cluster.nodes[A].sql("CREATE SEQUENCE shop.numbers; CREATE TABLE shop.plain (n INT PRIMARY KEY) ENGINE=MyISAM");
    // A test commit names the changed tables in `hastmon.changes`. Such an entry counts as a write, because it may be the
    // only trace of one that has bypassed the log. None must be made after the fork.
    cluster.prove();
    cluster.catch_up(B);
    cluster.set_waiting(&[]);
    cluster.pause_proofs();
    cluster.nodes[B].is_on = false;
    cluster.nodes[B].sql("STOP SLAVE");
    cluster.nodes[A].sql(&format!("UPDATE hastmon.proof SET committed_at = committed_at + 1; {sql}"));
    cluster.nodes[A].part.stop(LIMIT).unwrap();
    cluster.nodes[A].is_on = false;
    cluster.promote(B);
    cluster.nodes[B].sql(ORDER);
    (cluster.nodes[A].is_on, cluster.acknowledged) = (true, Some(Position::END));
    Some(cluster)
}

#[test]
fn copy_with_only_test_commits_rejoins_and_is_never_refused() {
    let Some(mut cluster) = diverge("") else { return };
    cluster.until(A, |node| {
        assert_ne!(node.report.refused, Some(Refusal::Acknowledged), "{:?}", node.report.client_writes);
        node.acts.contains(&Act::Clone)
    });
    cluster.catch_up(A);
    assert!(orders(&cluster.nodes[A]).len() == 1 && !cluster.nodes[A].approved_loss);
}

#[test]
fn both_sides_count_the_transactions_of_clients() {
    let Some(mut cluster) = diverge(&format!(
        "{ORDER} BEGIN; UPDATE hastmon.proof SET committed_at = committed_at + 1; {ORDER} COMMIT; \
         INSERT INTO shop.plain VALUES (1); CREATE TABLE shop.more (n INT); DO NEXTVAL(shop.numbers); \
         XA START 'x'; {ORDER} XA END 'x'; XA PREPARE 'x'; XA COMMIT 'x'"
    )) else {
        return;
    };
    cluster.until(A, |node| node.report.refused.is_some());
    let (a, now) = (&cluster.nodes[A], cluster.nodes[A].sql("SELECT UNIX_TIMESTAMP()").parse::<u64>().unwrap());
    let writes = a.report.client_writes.unwrap();
    assert_eq!((a.report.refused, writes.count, writes.is_complete), (Some(Refusal::Acknowledged), 7, true));
    assert!(writes.times.is_some_and(|(first, last)| now - 3600 < first && last <= now), "{writes:?}");
    assert!(orders(a).len() == 3 && a.acts.is_empty());

    cluster.disputed_after = Some(writes.after);
    cluster.until(B, |node| node.report.client_writes.is_some_and(|it| it.is_complete && it.count == 1));
}
