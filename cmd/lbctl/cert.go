package main

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"

	"github.com/cirque-lb/lb/internal/api"
)

func (c *ctl) cert() *cobra.Command {
	return noun("cert", "Show and renew TLS certificates", c.certList(), c.certExplain(), c.certRenew())
}

func (c *ctl) certList() *cobra.Command {
	return c.coverCluster(&cobra.Command{
		Use: "list", Short: "List certificates with names and expiry dates", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			all, err := c.view().Certificates(ctx)
			if err != nil {
				return err
			}
			return c.show(all, certTable(all))
		}})
}

func certTable(all []api.Certificate) *table {
	t := &table{
		narrow: 6, heads: []string{"USED BY", "NAMES", "EXPIRES", "LEFT", "FILE", "RENEWAL", "DEFAULT",
			"KEY", "SUBJECT", "ISSUER", "SERIAL", "VALID FROM"},
	}
	for _, x := range all {
		user, byDefault := "listener "+x.Listener, ""
		if x.Pool != "" {
			user = "pool " + x.Pool
		}
		if x.Default {
			byDefault = "yes"
		}
		expires, remaining := x.NotAfter.UTC().Format(time.DateOnly), left(x.NotAfter.Sub(now()))
		if x.IsPlaceholder() {
			expires, remaining = "", "not issued"
		}
		t.add(x.File, user, someOf(x.Names), expires, remaining, x.File, renewalText(x),
			byDefault, x.Key, x.Subject, x.Issuer, x.Serial, x.NotBefore.UTC().Format(time.DateOnly))
	}
	return withColumn(t, 4, "ONLY ON", all, func(x api.Certificate) string { return someOf(x.Nodes) })
}

// renewalText says when lbd will next try to renew a certificate, or why the last attempt failed.
func renewalText(x api.Certificate) string {
	switch r := x.Renewal; {
	case x.Shared:
		return "as a shared file"
	case r == nil:
		return ""
	case r.Error != "":
		return "failed: " + r.Error
	case !r.Next.After(now()):
		return "now"
	default:
		return r.Next.UTC().Format(time.DateOnly)
	}
}

func (c *ctl) certExplain() *cobra.Command {
	return &cobra.Command{
		Use: "explain NAME", Short: "Explain which certificate clients get for a name, and when it is renewed",
		Args: cobra.ExactArgs(1), ValidArgsFunction: c.completeCert,
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			all, err := c.client().Certificates(ctx)
			if err != nil {
				return err
			}
			all = slices.DeleteFunc(all, func(x api.Certificate) bool { return !covers(x.Names, args[0]) })
			if len(all) == 0 {
				return &admin.Error{
					Status: http.StatusNotFound, Code: admin.CodeNotFound, Detail: "no certificate has the name " +
						args[0], Hint: "`lbctl cert list` lists the certificates",
				}
			}
			if c.format != "table" && c.format != "wide" {
				return c.show(all, certTable(all))
			}
			for _, x := range all {
				if err := c.explainCert(x); err != nil {
					return err
				}
			}
			return nil
		}}
}

// covers reports whether a certificate with these names is valid for a host.
func covers(names []string, host string) bool {
	host = strings.ToLower(host)
	_, parent, _ := strings.Cut(host, ".")
	return slices.Contains(names, host) || slices.Contains(names, "*."+parent)
}

func (c *ctl) explainCert(x api.Certificate) error {
	fmt.Fprintln(c.out, cell(someOf(x.Names)))
	lines := []string{fmt.Sprintf("issued by %s, valid until %s (%s)",
		x.Issuer, x.NotAfter.UTC().Format(time.DateTime), left(x.NotAfter.Sub(now())))}
	switch r := x.Renewal; {
	case x.Shared:
		lines = append(lines, "from a shared copy of "+x.File+"; renew it on the node that follows the file, or with `lbctl config put`")
	case r == nil:
		lines = append(lines, "from the file "+x.File+"; replace the file to renew it")
	default:
		next := "now"
		if r.Next.After(now()) {
			next = r.Next.UTC().Format(time.DateTime)
		}
		if !r.Issued {
			lines = append(lines,
				"the CA has not issued it yet, so clients get an earlier certificate for the domain, or a self-signed one")
		}
		lines = append(lines, fmt.Sprintf("node %s orders the next one from %s: %s, %s", r.Node, r.CA, next, r.Reason))
		if r.Error != "" {
			lines = append(lines, "last error: "+r.Error)
		}
		if r.Do != "" {
			lines = append(lines, "to fix it: "+r.Do)
		}
	}
	for _, line := range lines {
		if _, err := fmt.Fprintln(c.out, "  "+cell(line)); err != nil {
			return err
		}
	}
	return nil
}

func (c *ctl) certRenew() *cobra.Command {
	return &cobra.Command{
		Use: "renew NAME", Short: "Order a new certificate from the CA now", Args: cobra.ExactArgs(1), ValidArgsFunction: c.completeCert,
		Long: `Order a new certificate for a domain from the CA, even if the current one is valid
or the last order failed a moment ago. The command returns before the CA has issued
it; lbctl cert explain shows the progress. CAs limit the number of certificates for
a domain, usually to five in a week.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			o := admin.CertificateRequest{Name: strings.ToLower(args[0])}
			if err := c.client().RenewCertificate(ctx, o, api.ChangeOptions{}); err != nil {
				return err
			}
			return c.printResult(o, o.Name, "ordering a certificate for %s", o.Name)
		}}
}

// left formats the time that remains until a certificate expires.
func left(d time.Duration) string {
	switch {
	case d < 0:
		return "expired"
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh", int(d.Hours()))
	}
	return fmt.Sprintf("%dd", int(d.Hours()/24))
}
