package config

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config/placeholder"
)

func (v *validator) respond(route *Route) {
	r := route.Respond
	if r == nil {
		return
	}
	if count(v.has(&r.Body), v.has(&r.Text), v.has(&r.File)) > 1 {
		v.errorf(r, CodeRouteAnswer, "keep one of body, text and file", "this response has several bodies")
	}
	for _, at := range []*string{&r.Body, &r.Text, &r.File} {
		if *at != "" && (r.Status == 204 || r.Status == 304) {
			v.errorf(at, CodeRouteAnswer, "", "a response with status %d has no body", r.Status)
		}
	}
	if r.Status == NoResponse && (r.HasBody() || len(r.Headers) > 0) {
		v.errorf(&r.Status, CodeRouteAnswer, "remove body and headers, or write another status", "status 444 sends no response")
	}
	v.respondText(r, route)
	v.respondFile(r)
	for name, value := range r.Headers {
		switch {
		case !validToken(name):
			v.errorf(&r.Headers, CodeRouteAnswer, "", "%q is not the name of a header", name)
		case isFraming(name):
			v.errorf(&r.Headers, CodeRouteAnswer, "", "header %q is set by the proxy itself", name)
		case !validField(value):
			v.errorf(&r.Headers, CodeRouteAnswer, "", "header %q: the value has a control character or leading or trailing space", name)
		case placeholder.IsIn(value):
			v.errorf(&r.Headers, CodeRouteAnswer, "set it by filters: [headers: { response: { set: { NAME: VALUE } } }]",
				"header %q: placeholders are not expanded here", name)
		}
	}
}

func (v *validator) respondText(r *Respond, route *Route) {
	r.Template = v.template(&r.Text, placeholder.PlainText, CodeRouteAnswer, placeholder.Groups(route.Match.Path))
	if r.Template == nil {
		return
	}
	if r.hasType() {
		v.errorf(&r.Headers, CodeRouteAnswer, "remove content-type, or write body without placeholders",
			"text is always text/plain: with another type, a crafted link could inject a script")
	}
	if problem, _ := r.Template.CacheProblem(nil, true); problem != "" && slices.ContainsFunc(route.Filters, isCache) {
		v.errorf(&r.Text, CodeFilterOrder, "remove cache", "%s", problem)
	}
}

func (v *validator) respondFile(r *Respond) {
	switch {
	case !v.has(&r.File):
	case r.File == "" || strings.HasSuffix(r.File, "/") || placeholder.IsIn(r.File):
		v.errorf(&r.File, CodeRouteAnswer, "for a folder, write files: /FOLDER in place of respond",
			"%q is not the name of one file", r.File)
	case r.FileType() == "" && !r.hasType():
		v.errorf(&r.File, CodeRouteAnswer, "add headers: { content-type: TYPE }",
			"the extension of %q does not determine a content type", r.File)
	default:
		r.named = new(v.fileAt(r.File, &r.File))
	}
}

func (r *Respond) hasType() bool {
	return slices.ContainsFunc(keys(r.Headers), func(name string) bool { return strings.EqualFold(name, "content-type") })
}

// FileType returns the media type for the name of the file, or "".
func (r *Respond) FileType() string { return MediaType(r.File) }

// maxResponseFile bounds respond.file, in bytes. Each file stays in the memory of every worker.
const maxResponseFile = 1 << 20

// responseFiles returns the files that routes name in respond.file, without duplicates.
func (c *Config) responseFiles() (all []fileGroup) {
	seen := map[string]bool{}
	for _, r := range c.Routes {
		if r.respondsWithFile() && !seen[r.Respond.File] {
			all, seen[r.Respond.File] = append(all, fileGroup{files: []fileName{*r.Respond.named}, check: checkResponseFile}), true
		}
	}
	return all
}

func (r *Route) respondsWithFile() bool { return r.Respond != nil && r.Respond.named != nil }

func checkResponseFile(contents [][]byte) (at int, code, message string) {
	if n := len(contents[0]); n > maxResponseFile {
		return 0, CodeFileContent, fmt.Sprintf("has %d bytes; respond sends at most %d, so serve its folder with files", n, maxResponseFile)
	}
	return 0, "", ""
}
