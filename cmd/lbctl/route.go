package main

import (
	"fmt"
	"strings"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/spf13/cobra"
)

func (c *ctl) route() *cobra.Command {
	return noun("route", "Show routes",
		list(c, "List routes in the order in which they are matched", func(s admin.Status) (any, *table) { return s.Routes, routeTable(s.Routes) }))
}

func routeTable(all []admin.Route) *table {
	t := &table{heads: []string{"ROUTE", "LINE", "MATCH", "FILTERS", "TO"}}
	for _, r := range all {
		t.add(fmt.Sprint(r.Index), r.Index, config.LineIn(r.File, r.Line), r.Match, strings.Join(r.Filters, ","), r.Target)
	}
	return withColumn(t, 1, "NAME", all, func(r admin.Route) string { return r.Name })
}
