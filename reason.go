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
	Unauthorized    Reason = "unauthorized"     // 401: no credentials, or wrong ones
	Overload        Reason = "overload"         // 503: a pool has no free connection, or another limit of lbd is reached
	ConnectionLimit Reason = "connection_limit" // the connection limit of the node or the listener is reached
	ClientLimit     Reason = "client_limit"     // limits.per_client is reached
	SourceBlocked   Reason = "source_blocked"   // the client is in protect.block or banned (403 behind a trusted proxy)
	SourceLimited   Reason = "source_limited"   // the source exceeds protect.syns_per_second or protect.packets_per_second
	MemoryLimit     Reason = "memory_limit"     // 503: limits.memory is reached; 408: kernel TCP memory is short and the client is not reading
	NoDescriptors   Reason = "no_descriptors"   // 503: no file descriptor is left for a connection to a backend
	FilterPanic     Reason = "filter_panic"     // 500: a filter panicked
	FilterError     Reason = "filter_error"     // 500: a filter returned an error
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

// Reasons that the fast path reports for packets. Each says why a BPF program finished with a packet, and has its own
// counter. The first word of each comment is what happens to the packet.
//
// go generate turns the list into bpf/reason.h and bpf/reason.go. Only append to it, because a reason's position is its
// index in a pinned map.
const (
	XDPNotIP          Reason = "xdp_not_ip"          // pass: no complete IPv4 or IPv6 header
	XDPNotVIP         Reason = "xdp_not_vip"         // pass: the destination is not a VIP
	XDPNoPort         Reason = "xdp_no_port"         // pass: a VIP, but the port is not served; the kernel replies
	XDPICMP           Reason = "xdp_icmp"            // pass: ICMP that belongs to no flow; this node replies
	XDPLocal          Reason = "xdp_local"           // pass: this node owns the row
	XDPFound          Reason = "xdp_found"           // pass: the row has several possible owners, and the socket is on this node
	XDPReceived       Reason = "xdp_received"        // pass: another node sent it here, and it is a SYN or this node is the only owner
	XDPLastHop        Reason = "xdp_last_hop"        // pass: another node sent it to this last possible owner, which has the socket
	XDPAlone          Reason = "xdp_alone"           // pass: the row has no owner, so this node serves the flow
	XDPSent           Reason = "xdp_sent"            // send: to the owner of the row
	XDPForwarded      Reason = "xdp_forwarded"       // send: to the previous owner, because this node has no socket for it
	XDPUnresolved     Reason = "xdp_unresolved"      // pass: the kernel must resolve the next hop, and then sends it to the owner
	XDPShort          Reason = "xdp_short"           // drop: truncated headers
	XDPBadHeader      Reason = "xdp_bad_header"      // drop: contradictory header fields
	XDPBadFlags       Reason = "xdp_bad_flags"       // drop: impossible TCP flags
	XDPFragment       Reason = "xdp_fragment"        // drop: a fragment to a VIP
	XDPExtensions     Reason = "xdp_extensions"      // drop: more than 4 IPv6 extension headers
	XDPNoOwner        Reason = "xdp_no_owner"        // drop: the row has no owner
	XDPHopLimit       Reason = "xdp_hop_limit"       // drop: TTL or hop limit expired
	XDPTooBig         Reason = "xdp_too_big"         // drop: larger than the MTU of the path to the owner
	XDPHeadroom       Reason = "xdp_headroom"        // drop: the driver leaves no room for the tunnel headers
	XDPUnknownSender  Reason = "xdp_unknown_sender"  // drop: a tunnel packet whose sender is not a peer
	XDPBadTunnel      Reason = "xdp_bad_tunnel"      // drop: a tunnel packet with an invalid header
	XDPBadTag         Reason = "xdp_bad_tag"         // drop: a tunnel packet signed with a different cluster key
	XDPBadInner       Reason = "xdp_bad_inner"       // drop: a tunnel packet whose content is not for a VIP
	XDPUnknownHop     Reason = "xdp_unknown_hop"     // drop: the next owner in the tunnel header is not a peer
	XDPNoNeighbour    Reason = "xdp_no_neighbour"    // drop: the kernel has no route to the owner
	XDPNoSlot         Reason = "xdp_no_slot"         // drop: no listening socket is left for the address
	XDPServed         Reason = "xdp_served"          // send: to a backend of an L4 service
	XDPServedHere     Reason = "xdp_served_here"     // pass: to a backend of an L4 service on this node
	XDPNoBackend      Reason = "xdp_no_backend"      // drop: the L4 service has no backend
	XDPConverging     Reason = "xdp_converging"      // drop: an unknown connection while rows are converging; the client retransmits the packet
	XDPNoSocket       Reason = "xdp_no_socket"       // pass: another node sent it to this last possible owner, which has no socket for it
	XDPForwardLimit   Reason = "xdp_forward_limit"   // pass: no socket on this node, and protect.unknown_flows_per_second is reached
	XDPLocalOnly      Reason = "xdp_local_only"      // pass: the VIP is not configured on every node, so the receiving node serves it
	XDPHeartbeat      Reason = "xdp_heartbeat"       // send: the reply to a peer's heartbeat
	XDPUnwrapped      Reason = "xdp_unwrapped"       // pass: decapsulated at a backend
	XDPBlocked        Reason = "xdp_blocked"         // drop: protect.block or a ban contains the source
	XDPRateLimited    Reason = "xdp_rate_limited"    // drop: the source exceeds protect.packets_per_second
	XDPSynLimited     Reason = "xdp_syn_limited"     // drop: the source exceeds protect.syns_per_second
	XDPICMPTooBig     Reason = "xdp_icmp_too_big"    // send: an ICMP error to the sender, because the packet exceeds the path MTU to the owner
	XDPLearned        Reason = "xdp_path_mtu"        // drop: an ICMP error that reports the path MTU to a peer; the new MTU was applied
	XDPNeighbourReply Reason = "xdp_neighbour_reply" // send: the reply to an ARP request or neighbour solicitation for a VIP
	XDPQUICLocal      Reason = "xdp_quic_local"      // pass: the connection ID names this node
	XDPQUICSent       Reason = "xdp_quic_sent"       // send: to the node that the connection ID names
	XDPQUICUnknown    Reason = "xdp_quic_unknown"    // pass: the connection ID names no live member; a worker sends a stateless reset

	XDPNAT         Reason = "xdp_nat"          // send: translated, to a backend of a NAT service
	XDPNATReply    Reason = "xdp_nat_reply"    // send: translated, to a client of a NAT service
	XDPNATNoFlow   Reason = "xdp_nat_no_flow"  // pass: a segment to a NAT service that belongs to no flow; the kernel sends an RST
	XDPNATNoPort   Reason = "xdp_nat_no_port"  // drop: no source port is free for a new flow to the backend
	XDPNATFull     Reason = "xdp_nat_full"     // drop: a new flow exceeds fastpath.nat_flows
	XDPQuery       Reason = "xdp_query"        // send: a query to a backend that may have the segment's connection
	XDPReturned    Reason = "xdp_returned"     // send: a backend returns a segment for which it has no connection, or answers a query
	XDPSearchEnded Reason = "xdp_search_ended" // drop: a search found no backend for the packet, or the packet was too large to travel with it
	XDPSearchLimit Reason = "xdp_search_limit" // drop: a segment needs a search, but the query budget is used up

	XDPBeacon Reason = "xdp_beacon" // drop: a beacon from a node that has lost contact with its peers; it was recorded
)
