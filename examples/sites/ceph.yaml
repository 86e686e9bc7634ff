# Ceph: TLS and balancing for the S3 gateways (RGW).
listeners:
  s3: { bind: ":443", protocol: https, tls: { certificates: [cert: /etc/lbd/site.pem] } }
routes: [pool: gateways]
pools:
  gateways: { check: { http: /, method: HEAD }, backends: ["10.0.1.1:8080", "10.0.1.2:8080"] }
