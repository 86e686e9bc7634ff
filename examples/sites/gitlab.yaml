# GitLab on one host: Workhorse, the agent server for Kubernetes, and a cache of the assets. lbd masks tokens in its log by default.
proxy_headers: { real_ip: true }
listeners:
  plain: { bind: ":80" }
  web:
    bind: ":443"
    protocol: https
    tls: { certificates: [acme: git.example] }
    timeout: { request: 1h, idle: 1h }
    filters:
      - headers:
          request: { set: { x-forwarded-ssl: "on" } }
          response: { set: { strict-transport-security: max-age=63072000, referrer-policy: strict-origin-when-cross-origin } }
      - compress
routes:
  - { match: { path: [/-/health, /-/readiness, /-/liveness] }, pool: workhorse } # also without TLS
  - { match: { listener: plain }, redirect: { scheme: https, host: git.example, status: 301 } }
  - { match: { path: /assets }, filters: [cache], pool: workhorse }
  - match: { path: =/-/kubernetes-agent/ }
    filters: [rewrite: { prefix: /-/kubernetes-agent, to: / }]
    pool: agents
  - match: { path: /-/kubernetes-agent/k8s-proxy/ }
    filters: [rewrite: { prefix: /-/kubernetes-agent/k8s-proxy, to: / }]
    pool: kubernetes
  - { match: { path: ['~^/api/v\d', '~\.git/'] }, pool: workhorse }
  - filters: [error_page: { file: /etc/lbd/sorry.html, status: "500,502" }]
    pool: workhorse
pools:
  workhorse: { backends: ["unix:/run/gitlab/workhorse.sock"] }
  agents: { backends: ["localhost:8150"] }
  kubernetes: { backends: ["localhost:8154"] }
