---
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ hastmon_package }}"
    dest: /var/cache/{{ hastmon_package | basename }}
    mode: "0644"

- name: Install the .deb
  ansible.builtin.apt:
    deb: /var/cache/{{ hastmon_package | basename }}
  when: hastmon_package.endswith('.deb')
  throttle: 1

- name: Install the .rpm
  ansible.builtin.dnf:
    name: /var/cache/{{ hastmon_package | basename }}
    # packaging/build does not sign its packages.
    disable_gpg_check: true
  when: not hastmon_package.endswith('.deb')
  throttle: 1
