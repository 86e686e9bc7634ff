package discover

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/certfile"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/textfile"
)

// maxReply is large enough for 10 000 Consul instances, at up to 4 KiB each.
const maxReply = 64 << 20

// registry sends requests to the HTTP servers of a registry.
type registry struct {
	urls   []string // the first URL is in use; after a failure, that URL moves to the end
	socket string   // if set, all requests go to this Unix socket
	header http.Header
	token  string   // path of the token file, if any
	files  []string // paths of the CA, client certificate and key; each may be empty

	secret        string // the token file's content
	authorization string // the Authorization header's value
	client        *http.Client
}

func newRegistry(d config.Discovery, presets ...string) *registry {
	a := &registry{urls: slices.Clone(presets), token: d.TokenFile, files: []string{d.CA, d.Cert, d.Key}}
	if len(d.URL) > 0 {
		a.urls = slices.Clone(d.URL)
	}
	for i, u := range a.urls {
		a.urls[i] = strings.TrimSuffix(u, "/")
	}
	if socket, ok := strings.CutPrefix(strings.Join(a.urls, " "), "unix:"); ok {
		a.urls, a.socket = []string{"http://localhost"}, socket
	}
	return a
}

// load rereads the token and certificate files, because other programs renew them.
func (a *registry) load() error {
	var files [4]certfile.File
	for i, name := range append([]string{a.token}, a.files...) {
		var err error
		files[i], err = certfile.Read(name, func(name string) ([]byte, error) { return datadir.ReadBounded(name, maxFile) })
		if err != nil {
			return err
		}
	}
	a.secret = string(bytes.TrimSpace(textfile.Decode(files[0].Text)))
	a.authorization = ""
	if a.secret != "" {
		a.authorization = "Bearer " + a.secret
	}
	client, err := sharedClient(a.socket, files[1], files[2], files[3])
	if err != nil {
		return err
	}
	a.client = client
	return nil
}

// request returns a request with the headers of the API.
func (a *registry) request(ctx context.Context, method, url string, body []byte) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("User-Agent", httpfield.UserAgent)
	maps.Copy(req.Header, a.header)
	if a.authorization != "" {
		req.Header.Set("Authorization", a.authorization)
	}
	return req, nil
}

// do sends a request, and returns the response if the status is 200.
func (a *registry) do(ctx context.Context, method, path string, body []byte) (*http.Response, error) {
	req, err := a.request(ctx, method, a.urls[0]+path, body)
	if err != nil {
		return nil, err
	}
	res, err := a.client.Do(req)
	if err == nil && res.StatusCode == http.StatusOK {
		return res, nil
	}
	server := a.urls[0]
	if a.socket != "" {
		server = "unix:" + a.socket
	}
	if !errors.Is(ctx.Err(), context.Canceled) {
		a.urls = append(a.urls[1:], a.urls[0])
	}
	if e := (*url.Error)(nil); errors.As(err, &e) {
		return nil, fmt.Errorf("%s: %w", server, e.Err)
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(io.LimitReader(res.Body, 300))
	return nil, fmt.Errorf("%s responded %s: %s", server, res.Status, cmp.Or(strings.TrimSpace(printable(string(text))), "no text"))
}

// post sends v as JSON, and decodes the response.
func (a *registry) post(ctx context.Context, path string, v, response any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	res, err := a.do(ctx, http.MethodPost, path, text)
	if err != nil {
		return err
	}
	_, err = a.decode(res, response)
	return err
}

// get decodes the response to a GET request.
func (a *registry) get(ctx context.Context, path string, response any) (http.Header, error) {
	res, err := a.do(ctx, http.MethodGet, path, nil)
	if err != nil {
		return nil, err
	}
	return a.decode(res, response)
}

func (a *registry) decode(res *http.Response, v any) (http.Header, error) {
	defer res.Body.Close()
	limited := &io.LimitedReader{R: &valueLimit{Reader: res.Body}, N: maxReply}
	if err := json.NewDecoder(limited).Decode(v); err != nil {
		if limited.N <= 0 {
			err = fmt.Errorf("it has more than %d bytes", maxReply)
		}
		return nil, fmt.Errorf("read the response of %s: %w", a.urls[0], err)
	}
	return res.Header, nil
}

// backend validates an address and a port from a registry, and returns them as a backend.
func backend(address string, port int) (config.Backend, error) {
	a, err := netip.ParseAddr(address)
	if err != nil || a.Unmap().IsUnspecified() || a.IsMulticast() {
		return config.Backend{}, fmt.Errorf("%.100q is not the IP address of a backend", address)
	}
	if port < 1 || port > 65535 {
		return config.Backend{}, fmt.Errorf("%s has no port", address)
	}
	return config.Backend{Address: netip.AddrPortFrom(a.Unmap(), uint16(port)).String(), Weight: 1}, nil
}
