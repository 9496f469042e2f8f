---
- name: Check the variables
  ansible.builtin.assert:
    that:
      - hastmon_secret | length >= 16
      - hastmon_nodes | length > 0
      - hastmon_resources | length > 0
    fail_msg: Set hastmon_nodes, hastmon_resources, and hastmon_secret with 16 or more characters.
    quiet: true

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
