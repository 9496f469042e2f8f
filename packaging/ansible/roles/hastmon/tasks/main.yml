---
- name: Check the variables
  ansible.builtin.assert:
    that:
      - hastmon_secret | length >= 16
      - hastmon_nodes | length > 0
      - hastmon_resources | length > 0
    fail_msg: Set hastmon_nodes, hastmon_resources, and hastmon_secret with 16 or more characters.
    quiet: true

- name: Check the variables for hastmonctl apply
  ansible.builtin.assert:
    that:
      - hastmon_apply_secret | length >= 16
      - hastmon_apply_secret != hastmon_secret
      - hastmon_apply_hosts | intersect(ansible_play_hosts) | length > 0
    fail_msg: >-
      hastmon_apply_secret needs 16 or more characters, and must differ from hastmon_secret.
      hastmon_apply_hosts needs the inventory name of a data node in this run.
    quiet: true
  when: hastmon_apply_secret | length > 0

- name: Install hastmon
  ansible.builtin.import_tasks: install.yml
  when: hastmon_package | length > 0

- name: Validate the new configuration
  ansible.builtin.import_tasks: validate.yml

- name: Write the secret
  ansible.builtin.copy:
    content: "{{ hastmon_secret }}\n"
    dest: /etc/hastmon/hastmon.secret
    mode: "0600"
  no_log: true

# The inventory decides who gets the key, because a witness could report any host name.
- name: Write the key for hastmonctl apply
  ansible.builtin.copy:
    content: "{{ hastmon_apply_secret }}\n"
    dest: /etc/hastmon/apply.key
    mode: "0600"
  when: hastmon_apply_secret | length > 0 and inventory_hostname in hastmon_apply_hosts
  no_log: true

- name: Write the configuration
  ansible.builtin.template:
    src: hastmon.conf.j2
    dest: /etc/hastmon/hastmon.conf
    mode: "0600"
    backup: true

# This comes before the reload, so that a new node runs when the others begin to count it.
- name: Start hastmon
  ansible.builtin.systemd:
    name: hastmon
    enabled: true
    state: started

# A handler would miss a file that an interrupted run has already written.
- name: Reload each daemon that uses another configuration
  ansible.builtin.command: /usr/sbin/hastmonctl reload
  when: (hastmon_check.stdout | from_json).reload_needed
  changed_when: true
  throttle: 1
