---
# The variables are described in docs/ansible.md.
hastmon_package: ""
hastmon_secret: ""
hastmon_apply_secret: ""
hastmon_apply_hosts: "{{ hastmon_nodes | map(attribute='name') | list }}"
hastmon_nodes: []
hastmon_witnesses: []
hastmon_settings: []
hastmon_resources: {}
hastmon_allow_interruption: false
