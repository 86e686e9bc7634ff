// A Pingora proxy to one origin: pingora-peer ORIGIN PLAIN [TLS CERT KEY], addresses as HOST:PORT.
// Both listeners speak HTTP/1.1 and HTTP/2. Like the other proxies of the suite, it has one thread, keeps its
// connections to the origin, and adds X-Forwarded-For and X-Forwarded-Proto.
use async_trait::async_trait;
use pingora::apps::HttpServerOptions;
use pingora::http::RequestHeader;
use pingora::listeners::tls::TlsSettings;
use pingora::prelude::*;
use pingora::proxy::http_proxy_service;
use pingora::server::configuration::ServerConf;

// With jemalloc, a request needs about an eighth less CPU time than with glibc's allocator.
#[global_allocator]
static ALLOC: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

struct ToOrigin(String);

#[async_trait]
impl ProxyHttp for ToOrigin {
    type CTX = ();
    fn new_ctx(&self) {}

    async fn upstream_peer(&self, _: &mut Session, _: &mut ()) -> Result<Box<HttpPeer>> {
        Ok(Box::new(HttpPeer::new(self.0.as_str(), false, String::new())?))
    }

    async fn upstream_request_filter(&self, s: &mut Session, r: &mut RequestHeader, _: &mut ()) -> Result<()> {
        let secure = s.digest().is_some_and(|d| d.ssl_digest.is_some());
        r.insert_header("x-forwarded-proto", if secure { "https" } else { "http" })?;
        match s.client_addr().and_then(|a| a.as_inet()) {
            Some(a) => r.insert_header("x-forwarded-for", a.ip().to_string()),
            None => Ok(()),
        }
    }
}

fn main() {
    let a: Vec<String> = std::env::args().collect();
    let conf = ServerConf {
        threads: 1,
        upstream_keepalive_pool_size: 1024,
        grace_period_seconds: Some(0), // SIGTERM ends it at once
        graceful_shutdown_timeout_seconds: Some(0),
        ..Default::default()
    };
    let mut server = Server::new_with_opt_and_conf(None, conf);
    server.bootstrap();
    let mut service = http_proxy_service(&server.configuration, ToOrigin(a[1].clone()));
    let mut options = HttpServerOptions::default();
    options.h2c = true;
    service.app_logic_mut().unwrap().server_options = Some(options);
    service.add_tcp(&a[2]);
    if a.len() > 5 {
        let mut tls = TlsSettings::intermediate(&a[4], &a[5]).unwrap();
        tls.enable_h2();
        tls.set_ciphersuites("TLS_AES_128_GCM_SHA256").unwrap(); // as for the other proxies
        service.add_tls_with_settings(&a[3], None, tls);
    }
    server.add_service(service);
    server.run_forever();
}
