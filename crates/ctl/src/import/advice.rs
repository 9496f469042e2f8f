//! The advice for each keyword of keepalived that is not converted.

use super::remarks::Remarks;
use super::syntax::Statement;

/// The beginnings of keywords that concern only VRRP or the keepalived process.
const UNNEEDED: &str = "router_id lvs_id virtual_router_id authentication auth_type auth_pass version vrrp_version vrrp_strict strict_mode \
    vrrp_skip_check skip_check garp_ gna_ vrrp_garp vrrp_gna vrrp_mcast mcast_dst_ip enable_script_security native_ipv6 \
    accept debug process_names max_auto_priority dynamic_interfaces promote_secondaries check_unicast_src unicast_ttl \
    vrrp_iptables init_fail linkbeat_ global_tracking sync_group_tracking_weight";

/// The beginnings of keywords, and what to do instead.
const ADVICE: [(&str, &str); 11] = [
    (
        "virtual_server lvs_",
        "hastmon does not balance load; keep keepalived for this without its vrrp_ blocks, or use HAProxy",
    ),
    ("use_vmac vmac_ use_ipvlan", "there are no virtual MACs; neighbours must accept gratuitous ARP"),
    ("virtual_routes virtual_rules", "add `ocf heartbeat:Route ...` or an `exec` script after the addresses"),
    ("static_", "move this into the network configuration of the host"),
    (
        "smtp_ notification_email",
        "to get mail, set `notify` to a copy of /usr/share/doc/hastmon/examples/notify-mail.sh",
    ),
    ("preempt_delay", "a failback cannot be delayed; remove `failback on`, and move back with `hastmonctl switchover`"),
    ("dont_track_primary", "an address always needs a link on its interface"),
    ("track_bfd bfd_instance", "there is no BFD; use `require ping HOST`"),
    ("enable_snmp enable_traps enable_dbus snmp_", "monitor hastmon with `metrics` or `hastmonctl status --probe`"),
    ("vrrp_priority vrrp_no_swap vrrp_rt_priority", "use `realtime on`"),
    ("notify_ vrrp_notify", "a `notify` script receives the events of hastmon"),
];

/// Records a statement that produces no line.
pub(super) fn leave_out(statement: &Statement, remarks: &mut Remarks) {
    let is_among = |list: &str| list.split(' ').any(|start| statement.keyword().starts_with(start));
    if is_among(UNNEEDED) && !statement.keyword().contains(['=', ':', ' ']) {
        return remarks.unneeded(statement.keyword());
    }
    let advice = ADVICE.iter().find(|(list, _)| is_among(list)).map(|(_, advice)| *advice);
    statement.not_converted(advice.unwrap_or("no equivalent is known; see hastmon.conf(5) if you need it"), remarks);
}
