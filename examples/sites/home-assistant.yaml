# Home Assistant: TLS for one name. Requests for other names get no response.
listeners:
  plain: { bind: ":80" }
  web: { bind: ":443", protocol: https, tls: { certificates: [cert: /etc/lbd/site.pem], strict_sni: true } }
routes:
  - { match: { not: { host: home.example } }, respond: { status: 444 } }
  - { match: { listener: plain }, redirect: { scheme: https, status: 301 } }
  - filters:
      - headers:
          response:
            replace: { location: { regex: "^http://", to: "https://" } }
            set: { strict-transport-security: max-age=31536000; includeSubDomains }
    pool: home
pools:
  home: { backends: ["homeassistant:8123"] }
