// Command models is an lbd for servers with OpenAI's API: the model that the JSON body names selects the pool. Requests
// without a body, such as GET /v1/models, go to the pool of the route.
package main // filters: [ models: { pools: { llama-70b: large, llama-8b: small } } ]

import (
	"encoding/json"
	"fmt"

	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/setting"
)

func main() { daemon.Main(daemon.Program{Filters: map[string]l7.Builder{"models": models}}) }

func models(n l7.Settings) (l7.Filter, error) {
	var c struct {
		Pools   map[string]setting.Pool `yaml:"pools" need:"true"` // by model
		MaxBody setting.Bytes           `yaml:"max_body" default:"4MiB" range:"1B..64MiB"`
	}
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	return l7.Filter{
		MaxBody: int64(c.MaxBody), ReadBody: int64(c.MaxBody), // clients write the model before or after the prompt

		// Parsing a long prompt would delay the other requests of the event loop.
		Blocking: true,
		Inline:   func(s *l7.Session) bool { body, _ := s.Body(); return len(body) < 16<<10 },

		Request: func(s *l7.Session) (*l7.Response, error) {
			body, complete := s.Body()
			if len(body) == 0 && complete {
				return nil, nil
			}
			var members map[string]json.RawMessage // unlike the backends, a struct would also accept "Model"
			var model, user string
			if json.Unmarshal(body, &members) != nil || json.Unmarshal(members["model"], &model) != nil {
				return reject(400, "the body must be a JSON object with a model"), nil
			}
			s.LogField("model", model)
			pool, known := c.Pools[model]
			if !known {
				return reject(404, "the model does not exist"), nil
			}
			s.Pool = s.PoolNamed(string(pool))
			if json.Unmarshal(members["user"], &user) == nil {
				s.SetHashKey(user) // with balance: maglev, the backend has the user's earlier prompts in its cache
			}
			return nil, nil
		},

		// A full server has not begun to compute, so another one may get the POST.
		RetryStatus: func(_ *l7.Session, res *l7.Response) bool { return res.Status == 429 },
	}, nil
}

// reject returns an error in the form that the clients of the API read.
func reject(status int, message string) *l7.Response {
	return &l7.Response{
		Status: status, Header: l7.Header{{Name: "Content-Type", Value: "application/json"}},
		Body: fmt.Appendf(nil, `{"error":{"type":"invalid_request_error","message":%q}}`, message),
	}
}
