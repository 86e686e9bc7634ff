# A canary: testers ask for it by a header, one in ten of the others get it, and
# backends that answer badly are passed by.
admin: { http: "127.0.0.1:9900" } # the dashboard, /metrics, /healthz, /readyz
log: { access: "off" }
listeners:
  web: { bind: ":80" }
routes:
  - match: { header: { x-canary: "1" } }
    pool: canary
  - split: { stable: 90, canary: 10 }
pools:
  stable: { check: { http: /healthz }, backends: ["10.0.1.1:8080", "10.0.1.2:8080"] }
  canary:
    check: { http: /healthz }
    outlier: { consecutive_5xx: 5, eject: 30s, max_ejected: 100% }
    backends: ["10.0.1.7:8080"]
