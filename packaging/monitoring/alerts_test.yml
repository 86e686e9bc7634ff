# promtool test rules alerts_test.yml
# These tests check the texts. ../monitoring_alerts_test.go checks when each alert fires.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    name: an alert says what has failed and what to do
    input_series:
      - { series: 'lbd_outage{instance="a",listener="web",pool="app"}', values: '1x10' }
      - { series: 'lbd_outage{instance="a",listener="tls"}', values: '1x10' }
      - { series: 'lbd_outage{instance="b"}', values: '1x10' }
      - { series: 'lbd_problem{instance="a",subject="route shop"}', values: '1x10' }
      - { series: 'lbd_pool_overloaded{instance="a",pool="app"}', values: '1x10' }
      - { series: 'lbd_certificate_first_overdue_timestamp_seconds{instance="a",listener="tls"}', values: '0x10' }
    alert_rule_test:
      - eval_time: 10m
        alertname: CirqueOutage
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, pool: app }
            exp_annotations: { summary: "a fails to serve clients of pool app", do: &do "lbctl status names the place and the most frequent cause" }
          - exp_labels: { severity: critical, instance: a, listener: tls }
            exp_annotations: { summary: "a fails to serve clients of listener tls", do: *do }
          - exp_labels: { severity: critical, instance: b }
            exp_annotations: { summary: "b fails to serve clients", do: *do }
      - eval_time: 10m
        alertname: CirqueProblem
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, subject: route shop }
            exp_annotations: { summary: "a has a problem with route shop", do: "lbctl status on any node shows the problem and its fix" }
      - eval_time: 10m
        alertname: CirquePoolOverloaded
        exp_alerts:
          - exp_labels: { severity: warning, pool: app }
            exp_annotations: { summary: "pool app gets more requests than it can serve", do: "lbctl status shows both rates, and who causes the load" }
      - eval_time: 10m
        alertname: CirqueCertificateExpires
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, listener: tls }
            exp_annotations: { summary: "a certificate of tls should have been renewed 10m 0s ago", do: "lbctl cert list" }
