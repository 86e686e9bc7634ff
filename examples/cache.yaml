# A site whose pages and images are cached. See docs/guides/cache.md.
admin: { http: "127.0.0.1:9900" }
log: { access: "off" }
cache: { memory: 256MiB }
listeners:
  web: { bind: ":80" }
routes:
  - match: { host: [shop.example] }
    filters: # before cache: applied to each response; after it: applied once, when it is stored
      - access: { deny: ["203.0.113.0/24"] }
      - cache: { ttl: 10s, stale: { revalidate: 30s, error: 1h }, key: { without: ["utm_*", fbclid] } }
      - compress
    pool: shop
pools:
  shop:
    check: { http: /healthz }
    backends: ["10.0.1.1:8080", "10.0.1.2:8080"]
