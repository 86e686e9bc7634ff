package discover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"
)

// httpEvery is the time between two requests to an HTTP server.
const httpEvery = 5 * time.Second

// list is a source that fetches a list of backends from an HTTP server. A server that sends an
// ETag can answer with 304 as long as the list is the same.
type list struct {
	api    *registry
	url    string
	tag    string // the ETag of the cached answer, if any
	answer Answer
}

// Find sends one request, and follows redirects.
func (l *list) Find(ctx context.Context) (Answer, error) {
	if err := l.api.load(); err != nil {
		return Answer{}, err
	}
	req, err := l.api.request(ctx, http.MethodGet, l.url, nil)
	if err != nil {
		return Answer{}, err
	}
	req.Header.Set("Accept", "application/json, application/yaml;q=0.9, */*;q=0.1")
	if l.tag != "" {
		req.Header.Set("If-None-Match", l.tag)
	}
	res, err := l.api.client.Do(req)
	if err != nil {
		if e := (*url.Error)(nil); errors.As(err, &e) {
			err = e.Err // drop the URL, which is already the source's name
		}
		return Answer{}, err
	}
	defer res.Body.Close()
	switch {
	case res.StatusCode == http.StatusNotModified && l.tag != "":
		return l.answer, nil
	case res.StatusCode != http.StatusOK:
		return Answer{}, fmt.Errorf("the response has status %s", res.Status)
	}
	text, err := io.ReadAll(io.LimitReader(res.Body, maxFile+1))
	if err == nil && len(text) > maxFile {
		err = fmt.Errorf("the response has more than %d bytes", maxFile)
	}
	if err != nil {
		return Answer{}, fmt.Errorf("read the response: %w", err)
	}
	found, err := parseList(l.url, text)
	if err != nil {
		return Answer{}, err
	}
	found.Good = httpEvery
	l.tag, l.answer = res.Header.Get("ETag"), found
	return l.answer, nil
}
