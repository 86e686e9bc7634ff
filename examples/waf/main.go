// Command waf is an lbd with a web application firewall: Coraza checks each request against the OWASP Core Rule Set.
// Build it with -tags no_fs_access: Coraza otherwise needs a temporary directory, which workers lack.
package main // filters: [ waf: { max_body: 1MiB, rules: "SecRuleRemoveById 920350" } ]

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"

	crs "github.com/corazawaf/coraza-coreruleset/v4"
	"github.com/corazawaf/coraza/v3"
	"github.com/corazawaf/coraza/v3/types"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/setting"
)

func main() { daemon.Main(daemon.Program{Filters: map[string]l7.Builder{"waf": waf}}) }

const coreRules = `Include @coraza.conf-recommended
Include @crs-setup.conf.example
Include @owasp_crs/*.conf
SecRuleEngine On
SecAuditEngine Off
`

func waf(n l7.Settings) (l7.Filter, error) {
	var c struct {
		MaxBody setting.Bytes `yaml:"max_body" default:"1MiB" range:"1B..64MiB"`
		Rules   string        `yaml:"rules"` // directives after those of the rule set
	}
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	limit := int(c.MaxBody) + 1 // Coraza rejects a body that reaches its limit
	engine, err := coraza.NewWAF(coraza.NewWAFConfig().WithRootFS(crs.FS).WithDirectives(coreRules + c.Rules).
		WithRequestBodyLimit(limit).WithRequestBodyInMemoryLimit(limit))
	if err != nil {
		return l7.Filter{}, n.Errorf("%v", err)
	}
	return l7.Filter{
		Blocking:   true, // the rules take milliseconds
		Authorizes: true, AddsNoRights: true,
		MaxBody: int64(c.MaxBody), ReadBody: int64(c.MaxBody), // so no byte passes unchecked
		Request: func(s *l7.Session) (*l7.Response, error) {
			tx := engine.NewTransaction()
			defer tx.Close()
			stop, err := inspect(tx, s)
			if stop == nil {
				return nil, err
			}
			var rules []int
			for _, m := range tx.MatchedRules() {
				if m.Message() != "" {
					rules = append(rules, m.Rule().ID())
				}
			}
			s.LogField("waf_rules", fmt.Sprint(rules))
			return nil, &l7.Error{Status: cmp.Or(stop.Status, 403), Source: l7.FromClient, Reason: lb.AccessDenied}
		},
	}, nil
}

// inspect runs the rules for the head and the body of the request.
func inspect(tx types.Transaction, s *l7.Session) (*types.Interruption, error) {
	r := s.Request
	body, complete := s.Body()
	if !complete {
		return nil, &l7.Error{
			Status: 415, Source: l7.FromClient, Reason: lb.AccessDenied, Err: errors.New("a gRPC stream cannot be checked"),
		}
	}
	tx.ProcessConnection(s.Client().String(), int(r.Client.Port()), r.Local.Addr().String(), int(r.Local.Port()))
	tx.ProcessURI(r.Target, r.Method, r.Version.String())
	tx.SetServerName(s.Host())
	tx.AddRequestHeader("Host", r.Host) // Header lacks this field and the next
	tx.AddRequestHeader("Content-Length", strconv.Itoa(len(body)))
	for _, f := range r.Header {
		tx.AddRequestHeader(f.Name, f.Value)
	}
	if stop := tx.ProcessRequestHeaders(); stop != nil {
		return stop, nil
	}
	if stop, _, err := tx.WriteRequestBody(body); stop != nil || err != nil {
		return stop, err
	}
	return tx.ProcessRequestBody()
}
