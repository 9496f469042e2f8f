---
- name: Check a temporary copy
  check_mode: false
  diff: false
  block:
    - name: Create a temporary directory
      ansible.builtin.tempfile:
        state: directory
      register: hastmon_staging
      changed_when: false

    - name: Stage the secret
      ansible.builtin.copy:
        content: "{{ hastmon_secret }}\n"
        dest: "{{ hastmon_staging.path }}/hastmon.secret"
        mode: "0600"
      changed_when: false
      no_log: true

    - name: Stage the key for hastmonctl apply
      ansible.builtin.copy:
        content: "{{ hastmon_apply_secret }}\n"
        dest: "{{ hastmon_staging.path }}/apply.key"
        mode: "0600"
      when: hastmon_apply_secret | length > 0 and inventory_hostname in hastmon_apply_hosts
      changed_when: false
      no_log: true

    - name: Compute its public half
      ansible.builtin.command:
        argv: [/usr/sbin/hastmonctl, apply, --make-key, -c, "{{ hastmon_staging.path }}/hastmon.conf"]
      when: hastmon_apply_secret | length > 0 and inventory_hostname in hastmon_apply_hosts
      register: hastmon_apply_key
      changed_when: false

    - name: Stage the configuration
      ansible.builtin.template:
        src: hastmon.conf.j2
        dest: "{{ hastmon_staging.path }}/hastmon.conf"
        mode: "0600"
      changed_when: false

    - name: Run hastmonctl check
      ansible.builtin.command:
        argv: [/usr/sbin/hastmonctl, check, --json, -c, "{{ hastmon_staging.path }}/hastmon.conf"]
      register: hastmon_check
      changed_when: false

    - name: Refuse a change that would interrupt a resource
      ansible.builtin.assert:
        that: hastmon_allow_interruption | bool or not (hastmon_check.stdout | from_json).reload_stops
        fail_msg: >-
          This change would stop {{ (hastmon_check.stdout | from_json).reload_stops | join(', ') }}.
          To accept that, pass -e hastmon_allow_interruption=true.
        quiet: true

  always:
    - name: Remove the temporary directory
      ansible.builtin.file:
        path: "{{ hastmon_staging.path }}"
        state: absent
      when: hastmon_staging.path is defined
      changed_when: false

- name: Continue only if all hosts accept the configuration
  ansible.builtin.assert:
    that: ansible_play_hosts | length == ansible_play_hosts_all | length
    fail_msg: Another host failed or is unreachable, so the configuration was not changed.
    quiet: true
