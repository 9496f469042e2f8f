//! The status page in Chromium.

use serde_json::json;

use super::browser::Browser;
use super::{address, config_with_http, switch_over, three_nodes};
use hastmon_harness::plan::Plan;
use hastmon_harness::time::wait_for;

#[test]
fn page_on_the_witness_follows_a_failover_and_shows_names_as_text() {
    let Some(mut browser) = Browser::new() else { return };
    let lab = three_nodes().loopback();
    lab.write_config(&config_with_http(&lab).replace("resource res ", "resource \"<b>\" "));
    lab.run_standard();
    browser.open(&format!("http://{}/#minutes", address(&lab, "w")));
    browser.wait_text(".resource", "<b> Running Runs on a");
    browser.wait_text(".resource", "Would take over b in about");
    browser.wait_text(".resource", "b is ready");
    wait_for("all is well", || browser.count("#verdict.ok") == 1 && browser.count(".path.ok") == 3);
    browser.check_layout("healthy", 1440, "light");
    assert_eq!(browser.evaluate(include_str!("periods.js")), json!([]));

    switch_over(&lab, "<b>", "b");
    browser.wait_text(".incidents", "<b> moved a → b");
    browser.wait_text(".incidents", "switchover");
    browser.wait_text(".incidents", "Planned");
    browser.wait_text(".resource", "Would take over a in about");

    lab.power_off("b");
    browser.wait_text(".incidents", "<b> moved b → a down");
    browser.wait_text(".incidents li", "no primary was heard");
    browser.wait_text(".resource", "Would take over No node");
    wait_for("b is shown as down", || browser.count("#verdict.warning") == 1 && browser.count(".path.critical") == 2);
    browser.wait_text("h1", "<b> runs on a, without a standby: ");
    assert_eq!(browser.count("#problems li"), 1);
    assert_eq!(browser.count(".incidents li:first-child .number.planned"), 0);
    browser.check_layout("failover", 1920, "dark");
    browser.check_layout("phone", 360, "light");

    lab.ctl("a", &["pause", "<b>"]);
    browser.wait_text(".resource", "hastmonctl resume '<b>'");
    browser.type_in(".resource .command button", "\r");
    assert_eq!(browser.evaluate("String(getSelection())"), "hastmonctl resume '<b>'");
    assert_eq!(browser.count("b"), 0);

    // A frozen node keeps the connection open, like one whose network is down.
    lab.freeze("w");
    browser.wait_text("h1", "Lost contact with w");
    assert_eq!(browser.count(&format!(".links a[href^='http://{}/']", address(&lab, "a"))), 1);
    browser.check_layout("lost", 1440, "light");
    lab.thaw("w");
    browser.wait_text("#contact", "Live");
}

mod slow {
    use super::*;

    #[test]
    fn page_with_200_resources_puts_the_exception_first_and_works_by_keyboard() {
        let Some(mut browser) = Browser::new() else { return };
        // One node and rare heartbeats, so that the scripts leave processor time for the browser and for other tests.
        let plan = Plan::new(&["a"]).files().resources((0..200).map(|number| format!("site{number}")));
        let lab = plan.set("heartbeat_interval", "30").set("timeout", "60").set("stop_timeout", "30").loopback();
        lab.write_config(&config_with_http(&lab));
        lab.start("a");
        lab.role("a", "primary");
        (1..=200).for_each(|count| wait_for("another resource runs", || lab.running("a") >= count));
        browser.open(&format!("http://{}/", address(&lab, "a")));
        browser.wait_text(".totals", "200 running");
        lab.ctl("a", &["pause", "site150"]);
        browser.wait_text(".resource", "site150 Paused");
        browser.wait_text(".bars", "site0");
        browser.check_layout("many", 1920, "light");

        browser.type_in("#resources .more", "\r");
        assert_eq!(browser.count(".resource"), 200);
        assert_eq!(browser.evaluate("document.activeElement.innerText"), "Show fewer");
        browser.type_in("#filter", "site19");
        assert_eq!(browser.count(".resource"), 11);
    }
}
