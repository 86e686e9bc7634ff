package stats

import "strings"

// Metric identifies a counter, a gauge or a histogram by its name in Prometheus. Workers and supervisors of different builds
// exchange it.
//
// A metric that lbd reads back, for the status or for a decision, has a constant here, which both its producer and its readers
// use. The other metrics are named only where they are counted.
type Metric string

// HasPrefix reports whether the metric belongs to a family, such as "lbd_cache_".
func (m Metric) HasPrefix(prefix string) bool { return strings.HasPrefix(string(m), prefix) }

// The metrics of requests and connections.
const (
	MetricRequests            Metric = "lbd_requests_total"
	MetricRequestErrors       Metric = "lbd_request_errors_total"
	MetricRequestDuration     Metric = "lbd_request_duration_seconds"
	MetricRequestBodyBytes    Metric = "lbd_request_body_bytes_total"
	MetricResponseBodyBytes   Metric = "lbd_response_body_bytes_total"
	MetricClientAttempts      Metric = "lbd_client_attempts_total"
	MetricQueuedRequests      Metric = "lbd_upstream_queued_requests_total"
	MetricBufferOverflows     Metric = "lbd_buffer_overflows_total"
	MetricDroppedLogLines     Metric = "lbd_access_log_dropped_lines_total"
	MetricConnections         Metric = "lbd_connections"
	MetricAcceptedConnections Metric = "lbd_accepted_connections_total"
	MetricRejectedConnections Metric = "lbd_rejected_connections_total"
)

// The metrics of the cache.
const (
	MetricCacheRequests       Metric = "lbd_cache_requests_total"
	MetricCacheResponseBytes  Metric = "lbd_cache_response_bytes_total"
	MetricCacheReasons        Metric = "lbd_cache_reasons_total"
	MetricCacheMemoryBytes    Metric = "lbd_cache_memory_bytes"
	MetricCacheObjects        Metric = "lbd_cache_objects"
	MetricCacheEvictedObjects Metric = "lbd_cache_evicted_objects_total"
	MetricCacheEvictedBytes   Metric = "lbd_cache_evicted_bytes_total"
	MetricCacheDiskOut        Metric = "lbd_cache_disk_out"
	// MetricCacheUnknownHeader is the gauge for a request header that costs a route most of its cache hits.
	MetricCacheUnknownHeader Metric = "lbd_cache_unknown_header"
)

// The metrics of the fast path.
const (
	MetricXDPPackets         Metric = "lbd_xdp_packets_total"
	MetricTCPHandshakes      Metric = "lbd_tcp_handshakes_total"
	MetricNATSourcePorts     Metric = "lbd_nat_source_ports"
	MetricServicePackets     Metric = "lbd_service_packets_total"
	MetricServiceBytes       Metric = "lbd_service_bytes_total"
	MetricServiceConnections Metric = "lbd_service_connections_total"
	MetricServiceFlows       Metric = "lbd_service_flows"
	MetricServiceShare       Metric = "lbd_service_share"
)
