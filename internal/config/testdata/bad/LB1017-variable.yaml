routes:
  - redirect: { host: www.shop.example, path: /$request_uri }
  - redirect: { scheme: https, host: "%[req.hdr(host)]" }
