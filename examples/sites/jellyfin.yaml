# Jellyfin: TLS, a limit for uploads, and policies for browsers. lbd masks api_key in its log by default.
listeners:
  plain: { bind: ":80" }
  web: { bind: ":443", protocol: https, tls: { certificates: [acme: media.example] } }
routes:
  - { match: { listener: plain }, redirect: { scheme: https, status: 301 } }
  - filters:
      - body: { max: 20MiB }
      - headers:
          request: { set: { x-real-ip: "{client}", x-forwarded-protocol: "{scheme}" } }
          response:
            set:
              x-content-type-options: nosniff
              permissions-policy: camera=(), geolocation=(), microphone=(), payment=(), usb=()
              content-security-policy: "default-src https: data: blob: 'unsafe-inline' 'wasm-unsafe-eval'; object-src 'none'"
    pool: jellyfin
pools:
  jellyfin: { backends: ["127.0.0.1:8096"] }
