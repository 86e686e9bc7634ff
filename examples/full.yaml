# Every key of a configuration, with an example value and its meaning. A configuration only
# needs listeners, routes and pools; all other keys have defaults. docs/reference/config.md
# has the defaults and more details.

node: # Name, address and directories of this node
  name: edge-1 # Name of this node, unique in the cluster
  address: 10.0.0.11 # IP address at which peers and backends reach this node
  weight: 8 # Share of the cluster's new connections that this node gets, relative to the other nodes
  data_dir: /var/lib/lbd # Directory for state that survives a reboot
  run_dir: /run/lbd # Directory for sockets and locks
  variables_file: /etc/lbd/variables # Absolute path of a file that sets variables, with one `NAME=VALUE` on each line

workers: # Worker processes, which serve the listeners
  processes: 2 # Number of worker processes
  threads: auto # Number of threads in each worker process
  user: lbd # User that worker processes run as
  record_layer: true # Use lbd's own TLS code to encrypt and decrypt data after the handshake
  rsa_signer: true # Make RSA signatures with the host's OpenSSL, in the helper process `lbd-signer`
  locality: true # Keep the work for a connection close to the CPU that receives its packets

fastpath: # The fast path: eBPF programs in the kernel that direct packets to a node, a worker or a backend
  mode: auto # Mode of the XDP programs: auto, native, generic or off
  required: false # Refuse to start if the fast path cannot be loaded
  interfaces: [eth0] # Network interfaces that receive packets to VIPs
  pins: /sys/fs/bpf/lbd/edge-1 # Directory in the BPF file system that keeps programs and maps across restarts
  nat_flows: 262144 # Maximum number of flows in all `nat` services on this node
  nat_in_xdp: true # Translate the packets of `nat` services in XDP where that bypasses none of your filters and qdiscs

announce: # How this node tells the network to send it the packets for virtual IP addresses (VIPs)
  l2: # Answer ARP and neighbour discovery for VIPs, for networks whose router cannot spread traffic over the nodes
    interfaces: [eth0] # Network interfaces that are attached to the VIPs' networks
  bgp: # Announce a route for each VIP to routers by BGP while this node is ready
    as: 65011 # AS number of this node
    peers: # Routers that get a route for each VIP while this node is ready
      - address: 10.0.0.1 # IP address of the router
        as: 65000 # AS number of the router
        password_file: /etc/lbd/tor.key # File with the session's password (TCP MD5, RFC 2385)
        bfd: true # Detect failures within 1.5 s with BFD, which the router must support
        bfd_interval: 300ms # Time between two BFD packets
        bfd_multiplier: 5 # Number of intervals without a BFD packet after which the router removes the routes
        communities: ["65000:100"] # BGP communities to attach to the routes, such as `65000:100` or `65000:1:2`
        multihop: false # Set this if the router is more than one hop away
        source: 10.0.0.11 # Source address of this node in the session
      - interface: eth1 # Interface with a link to the router, instead of `address` (unnumbered BGP)
        as: 65000
        vips: ["192.0.2.0/24"] # VIPs to announce to this router, as addresses or networks

protect: # Block lists and rate limits by source address, for all listeners and services
  block: # Source networks whose packets are dropped
    - network: 203.0.113.0/24 # Network, such as `10.0.0.0/8`
    - file: /etc/lbd/cdn.lst # File with a network or an address on each line; `#` begins a comment
  allow: # Source networks that are exempt from rate limits and bans
    - network: 203.0.113.7/32 # Network, such as `10.0.0.0/8`
    - file: /etc/lbd/office.lst # File with a network or an address on each line; `#` begins a comment
  ban: # Named rules that ban a client after it has received too many responses with certain statuses, such as 401
    logins:
      statuses: "401,429" # Response statuses that count towards a ban, such as 401 and 429
      responses: 20 # Number of responses with a status in `statuses` after which a client is banned
      within: 1m # Time window in which a client's responses are counted
      for: 10m # Duration of the ban
      max_banned: 25% # Largest share of the site's users that the rule may ban
      dry_run: true # Only list the clients in `lbctl ban list`, and continue to serve them
  ipv6_prefix: 56 # Prefix length of the IPv6 networks that count as one client
  packets_per_second: 200000 # Packets per second that one client may send
  syns_per_second: 1000 # New connections (TCP SYNs and QUIC handshakes) per second that one client may open
  unknown_flows_per_second: 1000000 # Maximum number of packets of unknown connections that each CPU forwards to other nodes per second

cluster: # Membership of this node in a cluster
  name: edge # Name of the cluster
  bind: "10.0.0.11:7946" # Address and port on which this node exchanges status messages with the other nodes (gossip), over UDP and TCP
  join: ["10.0.0.12:7946"] # Addresses (host:port) of other nodes, which this node contacts to join the cluster
  key_file: /etc/lbd/cluster.key # File with the keys that encrypt gossip; `lbctl cluster key new` prints a key
  store: # An existing etcd cluster that stores the shared configuration
    url: ["https://10.0.0.5:2379"] # URLs of the etcd members, such as `https://10.0.0.5:2379`
    ca: /etc/lbd/etcd-ca.pem # PEM file with the CAs that sign the members' certificates
    cert: /etc/lbd/etcd.pem # PEM file with the client certificate
    key: /etc/lbd/etcd.key # PEM file with the private key of the client certificate

log: # The daemon's log level, and the access log
  level: info # Least severe level that the daemon logs to standard error: debug, info, warn or error
  access: "off" # Destination of the access log: `stdout`, an absolute path, `syslog`, or `off`
  facility: local3 # Syslog facility: user, daemon, local0, local1, local2, local3, local4, local5, local6 or local7
  format: json # Format of the access log: json or combined
  fields: { agent: "{header.user-agent}" } # Extra fields in the JSON access log
  redact: [default, pin] # Query and path parameters whose values are masked in logs; `*` matches any text
  mask_clients: # Log only the network of each client, without a port: 192.0.2.77 becomes 192.0.2.0
    ipv4: 24 # Leading bits to keep of an IPv4 address, also if a translator (NAT64) presents it in 64:ff9b::/96
    ipv6: 48 # Leading bits to keep of an IPv6 address

trace: # Distributed tracing of HTTP requests with OpenTelemetry
  to: "https://otel.internal:4318" # URL of an OpenTelemetry collector that receives OTLP over HTTP
  share: 1% # Share of new traces that are sampled
  keep: trusted # Whether lbd continues the trace in a request's traceparent header: always, trusted or never
  service: edge # Name of lbd in traces (`service.name`)
  headers: { x-tenant: shop } # Headers to send to the collector, such as an API key
  ca: /etc/lbd/ca.pem # PEM file with the CAs that sign the collector's certificate

trusted: # Proxies whose X-Forwarded-* and Forwarded headers are trusted
  from: # Networks of the proxies
    - network: 10.9.0.0/16 # Network, such as `10.0.0.0/8`
    - file: /etc/lbd/cdn.lst # File with a network or an address on each line; `#` begins a comment
  header: cf-connecting-ip # Header in which the proxies report the client's address, such as `cf-connecting-ip`

geoip: # Databases that tell the country and the autonomous system of a client
  country: /etc/lbd/country.mmdb # MMDB file with the countries of addresses
  as: /etc/lbd/as.mmdb # MMDB file with the autonomous systems of addresses

proxy_headers: # Headers, in addition to X-Forwarded-*, that tell backends about the proxy and the client
  forwarded: true # Add a Forwarded header (RFC 7239) to requests, besides X-Forwarded-*
  forwarded_by: true # Add the `by` parameter to the Forwarded header, with the address and port to which the client connected
  real_ip: true # Set X-Real-IP to the client's address
  port: true # Set X-Forwarded-Port to the port to which the client connected
  via: edge # Name of this proxy in the Via header of requests and responses
  underscores: true # Keep request headers whose names contain an underscore, such as gRPC metadata

drain: # Graceful shutdown of connections
  timeout: 30s # Time that tunnels, TCP connections, flows, and event or gRPC streams get to finish after a drain begins
  linger: 1h # Time that requests get to finish after a backend, a listener or the node begins to drain

limits: # Limits on the resources that clients can use
  connections: 100000 # Maximum number of open client connections on this node
  per_client: 10000 # Maximum number of open connections per client on this node
  memory: auto # Maximum memory of each worker process
  buffer: 8GiB # Disk space in `node.data_dir` for the bodies of pools with `buffer`
  head: 64KiB # Maximum size of the headers of a request or response, including the first line
  fields: 100 # Maximum number of headers in a request or response
  uri: 16KiB # Maximum length of a request's URI
  body_rate: 256B # Minimum transfer rate of request and response bodies, in bytes per second
  linger: 5m # How long lbd reads and discards the rest of a rejected upload

cache: # Memory and disks for the HTTP cache, which is used by routes with the `cache` filter
  memory: auto # Memory for cached responses on this node, which all workers share
  disk: # Files that extend the cache beyond memory, one per device
    - file: /var/cache/lbd/a # Absolute path of the file, which lbd creates
      size: 1GiB # Size of the file, which lbd reserves on the device when it starts
      timeout: 250ms # Timeout for a read from this disk
  share: false # Share one cache with the other nodes of the cluster that set this

admin: # Admin API, metrics and dashboard
  socket: /run/lbd/lbd.sock # Unix socket of the admin API, for root and the group lbd-admin
  deploy_group: lbd-deploy # Group whose members may read the state, drain backends and override their weights
  read_only_socket: /run/lbd/lbd-ro.sock # Unix socket with read-only access for every user of the host, or `off`
  http: "127.0.0.1:9900" # Address (host:port) for /metrics, /healthz, /readyz and the dashboard, or `off`
  names: [lb.example] # Further host names under which `http` serves the dashboard

acme: # How lbd obtains and renews certificates from a CA
  email: ops@shop.example # Email address for the CA's notices about the account
  directory: letsencrypt # CA that issues the certificates: `letsencrypt`, `staging` or the URL of an ACME directory
  ca: /etc/lbd/acme-ca.pem # PEM file with the CAs that sign the ACME server's own certificate
  eab: # Credentials for CAs that issue only to customers (external account binding)
    id: kid-1 # Key identifier that the CA assigned
    key_file: /etc/lbd/eab.key # File with the key that the CA assigned, in base64url
  dns: # How lbd creates the DNS records with which the CA verifies domains (DNS-01)
    rfc2136: # DNS server that accepts dynamic updates (RFC 2136)
      server: "10.0.0.53:53" # Address of the server (host:port)
      key: lbd # Name of the TSIG key that signs the updates
      key_file: /etc/lbd/tsig.key # File with the secret of the TSIG key, in base64
      algorithm: hmac-sha256 # Algorithm of the TSIG key: hmac-sha256, hmac-sha512, hmac-sha384, hmac-sha224, hmac-sha1 or hmac-md5
    exec: dns-hook # Program that creates and removes the records
    wait: 10s # Delay between creating a record and asking the CA to verify it, so that secondary DNS servers can catch up
  on_demand: # Certificates for domains that no listener lists, such as those of a provider's customers
    ask: "http://10.0.1.9/domains" # URL that decides whether a domain may get a certificate
    domains: ["*.apps.example"] # Domains that may get a certificate
    per_hour: 50 # Maximum number of new domains per hour, on all nodes together
  profile: tlsserver # Certificate profile, such as `tlsserver` or `shortlived`

include: [] # Files with more listeners, routes, pools and services, such as `sites/*.yaml`

listeners: # Addresses on which lbd accepts connections, by name
  web:
    bind: "192.0.2.10:80" # IP address and port to listen on, or a list of them
    protocol: http # Protocol that clients speak: http, https, tcp or tls
    normalize: true # Send backends the normalized path, without `//`, `/../` or needless escapes such as `%61`
    connections: 50000 # Maximum number of open connections to each of the listener's addresses on this node
    fragments: follow # What to do with IP fragments to a VIP: follow, drop or hash
    filters: [request_id] # Filters for all requests to this listener, including those that match no route
    timeout: # Timeouts for all requests to this listener
      request: 20s # How long lbd waits for the backend's response headers when no retry can follow
      attempt: 5s # How long lbd waits for the response headers before it retries the request
      idle: 60s # Longest pause in a request or response body, by its sender or its reader
      tunnel: 2h # Longest pause in a WebSocket or other upgraded connection, or in a gRPC stream
      total: 12h # Maximum time from the request headers to the end of the response, including all attempts
  tls:
    bind: "192.0.2.10:443"
    protocol: https
    tls: # Certificates and client authentication, for protocols `https` and `tls`
      certificates: # Certificates, selected by the server name (SNI)
        - cert: /etc/lbd/a.pem # PEM file with the certificate and its chain
          key: /etc/lbd/a.key # PEM file with the private key of the certificate
        - directory: /etc/lbd/certs # Directory of certificates, instead of `cert` and `key`
        - acme: [shop.example, www.shop.example] # Domains and IP addresses of a certificate that lbd obtains and renews by ACME, instead of `cert` and `key`
      client_ca: /etc/lbd/clients.pem # PEM file with CAs for client certificates
      client_auth: required # Whether clients must present a certificate: required or optional
      client_crl: /etc/lbd/clients.crl # File with the revocation lists of the CAs in `client_ca`, in PEM or DER
      client_usage_exempt: [partner.example] # DNS names whose client certificates may have the usage serverAuth in place of clientAuth
      names: # Client certificates for single server names, such as `{ partners.example: { client_ca: partners.pem } }`
        partners.shop.example:
          client_ca: /etc/lbd/clients.pem # PEM file with the CAs for the client certificates of this name
          client_auth: required # Whether clients must present a certificate: required or optional
          client_crl: /etc/lbd/clients.crl # File with the revocation lists of these CAs, in PEM or DER
      strict_sni: false # Reject handshakes whose server name (SNI) matches no certificate
      min_version: "1.2" # Oldest TLS version that clients can use: 1.2 or 1.3
      allow_cbc: false # Also accept the TLS 1.2 cipher suites with AES-CBC and SHA-1, which old clients need and security scans report
    proxy_protocol: # Accept the PROXY protocol, versions 1 and 2, from load balancers in front of lbd
      from: # Networks whose connections must begin with a PROXY header
        - network: 10.9.0.0/16 # Network, such as `10.0.0.0/8`
        - file: /etc/lbd/cdn.lst # File with a network or an address on each line; `#` begins a comment
    early_hints: navigations # Clients that receive interim responses such as 103 Early Hints: navigations, all or off
    passthrough: { vpn.example: vpn } # Map from server names (SNI) to pools
    keepalive_timeout: 75s # Time without a request after which an HTTP connection is closed
    head_timeout: 10s # Time within which a client must send all headers of a request
    half_close: abort # What to do when an HTTP/1 client closes its sending side after a request: abort or serve
    congestion_control: auto # TCP congestion control for new connections, such as `cubic`
  web3:
    bind: "192.0.2.11:443"
    protocol: https
    tls: { certificates: [{ cert: /etc/lbd/a.pem, key: /etc/lbd/a.key }] }
    http2: true # Serve HTTP/2
    streams: 250 # Maximum number of concurrent requests on one HTTP/2 or HTTP/3 connection
    goaway: auto # When lbd sends GOAWAY on an HTTP/2 connection that it is closing gracefully: auto, first or last
    http3: true # Also serve HTTP/3, on the same port over UDP
    quic: # Settings for HTTP/3 handshakes
      early_data: true # Serve GET, HEAD and OPTIONS requests from returning clients one round trip earlier (0-RTT)
      retry: auto # When lbd sends new clients a QUIC Retry, to verify that their address is not forged: auto or always
  imaps:
    bind: "192.0.2.10:993"
    protocol: tls
    tls:
      certificates: [{ cert: /etc/lbd/mail.pem, key: /etc/lbd/mail.key }]
      alpn: [imap] # Application protocols (ALPN) that the backends speak, for protocol `tls`, such as `imap`
    server_names: { imap.example: mail } # Map from server names (SNI) to pools, for protocol `tls`
    pool: mail # Pool that receives the connections, for protocols `tcp` and `tls`
  db:
    bind: "192.0.2.10:5432"
    protocol: tcp
    pool: db # Pool that receives the connections, for protocol `tcp`
    idle_timeout: 1h # Time after which a `tcp` or `tls` connection is closed if no data flows in either direction

routes: # Rules that assign HTTP requests to pools
  - name: api # Name of the route in logs, metrics, problem reports and lbctl
    match: # Conditions on the request; all of them must hold
      listener: [web, tls] # The request must arrive at one of these listeners
      client: # The client's address must be in one of these networks
        - network: 10.0.0.0/8 # Network, such as `10.0.0.0/8`
        - file: /etc/lbd/office.lst # File with a network or an address on each line; `#` begins a comment
      country: [DE, AT] # The client must be in one of these countries, such as `DE`
      as: [64496] # The client must be in one of these autonomous systems, such as `64496`
      host: ["shop.example", "*.shop.example"] # The request must be for one of these host names
      sni: ["shop.*"] # The client must have sent one of these server names in the TLS handshake
      path: /api/ # Path prefix, in whole segments: `/api` matches /api/x, but not /apix
      method: [GET, POST] # The request must use one of these methods
      header: { x-canary: "1" } # Request headers, all of which must match
      query: { version: "2" } # Query parameters that the request must match, by name
      cookie: { beta: true } # Cookies that the request must match, by name
      certificate: { common_name: courier } # Names that the client's verified certificate must have
      not: # Conditions that exclude requests from the match
        - client: # The client's address must be in one of these networks
            - network: 10.7.0.0/16 # Network, such as `10.0.0.0/8`
            - file: /etc/lbd/guests.lst # File with a network or an address on each line; `#` begins a comment
          country: [CH] # The client must be in one of these countries, such as `DE`
          as: [64497] # The client must be in one of these autonomous systems, such as `64496`
          host: ["test.shop.example"] # The request must be for one of these host names
          sni: ["~^test[0-9]+[.]"] # The client must have sent one of these server names in the TLS handshake
          path: =/api/health # Path prefix, in whole segments: `/api` matches /api/x, but not /apix
          method: [GET] # The request must use one of these methods
          header: { x-probe: "1" } # Request headers, all of which must match
          query: { probe: "1" } # Query parameters that the request must match, by name
          cookie: { probe: "~^(1|yes)$" } # Cookies that the request must match, by name
          certificate: { dns: probe.shop.example } # Names that the client's verified certificate must have
    log: all # Which requests the access log lists: all or failures
    filters: # Filters, applied to requests in this order and to responses in reverse order
      - request_id: # Give each request an ID, which is sent to the backend and the client, and appears in the access log
          header: x-request-id # Header that carries the ID, both in the request to the backend and in the response
          keep: trusted # Whether lbd keeps an ID that a request already has: trusted, always or never
      - error_page: # Send your own error page instead of the proxy's error text
          file: /etc/lbd/sorry.html # File with the page
          status: 500-599 # Response statuses for which the page is sent
          backends: false # Also replace backend responses that have one of these statuses, except for gRPC responses
      - bandwidth: # Limit how fast clients get response bodies
          rate: 2MiB # Bytes per second, such as `2MiB`
          burst: 10MiB # Bytes that may be sent at full speed before the rate applies
          by: client # Which responses share the rate: client or response
      - access: # Allow or reject requests by the client's network
          allow: # Networks whose requests are allowed
            - network: 10.0.0.0/8 # Network, such as `10.0.0.0/8`
            - file: /etc/lbd/office.lst # File with a network or an address on each line; `#` begins a comment
          deny: # Networks whose requests get a 403
            - network: 10.6.0.0/16 # Network, such as `10.0.0.0/8`
            - file: /etc/lbd/guests.lst # File with a network or an address on each line; `#` begins a comment
      - rate_limit: # Limit the request rate and the number of concurrent requests
          rate: 600/m # Average number of requests per second, minute or hour, such as `5/s`, `10/m` or `100/h`
          burst: 100 # Number of requests that may arrive at once without exceeding the rate limit
          wait: 2s # Maximum time for which lbd delays a request that exceeds the rate and `burst`
          in_flight: 20 # Maximum number of concurrent requests
          by: client # Which requests share a limit
          over: node # Where requests are counted: node or cluster
          name: api # Name of a shared limit
          dry_run: false # Do not reject or delay requests over the limit
        when: { method: [POST, PUT] } # Apply the filter in this list item only to requests that match these conditions
        unless: [{ client: 10.0.0.0/8 }, { path: =/api/ping }] # Skip the filter in this list item for requests that match these conditions
      - rate_limit:
          per_second: 50 # The rate as a number of requests per second, which may be a fraction
      - basic_auth: # Require a user name and password (HTTP Basic authentication)
          realm: shop # Name of the protected area, which browsers show in the password dialog
          users: { alice: "$2a$10$lRdqiRf8FTzstQoi1HPwI.MB5HcDo8iKXl6/qB8z9HSi2YxaifSOa" } # User names and their password hashes, as `lbctl password` prints them
          file: /etc/lbd/shop.htpasswd # File with more users, one `name:hash` per line, as `htpasswd` writes it
          header: x-user # Request header that carries the user name to the backend
      - forward_auth: # Ask a single sign-on (SSO) gateway, such as oauth2-proxy or Authelia, whether a request is allowed
          pool: sso # Pool that contains the gateway
          path: / # Path at which the gateway verifies requests
          headers: { x-original-url: "{url}" } # Headers that are sent only to the gateway, such as `x-original-url: "{url}"`
          sign_in: "/oauth2/start?rd={url}" # Page to which the client is redirected (302) if the gateway responds with 401
          copy: [x-auth-request-email] # Headers to copy from the gateway's response into the request, such as one with the user name
          cache: 10s # How long lbd reuses a 2xx from the gateway for identical requests
      - jwt: # Require a signed token (JWT) in the header `Authorization: Bearer`, and verify it without a gateway
          issuer: "https://id.example" # Issuer of the tokens, exactly as it appears in their `iss` claim
          audience: api # Names under which the issuer knows this API
          audience_claim: aud # Claim that is compared with `audience`
          keys: "https://id.example/jwks.json" # The issuer's public keys (JWKS): a file, or a URL that `pool` serves
          pool: id # Pool that serves the URL in `keys`
          cookie: token # Cookie that may carry the token
          query: access_token # Query parameter that may carry the token, as a browser's WebSocket needs
          claims: { x-user: sub } # Claims to pass to the backend in request headers
          leeway: 30s # Tolerated difference between this node's clock and the issuer's clock
      - cors: # Allow pages from other origins to send requests (CORS), and answer preflight requests
          origins: ["https://shop.example"] # Origins whose pages may read responses, such as `https://shop.example`, `https://*.shop.example` or `*`
          methods: [GET, POST] # Request methods that pages from the allowed origins may use
          headers: [x-cart] # Request headers that pages from the allowed origins may set, in addition to those that CORS always permits
          expose: [x-request-id] # Response headers that pages from the allowed origins may read, in addition to those that CORS always exposes
          credentials: true # Allow requests with cookies and other credentials
          max_age: 10m # How long browsers may cache the response to a preflight request
      - body: # Limit the size of request bodies
          max: 50MiB # Maximum size of a request body
      - challenge: # Keep a site usable while scrapers overload its pool
          always: false # Also send the page without an overload
          page: /etc/lbd/busy.html # HTML file in UTF-8 that replaces the page's text
      - grpc_web: # Translate gRPC-Web requests from browsers to gRPC
      - cache: # Store responses and reuse them for later requests (HTTP cache)
          ttl: 10m # How long a response stays fresh if its headers specify no lifetime
          harmless: [x-app-version] # Request headers that name no user and do not change the response, so that `ttl` applies despite them
          heuristic: false # If a response states no lifetime, derive one from Last-Modified
          stale: # When the cache may serve stale responses
            revalidate: 30s # How long after its expiry a response is still served while the cache fetches a new one
            error: 1h # How long after its expiry a response is still served if the backend fails
          max_object: 1GiB # Maximum size of a stored response
          key: # Parts of a request that make up the cache key, in addition to the scheme, host, path and query
            without: ["utm_*", fbclid] # Query parameters that do not affect the response, such as `utm_*`
            header: [x-country] # Request headers whose values are part of the cache key
            cookie: [currency] # Cookies whose values are part of the cache key
          cookies: keep # What happens to cookies that are not in `key`: keep or drop
          status: true # Add the response header Cache-Status (RFC 9211), which shows how the cache handled the request
          reload: off # Clients that may force a fresh response by sending `Cache-Control: no-cache`: off, trusted or all
      - compress: # Compress responses for clients that accept it
          encodings: [zstd, br, gzip] # Encodings to offer, in order of preference
          min: 1KiB # Minimum response size
          types: ["text/*", application/json] # Media types to compress, such as `text/*`
      - headers: # Remove, edit, set and add request and response headers
          request: # Changes to the request that the backend receives
            remove: [x-debug] # Names of headers to remove
            replace: # Search-and-replace rules for header values: one rule or a list of rules for each header name
              origin:
                - regex: "^https:" # Regular expression (RE2)
                  to: "http:" # Text that replaces each match
            set: { x-edge: "1" } # Headers to set
            add: { x-feature: cart } # Headers to add
          response: # Changes to the response that the client receives
            status: 200-399 # Response statuses to which the changes apply, such as `200-399`
            remove: [server] # Names of headers to remove
            replace: # Search-and-replace rules for header values: one rule or a list of rules for each header name
              set-cookie:
                - regex: "^(session=.*)" # Regular expression (RE2)
                  to: "$1; Secure" # Text that replaces each match
            set: { x-frame-options: DENY } # Headers to set
            add: { link: "</app.css>; rel=preload" } # Headers to add
      - rewrite: # Change the path, the query and the Host header that the backend receives
          prefix: /api # Path prefix to replace with `to`
          to: /v2 # Text that replaces the matching part of the path, or the whole path if neither `prefix` nor `regex` is set
          query: # Changes to the query parameters
            remove: [debug] # Names of parameters to remove
            set: { site: shop } # Parameters to set, written without percent-encoding
          host: origin.example # Host header that the backend receives
          keep_urls: true # Leave the URLs in responses unchanged
      - mirror: # Send copies of requests to another pool
          pool: shop-canary # Pool that receives the copies
          share: 10% # Share of the requests to copy
    timeout: # Timeouts for requests
      request: 30s # How long lbd waits for the backend's response headers when no retry can follow
      attempt: 10s # How long lbd waits for the response headers before it retries the request
      idle: 60s # Longest pause in a request or response body, by its sender or its reader
      tunnel: 1h # Longest pause in a WebSocket or other upgraded connection, or in a gRPC stream
      total: 24h # Maximum time from the request headers to the end of the response, including all attempts
    retry: # When to retry failed requests
      attempts: 2 # Maximum number of attempts, including the first
      on: [connect, reset, refused, timeout] # Failures after which a request is retried
      status: "502-504" # Status codes after which a request is retried on another backend, such as `503` or `"502-504"`
      methods: [GET, HEAD, OPTIONS, PUT, DELETE, QUERY] # Methods that are safe to send to a second backend
      budget: 20% # Maximum share of the pool's requests that may be retries, measured over 10 s
    pool: shop # Pool that receives the requests
  - match: { host: shop.example, path: /user }
    filters:
      - rewrite:
          regex: "^/user/([0-9]+)$" # Regular expression (RE2)
          to: /users/$1/profile
    pool: shop
  - match: { host: shop.example, path: /search }
    split: { shop: 100, shop-canary: 0 } # Pools that share the requests, each with its weight, such as `{ app: 90, canary: 10 }`
    prefer: { shop-canary: { header: { x-beta: "1" } } } # Conditions for pools of the `split`, such as `{ canary: { header: { x-tenant: acme } } }`
  - match: { host: shop.example, path: /cart }
    split: # Pools that share the requests, each with its weight, such as `{ app: 90, canary: 10 }`
      shop: 90
      shop-canary:
        weight: 10 # Share of the requests, relative to the sum of all weights
    promote: # Shift the requests of a `split` to its canary pool in steps, and shift them back if the canary performs worse
      canary: shop-canary # Pool in the split that runs the new release
      release: v2.4.1 # Name of the release that the canary runs
      steps: [25%, 50%] # Shares of the requests that the canary gets, step by step, on its way to 100%
      after: 10m # Minimum duration of a step
      requests: 1000 # Minimum number of requests to each pool in a step, on all nodes together
      errors: +1% # Percentage points by which the canary's share of failed requests may exceed the stable pool's
      latency: 1.2x # Factor by which the canary's latency may exceed the stable pool's
  - match: { host: old.example }
    redirect: # Redirect to another URL
      status: 308 # Status code: 301, 302, 303, 307 or 308
      scheme: https # Scheme of the new URL: http or https
      host: shop.example # Host of the new URL, with a port if it needs one
      path: /welcome # Path of the new URL, optionally with a query and a fragment
      query: keep # Whether the new URL keeps the request's query: keep or drop
  - redirect:
      merge_slashes: true # Redirect to the request's path with repeated slashes merged, such as /a/b for /a//b
  - match: { path: =/robots.txt }
    respond: # Fixed response without a backend
      status: 200 # Status code
      body: "User-agent: *\n" # Response body, sent exactly as written
      headers: { content-type: text/plain } # Response headers
  - match: { path: =/ip }
    respond:
      text: "{client}\n" # Response body with placeholders, such as `{client}`
  - match: { path: =/favicon.ico }
    respond:
      file: /etc/lbd/favicon.ico # File with the response body, up to 1 MiB
  - match: { path: /app }
    files: # Folder whose files the route serves
      folder: /srv/www # Path of the folder
      index: index.html # File to serve when a request names a folder
      try: ["{path}.html"] # Other names to look for, in order, such as `{path}.html`
      fallback: index.html # File to serve in place of missing pages, for a single-page application
      links: /srv/shared # Another directory in which symbolic links may end
      precompressed: true # Send the `.br`, `.zst` or `.gz` file beside a file to clients that accept it
  - match: { path: /invoices }
    pool: shop
    accel_redirect: # Let backends respond with a file by naming it in the header X-Accel-Redirect
      folder: /srv/invoices # Folder whose files the backends may name
      prefix: /protected # Beginning of the header's path, which the folder replaces
      pass: false # Pass the header on to an nginx in front of lbd, in place of serving a folder
  # Without this route, the last one would forward the requests for the API that the first one does not match.
  - { match: { path: "~(?i)^/api(/|$)" }, respond: { status: 403 } }
  - pool: shop

pools: # Groups of backends, by name
  shop:
    protocol: http1 # Protocol of requests to the backends: http1, http2 or grpc
    tls: # TLS to the backends; `{}` uses the defaults
      ca: /etc/ssl/origin.pem # PEM file with the CAs that sign the backends' certificates
      server_name: origin.example # Name that the backends' certificates must contain, which lbd also sends (SNI)
      cert: /etc/lbd/c.pem # PEM file with the client certificate that the proxy presents
      key: /etc/lbd/c.key # PEM file with the private key of the client certificate
      insecure: false # Accept every certificate without verification
    balance: least_request # Load-balancing algorithm: ewma, round_robin, least_request, random, maglev, ring_hash or first
    connections: # Limits and timeouts for connections to the backends
      per_backend: 1024 # Maximum number of open connections per backend, summed over all worker processes of a node
      wait: 10s # How long a request waits when a limit is reached, before it gets a 503
      requests: 200 # Maximum number of concurrent requests per backend, summed over all worker processes of a node
      adaptive: false # Limit concurrent requests automatically while the backends are overloaded
      idle: 128 # Maximum number of idle connections per backend and worker process
      min_idle: 4 # Number of idle connections to open in advance, per backend and worker process
      idle_timeout: 60s # Time after which an idle connection is closed
      max_age: 5m # Age after which a connection gets no new requests, shortened at random by up to 10 %
      connect_timeout: 2s # Timeout for opening a connection, including the TLS handshake
    bind: "10.0.1.254" # Source address for connections and checks to the backends
    buffer: true # Keep slow clients away from the backends
    slow_start: 30s # Time over which a recovered backend's share of requests rises from 10 % to its full weight
    panic: 50% # If the share of healthy backends falls below this value, lbd spreads the traffic over more backends
    check: # Active health check
      http: /healthz # Path to request in an HTTP check
      expect: "200-299,304" # Status codes that count as healthy, for `http`
      drain: "404" # Status codes with which a backend asks to be drained, for `http`, such as `404`
      method: GET # Request method, for `http`: GET, HEAD, OPTIONS or POST
      body: ok # Text that the first 64 KiB of the response body must contain, for `http`
      host: shop.example # Host header of the request, for `http` and `grpc`
      headers: { authorization: "Bearer 5f1c0e" } # Additional request headers, for `http` and `grpc`
      certificate: 7d # Fail the check if the backend's certificate expires within this time, such as `7d`
      interval: 2s # Time between two checks of a backend, with 10 % jitter
      fast: 500ms # Time between two checks while lbd confirms a change in a backend's health, such as after a failure
      timeout: 1s # Time after which a check without a result fails
      rise: 2 # Successful checks in a row after which a backend is healthy
      fall: 3 # Failed checks in a row after which a backend is unhealthy
      down: close # What happens to open connections and requests when a backend goes down: keep or close
    outlier: # Passive health checks: lbd temporarily stops using (ejects) a backend that fails more requests than the others
      consecutive_5xx: 5 # Minimum number of failed requests (5xx, resets and timeouts) before a backend is ejected
      eject: 15s # Time after which an ejected backend gets trial requests
      max_ejected: 50% # Maximum share of backends that can be ejected at the same time
    backends: # Backends of the pool
      - "10.0.1.1:8080"
      - address: "10.0.1.2:8080" # Address with a port, such as `192.0.2.1:80` or `[2001:db8::1]:80`, or `unix:/PATH`
        weight: 50 # Share of requests, relative to the other backends
        backup: true # Send requests to this backend only if no other is healthy
  shop-canary:
    fallback: shop # Pool that gets the requests and connections while this one has no healthy backend
    proxy_protocol: v2 # Send the client's address in a PROXY header on each connection: v1 or v2
    backends: ["10.0.1.9:8080"]

  # Backends that scripts register.
  scripted:
    register: # Networks and ports from which scripts may register backends
      networks: [10.0.1.0/24] # Networks of the backends, such as `10.0.1.0/24`
      ports: [8080, 9000-9099] # Ports of the backends, such as `8080` or `9000-9099`

  # Backends from DNS, with one port for all addresses.
  addresses:
    discover: # Source of additional backends: DNS, a file, an HTTP server or a registry
      dns: "app.internal:8080" # DNS name with a port; each A and AAAA address is a backend
      servers: ["10.0.0.53:53"] # DNS servers for `dns` and `srv`
  # Backends from SRV records, which have ports and weights.
  records:
    discover:
      srv: _http._tcp.app.internal # Name of SRV records, which give ports, weights and priorities
  # Backends from a file, and one that is always there.
  listed:
    discover:
      file: /etc/lbd/listed.yaml # File with a list of backends, in the same form as `backends`
    backends: ["10.0.1.9:8080"]

  # Backends from an HTTP server, such as an inventory.
  inventory:
    discover:
      http: "http://inventory.internal/shop.json" # URL that returns a list of backends, as JSON or YAML in the same form as `backends`
  # Backends from Consul.
  registry:
    discover:
      consul: # Service in Consul
        service: web # Name of the service
        tag: [prod] # Tags that each instance must have
        datacenter: east # Datacenter of the service
      url: ["https://consul.internal:8501"] # API URL for `consul`, `etcd`, `kubernetes` or `docker`, or `unix:/PATH`
      token_file: /etc/lbd/consul.token # File with the token that lbd sends to the API in `url`, or to the server in `http`
      ca: /etc/lbd/consul-ca.pem # PEM file with the CAs that sign the discovery server's certificate
      cert: /etc/lbd/consul.pem # PEM file with the client certificate that lbd presents to the discovery server
      key: /etc/lbd/consul.key # PEM file with the private key of the client certificate
  # Backends from etcd, one or more for each key.
  keys:
    discover:
      etcd: # Keys in etcd that share a prefix
        prefix: /shop/backends/ # Prefix of the keys
  # Backends from Kubernetes, also outside of its network.
  pods:
    discover:
      kubernetes: # Service in Kubernetes
        service: shop # Name of the service
        namespace: prod # Namespace of the service
        port: http # Name of the port, or its number on the pods
      url: ["https://10.0.0.1:6443", "https://10.0.0.2:6443"]
      token_file: /etc/lbd/kubernetes.token
      ca: /etc/lbd/kubernetes-ca.pem
  # Backends in containers of this host.
  containers:
    discover:
      docker: # Docker containers with a label
        label: edge.pool=shop # Label of the containers, with or without a value
        port: 8080 # Port of the containers
        network: back # Network whose addresses are used

  # Consistent hashing: requests with the same key go to the same backend.
  by-header:
    balance: maglev
    bounded_load: 1.25x # Load above which `maglev` and `ring_hash` send a key to another backend
    hash: # Key for consistent hashing, for `maglev` and `ring_hash`
      header: x-user # Request header whose value selects the backend
      regex: "^([^@]+)@" # Regular expression (RE2) with one group, which selects the part of the value to hash
    backends: ["10.0.1.5:8080"]
  by-cookie:
    balance: maglev
    hash:
      cookie: session # Cookie whose value selects the backend
    backends: ["10.0.1.5:8080"]
  by-path:
    balance: maglev
    hash:
      key: "{path}" # Text whose value selects the backend
    backends: ["10.0.1.5:8080"]
  by-client:
    balance: ring_hash
    hash:
      client: true # Select the backend by the client's address
    backends: ["10.0.1.5:8080"]

  # The sign-on gateway of the filter forward_auth.
  sso:
    backends: ["10.0.1.6:4180"]

  # The server with the keys of the filter jwt.
  id:
    tls: { server_name: id.example }
    discover: { dns: "id.example:443" }

  # Sticky sessions: a cookie keeps each client on the backend of its first request.
  sessions:
    sticky: # Cookie that keeps each client on the same backend
      cookie: edge # Name of the cookie
      max_age: 8h # Time without a request after which a session ends
      drain_timeout: 15s # How long a draining backend still gets requests from the clients whose cookie names it
    backends: ["10.0.1.5:8080"]

  vpn:
    backends: ["10.0.6.1:443"]
  mail:
    proxy_protocol: v2
    backends: ["10.0.5.1:10143"]
  # A pool of a tcp listener has no tls: the proxy forwards bytes unchanged.
  db:
    check:
      tcp: true # Check that the backend accepts a TCP connection
      tls: true # Use TLS for the check, even if the pool has no `tls` or the check uses another port
      send: "PING\r\n" # Text to send once a `tcp` check has connected, or in the datagram of a `udp` check
      receive: PONG # Text that the reply must contain, in its first 64 KiB for `tcp` or its first 1200 bytes for `udp`
    backends: ["10.0.3.1:5432"]
  # Checks in the protocols of databases.
  mariadb:
    check:
      mysql: # Check a MySQL or MariaDB server by logging in
        user: lbd_check # User to log in as
        password: 7c1e09b4 # Password of the user
        role: primary # Role that a healthy backend must have: any, primary or replica
    backends: ["10.0.3.5:3306"]
  standbys:
    check:
      postgres: # Check a PostgreSQL server by logging in
        user: lbd_check # User to log in as
        password: 7c1e09b4 # Password of the user
        database: shop # Database to connect to
        role: replica # Role that a healthy backend must have: any, primary or replica
    backends: ["10.0.3.6:5432"]
  redis:
    check:
      redis: # Send PING to Redis or Valkey
        role: primary # Role that a healthy backend must have, as INFO reports it: any, primary or replica
        user: lbd_check # User to log in as, with `password`
        password: 7c1e09b4 # Password for AUTH
    backends: ["10.0.3.7:6379"]
  # A dialogue of text and bytes.
  device:
    check:
      tcp: true
      steps: # Sequence of messages that a `tcp` check exchanges with the backend, instead of a single `send` and `receive`
        - receive: READY # Text that the backend must send
        - send: "BINARY\r\n" # Text to send
        - send_hex: "00 01 ff" # Bytes to send, as pairs of hexadecimal digits
          receive_hex: "00 81" # Bytes that must arrive, written like `send_hex`
    backends: ["10.0.3.8:4000"]
  # Checks of another server than the backend.
  patroni:
    check:
      http: /primary
      port: 8008 # Port to check
    backends:
      - "10.0.3.2:5432"
      - address: "10.0.3.3:5432"
        check_port: 8009 # Port at which this backend is checked
        check_address: 10.0.9.3 # IP address at which this backend is checked
  watched:
    check:
      http: /status/printer
      address: 10.0.9.4 # IP address to check
    backends: ["10.0.3.4:631"]
  calls:
    protocol: grpc
    check:
      grpc: shop.Cart # Service name for a gRPC health check; "" checks the whole server
    backends: ["10.0.4.1:9090"]
  logs:
    check:
      udp: true # Check the backend with a UDP datagram, which is empty unless `send` is set
    backends: ["10.0.2.3:514"]
  resolvers:
    check:
      dns: example.com # Name to look up in a DNS check over UDP
      interval: 5s
    backends: ["10.0.2.1:53", "10.0.2.2:53"]

services: # L4 services, by name: the kernel forwards their packets to backends, without a proxy
  dns:
    bind: "192.0.2.10:53" # VIP and port of the service
    protocol: udp # Transport protocol: tcp or udp
    forward: ipip # How packets reach the backends: ipip, gue, l2 or nat
    fragments: follow # What to do with IP fragments to the VIP: follow, drop or hash
    pool: resolvers # Pool that receives the packets
  dns-tcp:
    bind: "192.0.2.10:53"
    protocol: tcp
    forward: gue
    affinity: client # With `client`, all flows from one client address go to the same backend
    affinity_timeout: 10m # How long a client keeps its backend after its last packet, even if the pool changes
    pool: resolvers
  dns-nat:
    bind: "192.0.2.10:5353"
    protocol: udp
    forward: nat
    idle_timeout: 5s # Time without a packet after which lbd forgets a UDP session, or a TCP connection to a `nat` service
    pool: resolvers
