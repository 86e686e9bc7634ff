package main

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// request is an entry of a file NAME.requests: "METHOD URL -> OUTCOME", and indented lines with headers and options.
// The client sends the target byte for byte, with HTTP/1.1.
type request struct {
	place                string
	method, target       string
	scheme, host, port   string
	outcome              string // at the peer: the beginning of the backend's name, or else the status, or "closed"
	header               string
	from, cert, sni      string // @from ADDRESS, @cert NAME (of lab.clients), @sni NAME
	body, chunked        int    // @body BYTES, @chunked BYTES
	group                string // @group NAME: the requests of a group reach one backend
	documentedDifference string // @differs TEXT, as differences returns it
}

var requestLine = regexp.MustCompile(`^(\S+) (https?)://([^/:]+)(?::(\d+))?(/\S*) -> (\S+)$`)

func readRequests(file string) (all []request, err error) {
	text, err := os.ReadFile(file)
	for i, line := range strings.Split(string(text), "\n") {
		place := fmt.Sprint(filepath.Base(file), ":", i+1)
		switch m := requestLine.FindStringSubmatch(line); {
		case line == "" || line[0] == '#':
		case m != nil:
			port := cmp.Or(m[4], map[string]string{"http": "80", "https": "443"}[m[2]])
			all = append(all, request{place: place, method: m[1], scheme: m[2], host: m[3], port: port, target: m[5], outcome: m[6]})
		case len(all) == 0 || line[0] != ' ' || !all[len(all)-1].add(strings.TrimSpace(line)):
			return nil, fmt.Errorf("%s is no request, header or option", place)
		}
	}
	return all, err
}

func (r *request) add(line string) (ok bool) {
	name, value, _ := strings.Cut(line, " ")
	texts := map[string]*string{"@from": &r.from, "@cert": &r.cert, "@sni": &r.sni, "@group": &r.group, "@differs": &r.documentedDifference}
	sizes := map[string]*int{"@body": &r.body, "@chunked": &r.chunked}
	var err error
	switch {
	case texts[name] != nil:
		*texts[name] = value
	case sizes[name] != nil:
		*sizes[name], err = strconv.Atoi(value)
	case name == "host:":
		r.sni, r.host = cmp.Or(r.sni, r.host), value
	case strings.HasSuffix(name, ":"):
		r.header += line + "\r\n"
	default:
		return false
	}
	return err == nil
}

// send returns what the client receives on a new connection.
func (l *lab) send(r request) (result, error) {
	dialer := net.Dialer{Timeout: patience, LocalAddr: &net.TCPAddr{IP: net.ParseIP(cmp.Or(r.from, "203.0.113.7"))}}
	c, err := dialer.Dial("tcp", net.JoinHostPort(front, r.port))
	if err != nil {
		return nil, err
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(patience)); err != nil {
		return nil, err
	}
	if r.scheme == "https" {
		cert := l.clients[r.cert]
		c = tls.Client(c, &tls.Config{ServerName: cmp.Or(r.sni, r.host), InsecureSkipVerify: true,
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil }})
	}
	return r.exchange(c)
}

// exchange writes the request and reads its response.
func (r request) exchange(c io.ReadWriter) (result, error) {
	go r.write(c) // a proxy may respond before it has read the body
	res, err := http.ReadResponse(bufio.NewReader(c), &http.Request{Method: r.method})
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, err
	} else if err != nil {
		return result{"status": "closed"}, nil
	}
	body, err := io.ReadAll(res.Body)
	got := result{"status": strconv.Itoa(res.StatusCode), "response body": string(body)}
	got.addHeader("response ", res.Header)
	return got, err
}

// write ignores errors: the response shows why the proxy has closed the connection.
func (r request) write(c io.Writer) {
	head := fmt.Sprintf("%s %s HTTP/1.1\r\nhost: %s\r\nx-case: %s\r\n%s", r.method, r.target, r.host, r.place, r.header)
	switch {
	case r.chunked > 0:
		fmt.Fprint(c, head, "transfer-encoding: chunked\r\n\r\n")
		_, _ = io.Copy(httputil.NewChunkedWriter(c), &rig.Pattern{Size: r.chunked})
		fmt.Fprint(c, "0\r\n\r\n")
	case r.body > 0:
		fmt.Fprintf(c, "%scontent-length: %d\r\n\r\n", head, r.body)
		_, _ = io.Copy(c, &rig.Pattern{Size: r.body})
	default:
		fmt.Fprint(c, head, "\r\n")
	}
}
