---
# After a reboot, the daemon must first start and reach a quorum.
- name: Undrain the host
  ansible.builtin.command:
    argv: [/usr/sbin/hastmonctl, undrain, "{{ ansible_facts.nodename }}"]
  register: hastmon_undrain
  until: hastmon_undrain is not failed
  retries: 12
  delay: 5
  changed_when: true
