package engine

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/l7"
)

func TestAReplacedBodyKeepsTheFieldsThatItsFilterHasSet(t *testing.T) {
	body := []byte("new")
	for want, edit := range map[string]func(*l7.Response){
		"200":                           func(r *l7.Response) { r.Body = body },
		"304 ETag=old":                  func(r *l7.Response) { r.Status = 304 },
		"200 ETag=new":                  func(r *l7.Response) { r.Body = body; r.Header.Set("ETag", "new") },
		"200 Content-Encoding=gzip":     func(r *l7.Response) { r.Body = body; r.Header.Set("Content-Encoding", "gzip") },
		"206 Content-Range=bytes 0-2/9": func(r *l7.Response) { r.Body = body; r.Header.Set("Content-Range", "bytes 0-2/9") },
	} {
		res := &l7.Response{Status: 206}
		res.Header.Add("ETag", "old")
		res.Header.Add("Content-Encoding", strings.Clone("gzip"))
		res.Header.Add("Content-Type", "multipart/byteranges; boundary=a")
		own := *res
		own.Header = takeFields(nil, res.Header)
		edit(&own)
		err := takeEditedResponse(res, own, false)
		got := fmt.Sprint(res.Status)
		for _, field := range res.Header {
			got += " " + field.Name + "=" + field.Value
		}
		if got != want || err != nil {
			t.Errorf("got %q and %v, want %q", got, err, want)
		}
	}
}
