package lb

// Reason says why something was dropped, rejected, retried, ejected or not done as requested. Reasons appear as metric
// labels and log fields, and their names are stable.
type Reason string

// Reasons that the proxy reports for requests and connections. Each comment begins with the status that the client
// gets, if any. An empty reason means that nothing unusual happened.
const (
	NoRoute          Reason = "no_route"           // 404: no route matches; or the TLS server name has no pool
	NoHealthyBackend Reason = "no_healthy_backend" // 503: every backend is down or drained
	ConnectFailed    Reason = "connect_failed"     // 502: the backend refused the connection or is unreachable
	ConnectTimeout   Reason = "connect_timeout"    // 504: no connection within connect_timeout
	BackendDisabled  Reason = "backend_disabled"   // 502: an operator disabled the backend during the request, or its drain time ended
	BackendDown      Reason = "backend_down"       // 502: the backend failed its check during the request, and check.down is set to close
	BackendStandby   Reason = "backend_standby"    // 502: a `balance: first` pool switched backends during the request
	UpstreamTLS      Reason = "upstream_tls"       // 502: the handshake with the backend failed
	UpstreamReset    Reason = "upstream_reset"     // 502: the backend closed the connection before the end of the response
	UpstreamTimeout  Reason = "upstream_timeout"   // 504: no response headers in time, or a pause in the response body
	UpstreamStatus   Reason = "upstream_status"    // an attempt was retried because its status is in retry.status, or a filter asked for it
	UpstreamProtocol Reason = "upstream_protocol"  // 502: the response is not valid
	ClientAbort      Reason = "client_abort"       // the client closed the connection
	ClientTimeout    Reason = "client_timeout"     // 408: no request headers in time, or a pause in the request body
	SlowClient       Reason = "slow_client"        // 408: a body slower than limits.body_rate, in either direction
	BadRequest       Reason = "bad_request"        // 400: the request is not valid
	BadFraming       Reason = "bad_framing"        // 400: the length of the body is ambiguous
	HeadTooLarge     Reason = "head_too_large"     // 431: the headers are too many or too large
	BodyTooLarge     Reason = "body_too_large"     // 413: the request body is longer than a filter permits
	URITooLong       Reason = "uri_too_long"       // 414: the request target is too long
	MethodRejected   Reason = "method_rejected"    // 405: the method is TRACE or CONNECT
	VersionRejected  Reason = "version_rejected"   // 505: the HTTP version is not supported
	NotImplemented   Reason = "not_implemented"    // 501: an unknown transfer coding
	ExpectRejected   Reason = "expect_rejected"    // 417: an unknown expectation
	// 421: the listener is set to pass this host's TLS through undecrypted, or it no longer listens on the address that
	// the client connected to.
	Misdirected     Reason = "misdirected"
	RateLimited     Reason = "rate_limited"     // 429: a rate limit is exceeded
	AccessDenied    Reason = "access_denied"    // 403: the client's address is not allowed
	NeedsHTTPS      Reason = "needs_https"      // 308 or 403: a plain listener got a request that needs credentials or a client certificate
	CORSRejected    Reason = "cors_rejected"    // 403: a preflight request asks for an origin, method or header that is not allowed
	Unauthorized    Reason = "unauthorized"     // 401: no credentials, or wrong ones
	Overload        Reason = "overload"         // 503: a pool has no free connection, or another limit of lbd is reached
	Challenged      Reason = "challenged"       // 503: a browser without a pass got the page of the filter challenge
	ConnectionLimit Reason = "connection_limit" // the connection limit of the node or the listener is reached
	ClientLimit     Reason = "client_limit"     // limits.per_client is reached
	SourceBlocked   Reason = "source_blocked"   // the client is in protect.block or banned (403 behind a trusted proxy)
	SourceLimited   Reason = "source_limited"   // the source exceeds protect.syns_per_second or protect.packets_per_second
	MemoryLimit     Reason = "memory_limit"     // 503: limits.memory is reached; 408: kernel TCP memory is short and the client is not reading
	NoDescriptors   Reason = "no_descriptors"   // 503: no file descriptor is left for a connection to a backend
	FilterPanic     Reason = "filter_panic"     // 500: a filter panicked
	FilterError     Reason = "filter_error"     // 500: a filter returned an error; 504: its Blocking phase timed out
	FilterAnswer    Reason = "filter_answer"    // a filter generated the response
	StreamBudget    Reason = "stream_budget"    // HTTP/2: too many resets, control frames or empty frames
	NotCached       Reason = "not_cached"       // 504: the client wants a stored response only, and none is usable
	FolderError     Reason = "folder_error"     // 503: a folder cannot be read now; or a file changed while it was sent
	BufferError     Reason = "buffer_error"     // 503: a body without a length does not fit into the buffer; 502: the disk lost a body
	ProxyLoop       Reason = "proxy_loop"       // 508: the address that a filter picked leads back to the proxy
	AccelRedirect   Reason = "accel_redirect"   // 502: a backend sent an X-Accel-Redirect that the route does not permit
	Draining        Reason = "draining"         // lbd closed the connection or stream because it drains
	OperatorClosed  Reason = "operator_closed"  // an operator closed the client connection
	TLSHandshake    Reason = "tls_handshake"    // the TLS handshake with the client failed
	InternalError   Reason = "internal_error"   // 500: an internal error in lbd
	Outlier         Reason = "outlier"          // the backend was ejected because it fails more requests than the rest of its pool
	PoolPanic       Reason = "pool_panic"       // too few backends are healthy, so lbd ignores their health
)
