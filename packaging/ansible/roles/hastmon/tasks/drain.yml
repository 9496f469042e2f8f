---
- name: Find out whether hastmonctl has --for-shutdown
  ansible.builtin.command:
    argv: [/usr/sbin/hastmonctl, drain, --help]
  register: hastmon_drain_help
  check_mode: false
  changed_when: false

# A drain is also refused while a standby is not in sync yet, as after the reboot of the previous host.
- name: Drain the host until it can be shut down
  vars:
    hastmon_has_option: "{{ '--for-shutdown' in hastmon_drain_help.stdout }}"
  ansible.builtin.command:
    argv: "{{ ['/usr/sbin/hastmonctl', 'drain'] + (['--for-shutdown'] if hastmon_has_option | bool else []) + [ansible_facts.nodename] }}"
  register: hastmon_drain
  # Without the option, the exit code is 0 even if the host is still needed.
  failed_when: hastmon_drain.rc != 0 or not (hastmon_has_option | bool or 'can be shut down now' in hastmon_drain.stdout)
  until: hastmon_drain is not failed
  retries: 60
  delay: 5
  changed_when: true
