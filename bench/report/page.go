package main

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
)

// page is a Markdown text, in which a table is one block and any other line is a block too.
type page []block

type block struct {
	line  string
	table [][]string // the headings, then the rows
}

func parsePage(text string) (p page) {
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(line, "\n")
		if !strings.HasPrefix(line, "|") {
			p = append(p, block{line: line})
			continue
		}
		cells := strings.Split(strings.TrimSuffix(line[1:], "|"), "|")
		for i := range cells {
			cells[i] = strings.TrimSpace(cells[i])
		}
		switch last := len(p) - 1; {
		case last < 0 || p[last].table == nil:
			p = append(p, block{table: [][]string{cells}})
		case cells[0] != "---":
			p[last].table = append(p[last].table, cells)
		case len(p[last].table) > 1: // the line before began another table
			t := p[last].table
			p[last].table = t[:len(t)-1]
			p = append(p, block{table: t[len(t)-1:]})
		}
	}
	return p
}

func (p page) String() string {
	var text strings.Builder
	for _, b := range p {
		if b.table == nil {
			text.WriteString(b.line + "\n")
		}
		for i, cells := range b.table {
			text.WriteString(strings.ReplaceAll("| "+strings.Join(cells, " | ")+" |\n", "  ", " "))
			if i == 0 {
				text.WriteString(strings.Repeat("|---", len(cells)) + "|\n")
			}
		}
	}
	return text.String()
}

// commands yields the position and the text of each shell block with one line.
func (p page) commands() iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		for i := 1; i+1 < len(p); i++ {
			if p[i-1].line == "```sh" && p[i+1].line == "```" && !yield(i, p[i].line) {
				return
			}
		}
	}
}

// update replaces the tables of the command at a position by those in its output.
func (p page) update(at int, output page) error {
	for i := at + 2; i < len(p) && !strings.HasPrefix(p[i].line, "#") && p[i].line != "```sh"; i++ {
		if p[i].table == nil {
			continue
		}
		headings := p[i].table[0]
		printed := output.joinTables(headings[0])
		if len(printed) < 2 {
			return fmt.Errorf("it has printed no rows below %q", headings[0])
		}
		fresh := make([][]string, len(printed))
		for _, heading := range headings {
			column := slices.Index(printed[0], heading)
			if column < 0 {
				return fmt.Errorf("its table %q has no column %q", headings[0], heading)
			}
			for row, cells := range printed {
				if column >= len(cells) {
					return fmt.Errorf("its row %q has no cell for %q", cells[0], heading)
				}
				fresh[row] = append(fresh[row], cells[column])
			}
		}
		p[i].table = fresh
	}
	return nil
}

// joinTables returns the headings and all rows of the tables with this first heading. A loop over proxies prints one for each.
func (p page) joinTables(heading string) (joined [][]string) {
	for _, b := range p {
		switch table := b.tableOf(heading); {
		case table == nil:
		case joined == nil:
			joined = slices.Clone(table)
		default:
			joined = append(joined, table[1:]...)
		}
	}
	return joined
}

// tableOf returns the block's table if it has this first heading, or else nil. A suite may print several quantities in each
// cell, below a heading such as "p99; failed". The heading "failed" then selects a table with only the second one.
func (b block) tableOf(heading string) (table [][]string) {
	if b.table == nil || b.table[0][0] == heading {
		return b.table
	}
	const separator = "; "
	quantities := strings.Split(b.table[0][0], separator)
	selected := slices.Index(quantities, heading)
	if selected < 0 {
		return nil
	}
	for _, cells := range b.table {
		cells = slices.Clone(cells)
		for i, cell := range cells {
			if values := strings.Split(cell, separator); len(values) == len(quantities) {
				cells[i] = values[selected]
			}
		}
		table = append(table, cells)
	}
	return table
}

// noteLabel begins a line that the report writes below a command, about its last run.
const noteLabel = "> "

// withNotes replaces the notes of the command at a position. Each note is a paragraph.
func (p page) withNotes(at int, notes []string) page {
	first := at + 2
	end := first
	for end+1 < len(p) && p[end].line == "" && strings.HasPrefix(p[end+1].line, noteLabel) {
		end += 2
	}
	var blocks []block
	for _, note := range notes {
		blocks = append(blocks, block{}, block{line: noteLabel + note})
	}
	return slices.Concat(p[:first], blocks, p[end:])
}

// record puts the result of a command into the section that has this command, if there is one.
func (p page) record(command string, r result) (page, error) {
	for at, own := range p.commands() {
		if own == command {
			before := p.rows()
			if err := p.update(at, parsePage(r.output)); err != nil {
				return p, errors.Join(err, r.exit)
			}
			if r.exit != nil && p.rows() < before {
				return p, fmt.Errorf("it has failed before its last row: %w", r.exit)
			}
			return p.withNotes(at, r.notes()), nil
		}
	}
	return p, nil
}

// rows counts the rows of all tables.
func (p page) rows() (n int) {
	for _, b := range p {
		n += len(b.table)
	}
	return n
}

const machineLabel = "**Machine:** "

func isMachine(b block) bool { return strings.HasPrefix(b.line, machineLabel) }

func (p page) setMachine(description string) {
	if i := slices.IndexFunc(p, isMachine); i >= 0 {
		p[i].line = machineLabel + description
	}
}

// machines returns the machine that the page names after a run on this one, and the one that the run's notes name, or "".
// The page keeps its machine as long as some tables come from there.
func (p page) machines(this string, selected func(command string) bool) (ofPage, ofNotes string) {
	i := slices.IndexFunc(p, isMachine)
	if i < 0 || p[i].line == machineLabel+this {
		return this, ""
	}
	for _, command := range p.commands() {
		if !selected(command) {
			return strings.TrimPrefix(p[i].line, machineLabel), this
		}
	}
	return this, ""
}

// cell returns a cell of a table that begins with the heading `table`. `row` is the beginning of the row's first cell.
func (p page) cell(table, row, column string) (string, error) {
	for _, b := range p {
		if b.table == nil || b.table[0][0] != table {
			continue
		}
		k := slices.Index(b.table[0], column)
		if i := slices.IndexFunc(b.table[1:], func(cells []string) bool { return strings.HasPrefix(cells[0], row) }); i >= 0 && k >= 0 {
			return b.table[1+i][k], nil
		}
	}
	return "", fmt.Errorf("no table %q has the row %q and the column %q", table, row, column)
}
