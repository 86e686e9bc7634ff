# GitLab.com: behind a CDN, with a pool for each kind of request. Canaries get some projects, and the clients that opt in by a cookie.
# The original reads its lists of paths from files; here they stand in the routes.
listeners:
  web:
    bind: ":443"
    protocol: https
    tls: { certificates: [cert: /etc/lbd/site.pem] }
    filters:
      - headers:
          request: { set: { x-forwarded-for: "{client}", gitlab-real-ip: "{client}", x-ssl: "true" } }
          response: { set: { gitlab-lb: "{node}", gitlab-sv: "{backend}" } }
      - headers: { request: { set: { x-gitlab-show-login-captcha: "1" } } }
        when: { client: { file: /etc/lbd/captcha.lst } }
        unless: &office { client: { file: /etc/lbd/office.lst } }
trusted: { from: [file: /etc/lbd/cdn.lst], header: cf-connecting-ip }
routes:
  - { match: { host: www.git.example }, redirect: { host: git.example } }
  - { match: { not: *office }, redirect: { merge_slashes: true } }
  - { match: { client: { file: /etc/lbd/blocked.lst }, not: *office }, respond: { status: 403 } }
  - { match: { path: "~(?i)^/(spam|abuse)/", not: *office }, respond: { status: 403 } }
  - { match: { path: /assets/ }, pool: assets }
  - { match: { path: "~(?i)^/api/v4/(code_suggestions|ai_assisted)/" }, pool: ai }

  - { match: { path: &api "~(?i)^/api/", cookie: &out { gitlab_canary: "~(?i)^false$" } }, pool: main-api }
  - { match: { path: *api, cookie: &in { gitlab_canary: "~(?i)^true$" } }, pool: canary-api }
  - { match: { path: /api/v4/projects/42/ }, pool: canary-api }
  - { match: { path: *api }, pool: api }

  - match: # a repository, but no page that shows a file with such a name
      path: &git '~(?i)^/[^/]+/.+\.git($|/)'
      not: &page { path: ["~(?i)^/help", '~(?i)^/.+/(artifacts|blame|blob|commits|edit|files|raw|tree|wikis)[^/]*/.+\.git($|/)'] }
      cookie: *in
    pool: canary-git
  - { match: { path: *git, not: *page }, pool: git }
  - { match: { header: { upgrade: "~(?i)^websocket$" } }, pool: websockets }

  - { match: { cookie: *out }, pool: main-web }
  - { match: { cookie: *in }, pool: canary-web }
  - { match: { path: /our-group/ }, pool: canary-web }
  - pool: web
pools:
  assets: { check: { http: /info }, fallback: web, backends: ["assets:8080"] }
  ai: { check: &ready { http: /-/readiness }, backends: ["ai:8181"] }
  websockets: { check: *ready, backends: ["websockets:8181"] }
  api: { check: *ready, backends: ["api:8181"] }
  main-api: { check: *ready, backends: ["main-api:8181"] }
  canary-api: { check: *ready, fallback: api, backends: ["canary-api:8181"] }
  git: { check: *ready, backends: ["git:8181"] }
  canary-git: { check: *ready, fallback: git, backends: ["canary-git:8181"] }
  web: { check: *ready, backends: ["web:8181"] }
  main-web: { check: *ready, backends: ["main-web:8181"] }
  canary-web: { check: *ready, fallback: web, backends: ["canary-web:8181"] }
