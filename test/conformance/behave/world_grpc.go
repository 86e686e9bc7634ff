package main

import (
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// originGRPC is a gRPC backend without TLS. The last part of a call's path selects the response.
type originGRPC struct {
	*rig.Origin
	last atomic.Pointer[string] // the last call as received
}

func startOriginGRPC() (o *originGRPC, err error) {
	o = &originGRPC{}
	o.Origin, err = rig.GRPCOrigin(o)
	return o, err
}

const (
	messageGRPC = "\x00\x00\x00\x00\x05hello"
	otherGRPC   = "\x00\x00\x00\x00\x03bye"
)

func (o *originGRPC) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Type", r.Header.Get("Content-Type"))
	call := r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:]
	if call == "None" { // trailers only
		h.Set("Grpc-Status", "12")
		return
	}
	if call == "Never" {
		<-r.Context().Done()
		return
	}
	body, _ := io.ReadAll(r.Body)
	seen := fmt.Sprintf("%s, te %s, x-grpc-web %s, HTTP/%d",
		r.Header.Get("Content-Type"), r.Header.Get("Te"), r.Header.Get("X-Grpc-Web"), r.ProtoMajor)
	o.last.Store(&seen)
	w.Write(body)
	if call == "Slowly" {
		w.(http.Flusher).Flush()
		select {
		case <-time.After(patience / 4):
		case <-r.Context().Done():
			return
		}
		io.WriteString(w, otherGRPC)
	}
	status := "0"
	if call == "Fail" {
		status = "9"
	}
	h.Set(http.TrailerPrefix+"Grpc-Status", status)
	h.Set(http.TrailerPrefix+"Grpc-Message", "so it is")
}

// call makes a gRPC call, and applies show to the response.
func call(path, contentType, body string, show func(*rig.Answer) string, more ...string) func(*world) string {
	return func(w *world) string {
		return w.link(func(l *rig.Link) string {
			f := askAs("POST", append([]string{"content-type", contentType, "te", "trailers"}, more...)...)
			f[5] = path
			l.Say(1, false, f...)
			l.Put(1, true, body)
			a := l.Await(1)
			return a.Said() + " " + show(a)
		})
	}
}

// callWeb makes a gRPC-Web call over HTTP/1. The outcome has the content type, the messages and
// the status.
func callWeb(path, contentType, body string, more ...string) func(*world) string {
	return func(w *world) string {
		return w.client(func(c *conn) string {
			head := fmt.Sprintf("POST %s HTTP/1.1\r\nHost: a\r\nContent-Type: %s\r\nX-Grpc-Web: 1\r\nContent-Length: %d\r\n",
				path, contentType, len(body))
			for _, line := range more {
				head += line + "\r\n"
			}
			m := c.say(head + "\r\n" + body).response("POST")
			return m.said() + " " + shownWeb(m.fields.get("content-type"), m.fields.get("grpc-status"), m.body)
		})
	}
}

// shownWeb describes a gRPC-Web response: the type, the messages, the frame of trailers, and a
// status in the head.
func shownWeb(contentType, status, body string) string {
	if strings.HasPrefix(contentType, "application/grpc-web-text") {
		var ok bool
		body, ok = decodedTexts(body)
		if !ok {
			return "no base64"
		}
	}
	out := contentType + ":"
	for len(body) >= 5 {
		n := int(body[1])<<24 | int(body[2])<<16 | int(body[3])<<8 | int(body[4])
		if n > len(body)-5 {
			return out + " cut"
		}
		text := body[5 : 5+n]
		if body[0]&0x80 != 0 {
			text = "[" + strings.ReplaceAll(strings.TrimSuffix(text, "\r\n"), "\r\n", ", ") + "]"
		}
		out += " " + text
		body = body[5+n:]
	}
	if body != "" {
		out += " and more"
	}
	if status != "" {
		out += " status " + status + " in the head"
	}
	return out
}

// decodedTexts decodes base64 that may be several texts, each with its padding.
func decodedTexts(s string) (string, bool) {
	var out []byte
	for ; len(s) >= 4; s = s[4:] {
		p, err := base64.StdEncoding.DecodeString(s[:4])
		if err != nil {
			return "", false
		}
		out = append(out, p...)
	}
	return string(out), s == ""
}

// preflight sends the CORS preflight request of a page.
func preflight(origin string) func(*world) string {
	return down("OPTIONS /web/p.S/Echo HTTP/1.1\r\nHost: a\r\nOrigin: "+origin+
		"\r\nAccess-Control-Request-Method: POST\r\nAccess-Control-Request-Headers: content-type,x-grpc-web\r\n\r\n",
		func(m message) string {
			return fmt.Sprintf("origin %s, methods %s, headers %s", m.fields.get("access-control-allow-origin"),
				m.fields.get("access-control-allow-methods"), m.fields.get("access-control-allow-headers"))
		})
}

// streamed makes a call with a response in two parts, and reports whether the first one arrives
// before the backend sends the second.
func streamed(w *world) string {
	return w.client(func(c *conn) string {
		body := base64.StdEncoding.EncodeToString([]byte(messageGRPC))
		m := c.say(fmt.Sprintf("POST /web/p.S/Slowly HTTP/1.1\r\nHost: a\r\nContent-Type: "+
			"application/grpc-web-text\r\nContent-Length: %d\r\n\r\n%s", len(body), body)).head()
		line, _ := c.line()
		began := time.Now()
		c.line()
		c.readChunks(&m)
		when := "at once"
		if time.Since(began) < patience/8 {
			when = "with the last"
		}
		return fmt.Sprintf("%d, the first message came %s", m.status(), when) +
			map[bool]string{true: "", false: " (" + line + ")"}[line != "" && m.whole]
	})
}
