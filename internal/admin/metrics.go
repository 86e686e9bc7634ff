package admin

import (
	"strings"

	"github.com/cirque-lb/lb/internal/stats"
)

// help returns the description of a metric. If the metric has none, help derives a description from the metric's name.
func help(name string) string {
	if text, ok := helps[name]; ok {
		return text
	}
	return "The " + strings.ReplaceAll(strings.TrimPrefix(name, "lbd_"), "_", " ") + "."
}

var helps = map[string]string{
	"lbd_accepted_connections_total":     "Accepted client connections.",
	"lbd_access_log_dropped_lines_total": "Access log lines that were dropped because their destination was too slow or failed.",
	"lbd_cache_copied_bytes_total":       "Bytes of cached responses that stayed in memory because they were requested again.",
	"lbd_cache_disk_bytes_total":         "Bytes that the cache read from its disks and wrote to them.",
	"lbd_cache_disk_dropped_total":       "Cached responses that were not copied to a disk, because it was busy or failed.",
	"lbd_cache_disk_errors_total":        "Cache disk errors.",
	"lbd_cache_disk_out":                 "Workers that have stopped using a cache disk after errors or slow operations.",
	"lbd_cache_disk_reads_total":         "Reads of cached responses from a disk, by result.",
	"lbd_cache_evicted_bytes_total":      "Bytes of cached responses that were removed to make room.",
	"lbd_cache_evicted_objects_total":    "Cached responses, and slices of long ones, that were removed to make room.",
	"lbd_cache_fetches_total":            "Requests that the cache sent to backends, by result.",
	"lbd_cache_memory_bytes":             "Cache memory, by use.",
	"lbd_cache_objects":                  "Responses in the cache.",
	"lbd_cache_owner_requests_total":     "Requests sent to the node that owns a response in a shared cache, by result.",
	"lbd_acme_certificates": "Certificates from a CA by state: valid, " +
		"failing (the last order failed) or missing (clients get a self-signed one).",
	"lbd_acme_requests_total":              "Requests to the CA for certificates, by result.",
	"lbd_cache_purges_total":               "Purges of the cache by scope and result, including those that began on other nodes.",
	"lbd_cache_purge_seconds_total":        "Time that this node's workers spent purging the cache.",
	"lbd_cache_reasons_total":              "Responses that were not stored in the cache, by reason.",
	"lbd_cache_requests_total":             "Requests on routes with a cache, by result.",
	"lbd_cache_response_bytes_total":       "Response body bytes sent on routes with a cache, by result.",
	string(stats.MetricCacheUnknownHeader): "1 while a request header that lbd does not know costs a route most of its cache hits.",
	"lbd_cache_variants_replaced_total":    "Fresh responses that were removed because their URL had 32 variants.",
	"lbd_cache_waiting_requests":           "Requests that are waiting for the cache to fetch a response.",
	"lbd_connections":                      "Open client connections by listener.",
	"lbd_filter_calls_total":               "Filter phase calls, estimated from sampled requests.",
	"lbd_filter_seconds_total": "Time spent in filter phases, estimated from sampled requests. " +
		"For blocking filters it includes waiting time.",
	"lbd_filter_panics_total":        "Filter panics, each of which caused a 500 response or restarted background work.",
	"lbd_generated_responses_total":  "Responses that lbd generated itself, by reason.",
	"lbd_rejected_connections_total": "Client connections that were rejected, by listener and reason.",
	"lbd_accept_pauses_total":        "Times that a listener stopped accepting because no file descriptor was free.",
	"lbd_handover_moved_total":       "Client connections that moved from an old worker to a new one.",
	"lbd_handover_lingering":         "Client connections that cannot move and stay in an old worker, by reason.",
	"lbd_handover_ended_total":       "Client connections that ended in an old worker, by reason.",
	"lbd_worker_memory_bytes":        "Memory that a worker has obtained from the system.",
	"lbd_worker_memory_pressure": "Memory pressure of a worker: 0 none, " +
		"1 closes connections after their response, 2 rejects requests.",
	"lbd_request_body_bytes_total": "Bytes received in request bodies, tunnels and TCP connections, including open ones.",
	"lbd_request_duration_seconds": "Time from a request, or the end of its upload, to the first byte of its response.",
	"lbd_request_errors_total": "Requests and TCP connections that ended in an error: a 5xx, no response, a cut response, " +
		"or a client that gave up waiting for the backend.",
	"lbd_route_errors_total":     "Errors as in lbd_request_errors_total, for up to 200 routes.",
	"lbd_host_errors_total":      "Errors as in lbd_request_errors_total, for up to 200 hosts.",
	"lbd_request_failures_total": "Failed requests by reason and origin of the failure.",
	"lbd_requests_total": "Requests by listener, pool and status class. " +
		"gRPC calls that fail with a server error count as 5xx.",
	"lbd_route_requests_total": "Requests by status class and route (labelled with its conditions), for up to 200 routes.",
	"lbd_route_request_duration_seconds": "Time from a request, or the end of its upload, " +
		"to the first byte of its response, by route.",
	"lbd_host_requests_total": "Requests by status class and host (as written in routes), for up to 200 hosts.",
	"lbd_host_request_duration_seconds": "Time from a request, or the end of its upload, " +
		"to the first byte of its response, by host.",
	"lbd_response_body_bytes_total": "Bytes sent in response bodies, tunnels and TCP connections, including open ones.",
	"lbd_retries_total":             "Retries by the reason of the failed attempt.",
	"lbd_trace_spans_total": "Sampled spans, by result: sent, dropped because the queue was full, " +
		"or failed at the collector.",
	"lbd_upstream_queued_requests_total": "Requests that waited for a backend, by result; " +
		"the outcome outage means that the request waited for a backend to restart.",
	"lbd_upstream_connections_opened_total":     "Connections opened to backends.",
	"lbd_upstream_connections_reused_total":     "Requests that were sent on an idle connection.",
	"lbd_upstream_connections_stale_total":      "Idle connections that the backend had closed before lbd reused them.",
	"lbd_upstream_connections_taken_over_total": "Idle connections that one thread took over from another.",
	"lbd_upstream_first_byte_seconds":           "Time from the end of the request to the first byte of the response.",
	"lbd_xdp_driver_drops_total": "Frames that XDP sent and the kernel or a driver then dropped, " +
		"by the interface at which they arrived.",
	"lbd_xdp_nic_fault": "1 while a NIC does not work with XDP; the cause is hidden_headers or refused_frames.",
	"lbd_xdp_refused_frames_total": "Frames that XDP redirected and the kernel or a driver refused with an error, " +
		"by the interface that was to send them.",
	"lbd_xdp_packets_total":     "Packets by XDP verdict and reason.",
	"lbd_admin_invalid_samples": "Samples that are missing from this response because they are invalid or duplicates.",
	"lbd_backend_checks_total":  "Health checks by result.",
	"lbd_backend_draining":      "1 if an operator drained or disabled the backend.",
	"lbd_backend_standby": "1 for a backend that is down only because it has the wrong role; " +
		"absent for other backends.",
	"lbd_backend_up":                    "1 if the backend is healthy or its health is not known yet; 0 if it is down or busy.",
	"lbd_build_info":                    "Version of the running lbd; the value is always 1.",
	"lbd_cluster_dropped_total":         "Gossip messages and events that were dropped because a queue was full.",
	"lbd_cluster_epoch_counter":         "Number of the current epoch (agreed list of cluster members).",
	"lbd_cluster_epochs":                "Epochs that this node stores.",
	"lbd_cluster_epochs_removed_total":  "Epochs that this node removed because no connection needed them.",
	"lbd_cluster_epochs_received_total": "Epochs received from other nodes.",
	"lbd_cluster_epochs_created_total":  "Epochs created by this node.",
	"lbd_cluster_gossip_rejected_total": "Rejected gossip messages: malformed, from another cluster or key, " +
		"or from a second node with the same name.",
	"lbd_cluster_members":                 "Nodes by gossip state.",
	"lbd_cluster_seed_dials_failed_total": "Failed connection attempts to seeds and lost nodes.",
	"lbd_cluster_seed_dials_total":        "Connection attempts to seeds and lost nodes.",
	"lbd_store_incarnation": "Number of the store that holds the shared configuration; " +
		"it increases with each recovery.",
	"lbd_store_quorum": "1 if this node reaches a quorum of the store, " +
		"which is needed to edit the shared configuration.",
	"lbd_store_voters":                         "Voters of the embedded store, by whether they are running.",
	"lbd_cluster_weight":                       "Weight that this node requests for the next epoch; 0 while it drains.",
	"lbd_config_generation":                    "Number of the running generation (configuration version).",
	"lbd_config_last_reload_successful":        "1 if the last reload of the configuration file succeeded.",
	"lbd_config_last_reload_timestamp_seconds": "Time of the last reload of the configuration file.",
	"lbd_config_unconfirmed":                   "1 while the running generation waits for lbctl config confirm.",
	"lbd_discovery_backends":                   "Backends in the last valid result of a discovery source.",
	"lbd_bfd_session_up":                       "1 while the BFD session with a router is up.",
	"lbd_canary_share":                         "Fraction of its routes' requests that a canary gets, from 0 to 1.",
	"lbd_canary_failed": "1 if lbd has rolled a canary back, " +
		"until an operator confirms that or restarts the canary.",
	"lbd_bgp_routes":               "VIP routes that this node announces to a router.",
	"lbd_bgp_session_up":           "1 while the BGP session with a router is established.",
	"lbd_bgp_sessions_total":       "BGP sessions established with a router since lbd started.",
	"lbd_discovery_failing":        "1 if the last lookup of a discovery source failed.",
	"lbd_discovery_lookups_total":  "Lookups of discovery sources by result.",
	"lbd_announce_conflicts_total": "Times that a host outside the cluster was using the address of a VIP.",
	"lbd_announce_vips":            "VIPs for which this node answers ARP and neighbour discovery, or tries to, by state.",
	"lbd_fastpath_mode":            "XDP mode of an interface; the value is always 1.",
	"lbd_node_withdrawn": "1 while this node takes no new connections, " +
		"because it has a fault that other nodes do not have.",
	"lbd_node_draining":   "1 while this node drains.",
	"lbd_node_problems":   "Problems that lbctl status lists for this node.",
	"lbd_pool_overloaded": "1 for each pool that gets more requests than it can serve, as lbctl status reports it.",
	"lbd_adaptive_limit_stops_total": "Times that a worker has turned a pool's adaptive limit off. " +
		"The reason unused is the normal end of an overload.",
	"lbd_client_attempts_total": "Requests, WebSockets, TCP connections and TLS handshakes, by listener and by what their clients got: " +
		"served, lost or ignored. Every response but a complete 2xx or 304 counts as lost, unless the route itself responds or redirects.",
	"lbd_outage": "1 while lbctl status on this node reports an outage that pages, or a route whose errors deny its visitors service, " +
		"by the listener and the pool at which most attempts are lost. A label is empty if it is not known.",
	"lbd_problem": "1 for each object that has a problem in lbctl status on this node, " +
		"for at most 50 objects.",
	"lbd_backend_requests_total": "Attempts and TCP connections by backend, " +
		"for the 500 backends with the most failures and requests.",
	"lbd_backend_failures_total": "Failed attempts by backend and reason; upstream_status is a 5xx response.",
	"lbd_backend_first_byte_seconds": "Time from the start of an attempt, or the end of its upload, " +
		"to the headers of the backend's response.",
	"lbd_service_bytes_total":       "Bytes of IP packets that an L4 service sent to a backend.",
	"lbd_service_connections_total": "TCP SYNs that an L4 service sent to a backend; with NAT, new TCP and UDP flows.",
	"lbd_service_packets_total":     "Packets that an L4 service sent to a backend.",
	"lbd_service_flows":             "Open flows of a NAT service that this node translates.",
	"lbd_pinned_flows": "Connections whose row of the forwarding table has moved to another node, by state: pinned, " +
		"or over the limit for pinned flows.",
	"lbd_nat_flows":             "Flows in the NAT flow table, including recently closed connections.",
	"lbd_nat_flows_limit":       "Capacity of the NAT flow table, in flows.",
	"lbd_nat_source_ports":      "Source ports for NAT, which limit the flows from this node to one backend.",
	"lbd_service_share":         "Fraction of an L4 service's new flows that a backend gets, from 0 to 1.",
	"lbd_slots":                 "Listening sockets (slots) by whether they accept new connections.",
	"lbd_nat_flows_ended_total": "Flows of NAT services that a drained node ended after drain.timeout.",
	"lbd_steering_mode":         "How packets are steered; the current mode has the value 1.",
	"lbd_steered_binds":         "Addresses that the workers listen on.",
	"lbd_steered_vips":          "VIPs whose packets XDP steers.",
	"lbd_workers":               "Worker processes by state.",
	"lbd_certificate_first_expiry_timestamp_seconds": "Earliest expiry time among the certificates that a listener reads from files, " +
		"except old ones beside their renewals.",
	"lbd_certificate_first_overdue_timestamp_seconds": "Earliest time at which a certificate that a listener reads from a file " +
		"should have been renewed: when a sixth of its lifetime is left, but at most 14 days. Old ones beside their renewals do not count.",
	"lbd_certificates":                  "Certificates of a listener.",
	"lbd_ejections_total":               "Ejections of backends because their requests failed.",
	"lbd_file_renewals_total":           "Changes of certificates, keys and other referenced files on disk, by result.",
	"lbd_filter_events_total":           "Events that filters count, such as rejected requests and cache hits.",
	"lbd_buffer_disk_bytes":             "Bytes of buffered bodies on the disk.",
	"lbd_buffer_overflows_total":        "Bodies that could not be buffered completely, because of the quota or the disk.",
	"lbd_mirrored_requests_total":       "Copies of requests that were sent to a mirror pool, by result.",
	"lbd_pool_fallbacks_total":          "Requests and connections that a pool without a healthy backend passed to its fallback.",
	"lbd_pool_panic_requests_total":     "Requests sent to unhealthy backends because too few backends are healthy.",
	"lbd_proxy_protocol_failures_total": "Connections that were closed because of a missing or invalid PROXY protocol header.",
	"lbd_worker_slow_iterations_total":  "Event loop iterations of a worker that took longer than 10 ms.",
	"lbd_quic_connections":              "Open HTTP/3 client connections.",
	"lbd_quic_handshakes_total": "QUIC handshakes with clients, by result. " +
		"A retry means that a client had to prove its address first.",
	"lbd_quic_early_requests_total":  "Requests that were served before the end of their QUIC handshake (0-RTT).",
	"lbd_quic_dropped_packets_total": "QUIC packets that a worker dropped because of the protect section, by reason.",
	"lbd_quic_forwarded_packets_total": "QUIC packets that arrived at the wrong thread, by result. " +
		"With CAP_BPF they are rare, and are dropped.",
	"lbd_quic_packets_lost_total":      "Packets to clients that were lost, counted when an HTTP/3 connection ends.",
	"lbd_quic_address_changes_total":   "HTTP/3 connections that continued after the client's address changed.",
	"lbd_tcp_handshakes_total":         "TCP connections that workers took from the kernel, including rejected ones, by listener.",
	"lbd_tls_fallbacks_total":          "TLS connections that cannot move to a new worker because they use crypto/tls, by reason.",
	"lbd_tls_handshake_failures_total": "Failed TLS handshakes with clients, by reason.",
	"lbd_worker_goroutines":            "Goroutines of the workers.",
}
