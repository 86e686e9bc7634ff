package admin

import (
	"reflect"
	"strings"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

// openAPI serves the OpenAPI 3.1 description, which is generated from the table of
// endpoints.
func (a *endpointServer) openAPI(c *call) error { return writeJSON(c.w, describe(a.endpoints())) }

func describe(endpoints []endpoint) object {
	s := &schemas{refs: "#/components/schemas/", defs: object{}}
	problem := s.of(reflect.TypeFor[Error]())
	paths := object{}
	for _, e := range endpoints {
		path, ok := paths[e.path].(object)
		if !ok {
			path = object{}
			paths[e.path] = path
		}
		path[strings.ToLower(e.method)] = e.describe(s, problem)
	}
	return object{
		"openapi": "3.1.0",
		"info": object{"title": "Cirque admin API", "version": "1",
			"description": "The API is available on admin.socket. " +
				"admin.read_only_socket offers the endpoints that neither change the node nor return the configuration."},
		"servers":    []object{{"url": "http://lbd", "description": "the unix socket; the host name is ignored"}},
		"paths":      paths,
		"components": object{"schemas": s.defs},
	}
}

func (e endpoint) describe(s *schemas, problem object) object {
	out := object{
		"summary":     e.summary,
		"operationId": strings.ToLower(e.method) + strings.NewReplacer("/v1/", "-", "/", "-", ".json", "").Replace(e.path),
		"x-access":    [...]string{"anybody", "operator", "changes"}[e.access],
		"responses": object{
			"200":     e.success(s),
			"default": object{"description": "error", "content": object{"application/problem+json": object{"schema": problem}}},
		},
	}
	if p := e.parameters(); len(p) > 0 {
		out["parameters"] = p
	}
	if body := content(s, e.in); body != nil {
		out["requestBody"] = object{"required": true, "content": body}
	}
	return out
}

func (e endpoint) parameters() []object {
	var all []object
	for _, p := range e.query {
		kind := p.kind
		if kind == "duration" {
			kind = "string"
		}
		all = append(all, object{"name": p.name, "in": "query", "description": p.text, "schema": object{"type": kind}})
	}
	if e.access == modifies {
		all = append(all, object{"name": "If-Match", "in": "header", "schema": object{"type": "string"},
			"description": `fail unless this generation is running, in quotes: "42@edge-1"`})
	}
	return all
}

func (e endpoint) success(s *schemas) object {
	out := object{"description": "done", "content": content(s, e.out)}
	if e.out == nil {
		out["content"] = object{"application/json": object{"schema": object{"type": "object"}}}
	}
	if _, ok := e.out.([]terms.Event); ok {
		out["content"].(object)["text/event-stream"] = object{"schema": object{"type": "string"}}
	}
	return out
}

// content describes a body, or returns nil if there is no body.
func content(s *schemas, v any) object {
	switch v.(type) {
	case nil:
		return nil
	case document:
		return object{"application/yaml": object{"schema": object{"type": "string"}}}
	case draft:
		both := content(s, document{})
		both[draftType] = object{"schema": s.of(reflect.TypeFor[api.Draft]())}
		return both
	case pcapng:
		return object{pcapngType: object{"schema": object{"type": "string", "format": "binary"}}}
	case map[string]any:
		return object{"application/json": object{"schema": object{"type": "object"}}}
	}
	return object{"application/json": object{"schema": s.of(reflect.TypeOf(v))}}
}
