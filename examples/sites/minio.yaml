# MinIO: four servers, with the S3 API and the console.
listeners:
  s3: { bind: ":9000", filters: &real-ip [headers: { request: { set: { x-real-ip: "{client}" } } }] }
  console: { bind: ":9001", filters: *real-ip }
routes:
  - { match: { listener: s3 }, pool: s3 }
  - pool: console
pools:
  s3: { backends: ["minio1:9000", "minio2:9000", "minio3:9000", "minio4:9000"] }
  console: { balance: maglev, backends: ["minio1:9001", "minio2:9001", "minio3:9001", "minio4:9001"] }
