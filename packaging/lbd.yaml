# Configuration of Cirque. lbd.yaml(5) describes all settings, and
# /usr/share/lbd/examples has examples. Add your backends below, then run:
#
#   lbd validate && systemctl enable --now lbd && lbctl status
#
# After a change: systemctl reload lbd
admin: { http: "127.0.0.1:9900" } # the dashboard, /metrics, /healthz, /readyz
log: { access: /var/log/lbd/access.log } # or stdout, syslog, off; logrotate keeps 14 days

listeners:
  web: { bind: ":80" }
routes:
  - pool: app
pools:
  app:
    check: { tcp: true } # better: { http: /healthz }
    backends: ["192.0.2.1:8080"] # an example address: replace it with yours
