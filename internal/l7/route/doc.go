// Package route finds the first route that matches a request, without trying thousands one by one. Backends read
// paths and queries in different ways, and a client must not use that to get past the filters of a route. So the
// selection considers each reading.
//
//	table, err := route.NewTable(rules) // of NewRule, once per configuration
//	rule, err := table.Select(session, host, normalize, &named)
//
// Rule.Mismatch gives `lbctl explain` the reason why a route does not match. A Condition applies the same
// rules to the when and unless of a filter.
package route
