# lbd in front of an application. Load the image as docs/guides/install.md shows, then run this in this folder:
#
#   docker compose up      # or podman-compose up
#   curl http://127.0.0.1:8080/
services:
  lbd:
    image: lbd:latest
    ports: ["8080:8080"]
    volumes:
      - ./config:/etc/lbd:ro # a folder, so that a reload also sees a file that an editor has replaced
      - state:/var/lib/lbd # keeps the certificates from ACME
    depends_on: [app]
    restart: unless-stopped
  app: # replace it with your application; here a second lbd sends a fixed text
    image: lbd:latest
    command: [run, -c, /etc/lbd/app.yaml]
    volumes: ["./config:/etc/lbd:ro"]
volumes:
  state: {}
