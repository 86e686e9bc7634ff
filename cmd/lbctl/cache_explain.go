package main

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

func (c *ctl) cacheShow() *cobra.Command {
	return c.cacheRequest("show URL", "List the stored responses for a URL",
		`List the responses that this node stores for a URL. There can be several, such as one
for each value of Accept-Encoding. VARY shows the request headers that distinguish
them.

HITS is not a total: it counts requests only up to 3. It goes down when the cache
needs room but decides to keep this response. STORED shows how much of the body is in
the cache. The exit code is 5 if nothing is stored.`,
		func(e admin.CacheExplanation, url string) error {
			if e.Result == api.CacheUnknown {
				return fmt.Errorf("cannot list the stored responses for %s: %s", url, e.Verdict)
			}
			if len(e.Stored) == 0 {
				return &admin.Error{Status: 404, Code: admin.CodeNotFound, Detail: fmt.Sprintf("no response is stored for %s", url),
					Hint: "`lbctl cache why " + url + "` shows the reason"}
			}
			return c.show(e.Stored, objectTable(e.URL, e.Stored))
		})
}

func (c *ctl) cacheWhy() *cobra.Command {
	return c.cacheRequest("why URL", "Explain what a request would get from the cache",
		`Explain what a request would get from this node's cache at this moment: its route
and key, the stored responses of its URL, and the rule that decides. If the last
response could not be stored, the command shows the reason. It sends no traffic.`,
		func(e admin.CacheExplanation, _ string) error {
			if c.format != "table" && c.format != "wide" {
				return c.show(e, &table{names: []string{orDash(e.Result)}})
			}
			return writeCacheExplanation(c.out, e)
		})
}

// cacheRequest builds a command that asks lbd how the cache would treat a request. The command passes lbd's answer to
// the function `print`.
func (c *ctl) cacheRequest(use, short, long string, print func(admin.CacheExplanation, string) error) *cobra.Command {
	var q admin.ExplainRequest
	var headers []string
	cmd := &cobra.Command{Use: use, Short: short, Long: long, Args: cobra.ExactArgs(1)}
	cmd.Flags().StringVarP(&q.Method, "method", "X", "GET", "request method")
	cmd.Flags().StringArrayVarP(&headers, "header", "H", nil, "request header as NAME=VALUE; may be repeated")
	cmd.Flags().StringVar(&q.Listener, "listener", "", "listener that receives the request (default: selected by scheme and port)")
	cmd.RegisterFlagCompletionFunc("listener", c.completeListener)
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		q.URL = args[0]
		if !strings.Contains(q.URL, "://") {
			q.URL = "http://" + q.URL
		}
		q.Header, err = parseHeaders(headers)
		if err != nil {
			return err
		}
		ctx, cancel := withTimeout(cmd)
		defer cancel()
		e, err := c.client().ExplainCache(ctx, q)
		if err != nil {
			return err
		}
		return print(e, q.URL)
	}
	return cmd
}

func objectTable(url string, all []api.CacheObject) *table {
	t := &table{
		narrow: 9, heads: []string{"STATUS", "SIZE", "STORED", "AGE", "FRESH", "HITS", "VARY", "ETAG",
			"TAGS", "LAST MODIFIED", "POOL", "KEY"},
	}
	for _, o := range all {
		t.add(url, o.Status, length(o), storedPart(o), seconds(o.Age), freshness(o), hits(o), strings.Join(o.Vary, ", "),
			o.ETag, strings.Join(o.Tags, " "),
			o.LastModified, o.Pool, strings.Join(o.Key, ", "))
	}
	return t
}

func seconds(n int64) string { return span(time.Duration(n) * time.Second) }

func length(o api.CacheObject) string {
	if o.Length < 0 {
		return "unknown"
	}
	return size(o.Length)
}

// storedPart describes how much of the body is stored.
func storedPart(o api.CacheObject) string {
	switch {
	case !o.Complete:
		return size(o.StoredBytes) + ", being fetched"
	case o.StoredSlices < o.Slices:
		return fmt.Sprintf("%d of %d slices", o.StoredSlices, o.Slices)
	}
	return "all"
}

func freshness(o api.CacheObject) string {
	if o.TTL > 0 {
		return seconds(o.TTL) + " left"
	}
	return "stale for " + seconds(-o.TTL)
}

func hits(o api.CacheObject) string {
	if o.Hits >= 3 { // the cache stops counting an object's hits at 3
		return "3+"
	}
	return fmt.Sprint(o.Hits)
}

func writeCacheExplanation(w io.Writer, e admin.CacheExplanation) error {
	if e.Listener != "" {
		fmt.Fprintf(w, "listener  %s\n", e.Listener)
	}
	if e.Route > 0 {
		fmt.Fprintf(w, "route     %d  %s\n", e.Route, cell(e.Match))
	}
	if e.URL != "" {
		fmt.Fprintf(w, "key       %s  pool %s\n", cell(e.URL), e.Pool)
	}
	for _, o := range e.Stored {
		mark := " "
		if o.Selected {
			mark = "*"
		}
		fmt.Fprintf(w, "stored  %s %d  %s  pool %s  age %s  %s  %s\n",
			mark, o.Status, length(o), o.Pool, seconds(o.Age), freshness(o), cell(strings.Join(o.Vary, ", ")))
	}
	result := e.Result
	if result == "" {
		result = "no cache"
	}
	if e.Reason != "" {
		result += " (" + e.Reason + ")"
	}
	_, err := fmt.Fprintf(w, "%s: %s\n", result, cell(e.Verdict))
	return err
}
