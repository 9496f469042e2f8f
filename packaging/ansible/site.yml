---
- name: Set up a hastmon cluster
  hosts: hastmon
  become: true
  roles:
    - hastmon
