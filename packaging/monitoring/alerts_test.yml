# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - interval: 30s
    name: a calm node alerts nobody
    input_series:
      - { series: 'lbd_bgp_session_up{instance="a",router="10.0.0.1"}', values: '1x40' }
      - { series: 'up{job="cirque",instance="a"}', values: '1x40' }
      - { series: 'lbd_requests_total{instance="a",listener="web",pool="app",code_class="2xx"}', values: '0+3000x40' }
      - { series: 'lbd_requests_total{instance="a",listener="web",pool="app",code_class="5xx"}', values: '0+3x40' }
      - { series: 'lbd_backend_up{instance="a",pool="app",backend="10.0.0.1:80"}', values: '1x40' }
      - { series: 'lbd_backend_up{instance="a",pool="app",backend="10.0.0.2:80"}', values: '0x40' }
      - { series: 'lbd_backend_standby{instance="a",pool="app",backend="10.0.0.2:80"}', values: '1x40' }
      - { series: 'lbd_slots{instance="a",state="dead"}', values: '0x40' }
      - { series: 'lbd_config_last_reload_successful{instance="a"}', values: '1x40' }
      - { series: 'lbd_rejected_connections_total{instance="a",listener="web",reason="connection_limit"}', values: '3x40' }
      - { series: 'lbd_rejected_connections_total{instance="a",listener="web",reason="client_limit"}', values: '0+5x40' }
      - { series: 'lbd_cluster_epoch_counter{instance="a",cluster="east"}', values: '7x40' }
      - { series: 'lbd_cluster_epoch_counter{instance="b",cluster="east"}', values: '7x40' }
      - { series: 'lbd_cluster_epoch_counter{instance="c",cluster="west"}', values: '40x40' }
      - { series: 'lbd_xdp_packets_total{instance="a",reason="xdp_no_port",verdict="pass"}', values: '0+6000x40' }
      - { series: 'lbd_xdp_packets_total{instance="a",reason="xdp_bad_tag",verdict="drop"}', values: '0+3x40' }
      - { series: 'lbd_access_log_dropped_lines_total{instance="a"}', values: '0x40' }
      - { series: 'lbd_request_duration_seconds_bucket{instance="a",listener="web",pool="app",le="1"}', values: '0+100x40' }
      - { series: 'lbd_request_duration_seconds_bucket{instance="a",listener="web",pool="app",le="+Inf"}', values: '0+100x40' }
      - { series: 'lbd_certificate_first_expiry_timestamp_seconds{instance="a",listener="tls"}', values: '8640000x40' }
      - { series: 'lbd_steering_mode{instance="a",mode="off"}', values: '0x40' }
    alert_rule_test:
      - { eval_time: 15m, alertname: CirqueNodeDown }
      - { eval_time: 15m, alertname: CirqueErrors }
      - { eval_time: 15m, alertname: CirquePoolDown }
      - { eval_time: 15m, alertname: CirqueBackendDown }
      - { eval_time: 15m, alertname: CirqueWorkerMissing }
      - { eval_time: 15m, alertname: CirqueReloadRejected }
      - { eval_time: 15m, alertname: CirqueConnectionsRejected }
      - { eval_time: 15m, alertname: CirqueNodesDisagree }
      - { eval_time: 15m, alertname: CirqueSlow }
      - { eval_time: 15m, alertname: CirqueAccessLogLosesLines }
      - { eval_time: 15m, alertname: CirqueCertificateExpires }
      - { eval_time: 15m, alertname: CirqueFastPathLost }
      - { eval_time: 15m, alertname: CirqueRouterHasNoRoutes }
      - { eval_time: 15m, alertname: CirquePacketsLost }
  - interval: 30s
    name: each problem of the status fires
    input_series:
      - { series: 'lbd_problem{instance="a",subject="route shop"}', values: '1x10' }
    alert_rule_test:
      - { eval_time: 1m, alertname: CirqueProblem }
      - eval_time: 4m
        alertname: CirqueProblem
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, subject: route shop }
            exp_annotations: { summary: "a has a problem with route shop", do: "lbctl status on any node shows the problem and its fix" }
  - interval: 15s
    name: an overload fires, and a burst does not
    input_series:
      - { series: 'lbd_pool_overloaded{instance="a",pool="app"}', values: '1x10' }
      - { series: 'lbd_pool_overloaded{instance="a",pool="burst"}', values: '1 stale' }
    alert_rule_test:
      - eval_time: 1m
        alertname: CirquePoolOverloaded
        exp_alerts:
          - exp_labels: { severity: warning, pool: app }
            exp_annotations: { summary: "pool app gets more requests than it can serve", do: "lbctl status shows both rates and the heaviest clients" }
  - interval: 15s
    name: a problem with gaps fires, and a brief one does not
    input_series:
      - { series: 'lbd_problem{instance="a",subject="route shop"}', values: '1x3 stale _ 1x3 stale _ 1x3 stale _ 1x3' }
      - { series: 'lbd_problem{instance="a",subject="route brief"}', values: '1x5 stale' }
    alert_rule_test:
      - { eval_time: 2m, alertname: CirqueProblem }
      - eval_time: 3m
        alertname: CirqueProblem
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, subject: route shop }
            exp_annotations: { summary: "a has a problem with route shop", do: "lbctl status on any node shows the problem and its fix" }
  - interval: 30s
    name: a node in trouble says which
    input_series:
      - { series: 'up{job="cirque",instance="a"}', values: '0x40' }
      - { series: 'lbd_requests_total{instance="a",listener="web",pool="app",code_class="2xx"}', values: '0+900x40' }
      - { series: 'lbd_requests_total{instance="a",listener="web",pool="app",code_class="5xx"}', values: '0+100x40' }
      - { series: 'lbd_backend_up{instance="a",pool="app",backend="10.0.0.1:80"}', values: '0x40' }
      - { series: 'lbd_slots{instance="a",state="dead"}', values: '1x40' }
      - { series: 'lbd_config_last_reload_successful{instance="a"}', values: '0x40' }
      - { series: 'lbd_rejected_connections_total{instance="a",listener="web",reason="connection_limit"}', values: '0+5x40' }
      - { series: 'lbd_cluster_epoch_counter{instance="a",cluster="east"}', values: '7x40' }
      - { series: 'lbd_cluster_epoch_counter{instance="b",cluster="east"}', values: '9x40' }
      - { series: 'lbd_bgp_session_up{instance="a",router="10.0.0.1"}', values: '0x40' }
      - { series: 'lbd_xdp_packets_total{instance="a",reason="xdp_bad_tag",verdict="drop"}', values: '0+300x40' }
      - { series: 'lbd_access_log_dropped_lines_total{instance="a"}', values: '0+30x40' }
      - { series: 'lbd_request_duration_seconds_bucket{instance="a",listener="web",pool="app",le="1"}', values: '0x40' }
      - { series: 'lbd_request_duration_seconds_bucket{instance="a",listener="web",pool="app",le="2"}', values: '0+100x40' }
      - { series: 'lbd_request_duration_seconds_bucket{instance="a",listener="web",pool="app",le="+Inf"}', values: '0+100x40' }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 15m, exp_samples: [{ labels: '{}', value: 12 }] }
      - { expr: 'count(ALERTS{alertname="CirquePoolDown",alertstate="firing",pool="app"})', eval_time: 2m, exp_samples: [{ labels: '{}', value: 1 }] }
      - { expr: 'count(ALERTS{alertname="CirqueErrors",alertstate="firing",listener="web"})', eval_time: 10m, exp_samples: [{ labels: '{}', value: 1 }] }
  - interval: 1m
    name: certificates and a lost fast path
    input_series:
      - { series: 'lbd_acme_certificates{instance="a",state="valid"}', values: '3x200' }
      - { series: 'lbd_acme_certificates{instance="a",state="failing"}', values: '0x20 1x180' }
      - { series: 'lbd_certificate_first_expiry_timestamp_seconds{instance="a",listener="tls"}', values: '864000x200' }
      - { series: 'lbd_steering_mode{instance="a",mode="native"}', values: '1x60 0x60' }
      - { series: 'lbd_steering_mode{instance="a",mode="off"}', values: '0x60 1x60' }
      - { series: 'lbd_steering_mode{instance="b",mode="native"}', values: '1x60 0x60' }
      - { series: 'lbd_steering_mode{instance="b",mode="sk_lookup"}', values: '0x60 1x60' }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname="CirqueCertificateExpires",alertstate="firing"})', eval_time: 90m, exp_samples: [{ labels: '{}', value: 1 }] }
      - { expr: 'count(ALERTS{alertname="CirqueCertificateNotRenewed",alertstate="firing"})', eval_time: 70m, exp_samples: [] }
      - { expr: 'count(ALERTS{alertname="CirqueCertificateNotRenewed",alertstate="firing"})', eval_time: 90m, exp_samples: [{ labels: '{}', value: 1 }] }
      - { expr: 'count(ALERTS{alertname="CirqueFastPathLost",alertstate="firing"})', eval_time: 65m, exp_samples: [{ labels: '{}', value: 2 }] }
  - interval: 1m
    name: a store loses a voter, and then its quorum
    input_series:
      - { series: 'lbd_store_voters{instance="a",state="down"}', values: '0x9 1x19 2x19' }
      - { series: 'lbd_store_quorum{instance="a"}', values: '1x29 0x19' }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 15m, exp_samples: [] }
      - { expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 25m, exp_samples: [{ labels: '{alertname="CirqueStoreVoterDown"}', value: 1 }] }
      - { expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 35m, exp_samples: [{ labels: '{alertname="CirqueStoreHasNoQuorum"}', value: 1 }] }
