package main

import (
	"crypto/tls"
	"io"
	"slices"
	"strings"
	"time"
)

// A row is one client with one connection. The first word of its name is the program.
type row struct {
	name     string
	client   client
	listener string
	route    string
	verb     string
	interval time.Duration // between messages

	slowReader bool // the origin sends without a pause, so that the buffers of the proxy are full
	sized      bool // the download has a Content-Length
	keyUpdates bool // the client is s_client
	identified bool // the client has a certificate
	reconnects bool // by intent
}

// A client sends its input to the address of a holder, and writes the received bytes.
type client func(h *holder, in io.Reader, out io.Writer) error

// The verbs select the handler of the origin and the conversation.
const (
	verbRequests  = "requests" // one request or unary call per message
	verbWebSocket = "websocket"
	verbStream    = "stream" // a bidirectional gRPC stream
	verbBytes     = "bytes"  // without HTTP
	verbDownload  = "download"
	verbUpload    = "upload"
	verbPoll      = "poll" // the response head follows the last upgrade
)

const (
	idle   = 0 // one message after each upgrade
	busy   = 2 * time.Millisecond
	steady = 50 * time.Millisecond
)

func movingRows() []row {
	return slices.Concat(requestRows(), tunnelRows(), exchangeRows(), grpcRows())
}

func lingeringRows() []row {
	return []row{exchange("curl-events-compressed", curl("--compressed"), "https", "compressed", verbDownload)}
}

func requestRows() []row {
	requests := func(name string, c client, interval time.Duration) row {
		r := row{name: name, client: c, listener: "https", route: "named", verb: verbRequests, interval: interval}
		r.identified = strings.HasSuffix(name, "-certificate")
		if r.identified {
			r.listener = "mutual"
		}
		r.reconnects = strings.HasSuffix(name, "-new-connections")
		return r
	}
	return []row{
		requests("go-h1-idle-certificate", goHTTP(1), idle),
		requests("go-h2-idle-certificate", goHTTP(2), idle),
		requests("go-h1-busy", goHTTP(1), busy),
		requests("go-h2-busy-certificate", goHTTP(2), busy),
		requests("go-h1-new-connections", goHTTP(1), busy),
		requests("python-h1-idle-certificate", python("requests"), idle),
		requests("node-h2-idle", node("requests"), idle),
		requests("java-h2-idle", java("requests"), idle),
		requests("jetty-h2-posts", java("jetty"), busy),
		requests("chromium-h2-idle", chromium, idle),
		requests("chromium-h2-busy", chromium, steady),
	}
}

func tunnelRows() []row {
	wss := func(name string, c client, route string, interval time.Duration) row {
		return row{name: name, client: c, listener: "https", route: route, verb: verbWebSocket, interval: interval}
	}
	bytes := func(name string, c client, interval time.Duration) row {
		return row{name: name, client: c, listener: "tls", verb: verbBytes, interval: interval,
			identified: strings.HasSuffix(name, "-certificate"), keyUpdates: strings.HasPrefix(name, "openssl-tls13")}
	}
	return []row{
		wss("node-wss", node("websocket"), "plain", steady),
		wss("node-wss-to-tls", node("websocket"), "secure", steady),
		wss("node-wss-idle-filters", node("websocket"), "filtered", idle),
		wss("chromium-wss-to-tls", chromium, "secure", steady),
		bytes("openssl-tls13-aes128-certificate", sClient("-ciphersuites", "TLS_AES_128_GCM_SHA256"), steady),
		bytes("openssl-tls13-aes256", sClient("-ciphersuites", "TLS_AES_256_GCM_SHA384"), steady),
		bytes("openssl-tls13-chacha20", sClient("-ciphersuites", "TLS_CHACHA20_POLY1305_SHA256"), steady),
		bytes("openssl-tls12-aes128", sClient("-tls1_2", "-cipher", "ECDHE-ECDSA-AES128-GCM-SHA256"), steady),
		bytes("openssl-tls12-aes256-certificate", sClient("-tls1_2", "-cipher", "ECDHE-ECDSA-AES256-GCM-SHA384"), steady),
		bytes("openssl-tls12-chacha20", sClient("-tls1_2", "-cipher", "ECDHE-ECDSA-CHACHA20-POLY1305"), steady),
		bytes("python-tls13-idle-certificate", python("bytes"), idle),
		bytes("go-tls13-resumed", goResumed(tls.VersionTLS13), busy),
		bytes("go-tls12-resumed", goResumed(tls.VersionTLS12), steady),
		bytes("java-tls13", java("TLSv1.3"), steady),
		bytes("java-tls12", java("TLSv1.2"), steady),
	}
}

func exchange(name string, c client, listener, route, verb string) row {
	return row{name: name, client: c, listener: listener, route: route, verb: verb, interval: steady,
		sized: strings.Contains(name, "-sized"), slowReader: strings.Contains(name, "-slow")}
}

func exchangeRows() []row {
	h1, h2, h2c := curl("--http1.1"), curl("--http2"), curl("--http2-prior-knowledge")
	return []row{
		exchange("curl-h1-download-sized-clear", h1, "http", "plain", verbDownload),
		exchange("curl-h1-download-sized", h1, "https", "plain", verbDownload),
		exchange("curl-h1-download-slow-tls12", curl("--http1.1", "--tls-max", "1.2"), "https", "secure", verbDownload),
		exchange("curl-h2-download-clear", h2c, "http", "plain", verbDownload),
		exchange("curl-h2-download-sized-to-tls", h2, "https", "secure", verbDownload),
		exchange("go-h2-download-slow", goHTTP(2), "https", "plain", verbDownload),
		exchange("python-h1-events-filters", python("download"), "https", "filtered", verbDownload),
		exchange("node-h2-events-filters", node("download"), "https", "filtered", verbDownload),
		exchange("java-h2-events", java("download"), "https", "plain", verbDownload),
		exchange("chromium-h2-events", chromium, "https", "plain", verbDownload),
		exchange("curl-h1-upload-clear", h1, "http", "plain", verbUpload),
		exchange("curl-h1-upload-to-tls", h1, "https", "secure", verbUpload),
		exchange("curl-h2-upload", h2, "https", "plain", verbUpload),
		exchange("go-h2-upload-filters", goHTTP(2), "https", "filtered", verbUpload),
		exchange("curl-h1-poll-clear", h1, "http", "plain", verbPoll),
		exchange("curl-h1-poll-filters", h1, "https", "filtered", verbPoll),
		exchange("curl-h2-poll-to-tls", h2, "https", "secure", verbPoll),
		exchange("go-h2-poll-filters", goHTTP(2), "https", "filtered", verbPoll),
	}
}

// grpcRows has more clients per pool than a proxy has threads here, so that they share backend connections.
func grpcRows() (rows []row) {
	for _, route := range []string{"grpc", "grpcs"} {
		call := func(name string, c client, route, verb string, interval time.Duration) row {
			return row{name: name + "-to-" + route, client: c, listener: "https", route: route, verb: verb, interval: interval}
		}
		rows = append(rows,
			call("grpcgo-stream", goGRPC, route, verbStream, steady),
			call("grpcgo-stream-busy", goGRPC, route, verbStream, busy),
			call("grpcgo-stream-idle", goGRPC, route, verbStream, idle),
			call("grpcgo-stream", goGRPC, route+"-filtered", verbStream, steady),
			call("grpcgo-unary", goGRPC, route+"-filtered", verbRequests, busy),
			call("grpcio-stream", python("stream"), route, verbStream, steady),
			call("grpcio-unary", python("unary"), route+"-filtered", verbRequests, steady))
	}
	return rows
}
