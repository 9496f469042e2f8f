# Scrapes three hastmon nodes. In hastmon.conf, give each node a metrics address that Prometheus can reach:
#
#     on nodeA { metrics 192.0.2.1:9458 }
#
# There is no authentication: anyone who can reach that address can read the metrics. With only a port (metrics 9458),
# access is limited to programs on the same host, such as a forwarding agent.

scrape_configs:
  - job_name: hastmon
    scrape_interval: 15s
    static_configs:
      - targets: ["192.0.2.1:9458", "192.0.2.2:9458", "192.0.2.3:9458"]

rule_files:
  - hastmon-rules.yml
