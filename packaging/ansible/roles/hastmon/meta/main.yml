---
galaxy_info:
  role_name: hastmon
  namespace: hastmon
  author: The hastmon authors
  description: Installs hastmon and keeps its configuration current
  license: BSD-2-Clause
  min_ansible_version: "2.14"
  platforms:
    - name: Debian
      versions: [all]
dependencies: []
