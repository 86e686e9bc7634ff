package main

import (
	"bytes"
	"errors"
	"os"
	"strings"
	"testing"
)

func TestTheChartShowsTheRecordedResults(t *testing.T) {
	text, err := os.ReadFile("../../" + pageFile)
	chart, unread := os.ReadFile("../../" + chartFile)
	all, invalid := comparisons(chartSpec, parsePage(string(text)))
	if err := errors.Join(err, unread, invalid); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(chart, draw(all)) {
		t.Errorf("%s differs from %s; run: go run ./bench/report -chart", chartFile, pageFile)
	}
	if len(all) > 5 {
		t.Errorf("the README has room for five comparisons, but there are %d", len(all))
	}
}

var results = parsePage("| ms | a | b | c |\n|---|---|---|---|\n| a page | 1 000; 0 % | **2 000** (1 000 to 4 000) | |\n")

func TestBarsAreProportionalToTheirValues(t *testing.T) {
	all, err := comparisons([]byte(`[{ table: ms, row: a page, unit: ms, bars: [{ column: a }, { column: b }] }]`), results)
	if err != nil {
		t.Fatal(err)
	}
	chart := string(draw(all))
	for _, want := range []string{`<rect width="64.0"`, `<rect width="128.0"`, `"M64.0 8H256.0"`, ">2000 ms<"} {
		if !strings.Contains(chart, want) {
			t.Errorf("no %s in:\n%s", want, chart)
		}
	}
}

func TestABarWithoutAResultIsRejected(t *testing.T) {
	for spec, want := range map[string]string{
		`[{ table: ms, row: a page, bars: [{ name: C, column: c }] }]`: "C has no number",
		`[{ table: ms, row: a file, bars: [{ column: a }] }]`:          `the row "a file"`,
		`[{ table: ms, row: a page, bars: [{ colunm: a }] }]`:          "colunm",
		`[{ table: ms }]`: "at least one bar",
	} {
		if _, err := comparisons([]byte(spec), results); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", spec, err, want)
		}
	}
}
