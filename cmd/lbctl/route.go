package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/config"
)

func (c *ctl) route() *cobra.Command {
	return noun("route", "Show routes",
		list(c, "List routes in the order in which they are matched",
			func(s admin.Status) (any, *table) { return s.Routes, routeTable(s.Routes) }))
}

func routeTable(all []admin.Route) *table {
	t := &table{narrow: 5, heads: []string{"ROUTE", "LINE", "MATCH", "FILTERS", "TO", "2XX", "3XX", "4XX", "5XX"}}
	for _, r := range all {
		t.add(fmt.Sprint(r.Index), r.Index, config.LineIn(r.File, r.Line), r.Match, strings.Join(r.Filters, ","), r.Target,
			whole(r.Classes["2xx"]), whole(r.Classes["3xx"]), whole(r.Classes["4xx"]), whole(r.Classes["5xx"]))
	}
	return withColumn(t, 1, "NAME", all, func(r admin.Route) string { return r.Name })
}
