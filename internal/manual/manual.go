// Package manual keeps manuals from going out of date: it generates the man page, the Markdown reference and the
// shell completions from the cobra commands themselves. lbd and lbctl pass it their root commands, and `make
// generate` writes the files.
package manual

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// About has the parts of a manual that are not in the commands.
type About struct {
	Name, Section string
	Sections      []Section // after the commands
}

// Section is a heading and paragraphs, or a list of terms.
type Section struct {
	Head  string
	Text  []string
	Terms [][2]string
}

// Roff returns the man page for root and its subcommands.
func Roff(root *cobra.Command, a About) []byte {
	var b strings.Builder
	fmt.Fprintf(&b,
		".\\\" Made from the commands: UPDATE=1 go test ./daemon ./cmd/lbctl -run Manual\n.TH %s %s \"\" Cirque \"Cirque's manual\"\n",
		strings.ToUpper(a.Name), a.Section)
	fmt.Fprintf(&b, ".SH NAME\n%s \\- %s\n", a.Name, text(root.Short))
	fmt.Fprintf(&b, ".SH SYNOPSIS\n.B %s\n.I command\n[\\fIflags\\fR]\n", a.Name)
	if root.Long != "" {
		b.WriteString(".SH DESCRIPTION\n" + text(root.Long) + "\n")
	}
	b.WriteString(".SH COMMANDS\n")
	for _, c := range Commands(root) {
		fmt.Fprintf(&b, ".SS %s\n%s\n", text(usage(c)), paragraphs(description(c)))
		flags(c.NonInheritedFlags(), func(name, what string) { fmt.Fprintf(&b, ".TP\n.B %s\n%s\n", text(name), text(what)) })
	}
	b.WriteString(".SH OPTIONS\n")
	flags(root.PersistentFlags(), func(name, what string) { fmt.Fprintf(&b, ".TP\n.B %s\n%s\n", text(name), text(what)) })
	b.WriteString(".TP\n.B \\-h, \\-\\-help\nprint the help of a command\n")
	for _, s := range a.Sections {
		fmt.Fprintf(&b, ".SH %s\n", strings.ToUpper(s.Head))
		for i, p := range s.Text {
			if i > 0 {
				b.WriteString(".PP\n")
			}
			b.WriteString(text(p) + "\n")
		}
		for _, t := range s.Terms {
			fmt.Fprintf(&b, ".TP\n.B %s\n%s\n", text(t[0]), text(t[1]))
		}
	}
	return []byte(b.String())
}

// Markdown returns the manual as a page of the documentation.
func Markdown(root *cobra.Command, a About) []byte {
	var b strings.Builder
	fmt.Fprintf(&b, "# %s\n\n<!-- Made from the commands: UPDATE=1 go test ./daemon ./cmd/lbctl -run Manual -->\n\n%s.\n",
		a.Name, root.Short)
	if root.Long != "" {
		b.WriteString("\n" + root.Long + "\n")
	}
	common := commonFlags(root)
	for _, c := range Commands(root) {
		section(&b, c, common)
	}
	if len(common) > 0 {
		b.WriteString("\n## Common flags\n\nSeveral commands take these flags.\n")
		listFlags(&b, common)
	}
	if root.HasPersistentFlags() {
		b.WriteString("\n## Flags of every command\n")
		listFlags(&b, flagRows(root.PersistentFlags()))
	}
	for _, s := range a.Sections {
		fmt.Fprintf(&b, "\n## %s\n\n%s", s.Head, strings.Join(s.Text, "\n\n"))
		if len(s.Text) > 0 {
			b.WriteString("\n")
		}
		for _, t := range s.Terms {
			fmt.Fprintf(&b, "- `%s`: %s\n", t[0], t[1])
		}
	}
	return []byte(b.String())
}

// Commands lists the commands that users can run, subcommands included.
func Commands(c *cobra.Command) (all []*cobra.Command) {
	for _, sub := range c.Commands() {
		switch {
		case !sub.IsAvailableCommand() || sub.Name() == "help" || sub.Name() == "completion":
		case sub.HasAvailableSubCommands():
			if sub.Long != "" { // a long description marks a parent command that can also run on its own
				all = append(all, sub)
			}
			all = append(all, Commands(sub)...)
		default:
			all = append(all, sub)
		}
	}
	return all
}

// description returns the text that --help prints. c.Long begins with its own summary, so c.Short is only a fallback.
func description(c *cobra.Command) string { return cmp.Or(c.Long, c.Short+".") }

func usage(c *cobra.Command) string {
	line := c.UseLine()
	if c.HasAvailableLocalFlags() && !strings.Contains(line, "[flags]") {
		line += " [flags]"
	}
	return line
}

func flags(set *pflag.FlagSet, each func(name, what string)) {
	set.VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" {
			return
		}
		kind, what := pflag.UnquoteUsage(f)
		name := "--" + f.Name
		if f.Shorthand != "" {
			name = "-" + f.Shorthand + ", " + name
		}
		if kind != "" {
			name += " " + kind
		}
		if f.DefValue != "" && f.DefValue != "false" && f.DefValue != "[]" && f.DefValue != "0" && f.DefValue != "0s" {
			what += " (default " + f.DefValue + ")"
		}
		each(name, what)
	})
}

// flagRow is a flag as the page shows it: "--node", "--node name" and its help text.
type flagRow struct{ long, name, what string }

var longFlag = regexp.MustCompile(`--\S+`)

func flagRows(set *pflag.FlagSet) (rows []flagRow) {
	flags(set, func(name, what string) { rows = append(rows, flagRow{longFlag.FindString(name), name, what}) })
	return rows
}

// minCommon is how many commands must share a flag and its help text before the page explains it only once.
const minCommon = 3

// commonFlags returns the flags that many commands share. Of several meanings of one flag, it takes the most frequent.
func commonFlags(root *cobra.Command) []flagRow {
	uses := map[flagRow]int{}
	for _, c := range Commands(root) {
		for _, row := range flagRows(c.NonInheritedFlags()) {
			uses[row]++
		}
	}
	maps.DeleteFunc(uses, func(_ flagRow, n int) bool { return n < minCommon })
	rows := slices.SortedFunc(maps.Keys(uses), func(a, b flagRow) int {
		return cmp.Or(cmp.Compare(a.long, b.long), cmp.Compare(uses[b], uses[a]), cmp.Compare(a.what, b.what), cmp.Compare(a.name, b.name))
	})
	return slices.CompactFunc(rows, func(a, b flagRow) bool { return a.long == b.long })
}

// section describes a command. It omits a synopsis that would only repeat the heading, and only names the common flags.
func section(b *strings.Builder, c *cobra.Command, common []flagRow) {
	fmt.Fprintf(b, "\n## %s\n", c.CommandPath())
	if synopsis := strings.TrimSuffix(usage(c), " [flags]"); synopsis != c.CommandPath() {
		fmt.Fprintf(b, "\n    %s\n", synopsis)
	}
	fmt.Fprintf(b, "\n%s\n", description(c))
	var own []flagRow
	var named []string
	for _, row := range flagRows(c.NonInheritedFlags()) {
		if slices.Contains(common, row) {
			named = append(named, "`"+row.long+"`")
		} else {
			own = append(own, row)
		}
	}
	listFlags(b, own)
	if len(named) > 0 {
		fmt.Fprintf(b, "\n[Common flags](#common-flags): %s\n", strings.Join(named, ", "))
	}
}

// listFlags writes flags with their help texts.
func listFlags(b *strings.Builder, rows []flagRow) {
	if len(rows) > 0 {
		b.WriteString("\n")
	}
	for _, row := range rows {
		fmt.Fprintf(b, "- `%s`: %s\n", row.name, row.what)
	}
}

// paragraphs converts text to roff. Indented lines are examples, and are not reflowed.
func paragraphs(s string) string {
	var out []string
	for line := range strings.SplitSeq(s, "\n") {
		switch {
		case line == "":
			out = append(out, ".PP")
		case strings.HasPrefix(line, " "):
			out = append(out, ".nf", text(line), ".fi")
		default:
			out = append(out, text(line))
		}
	}
	return strings.Join(out, "\n")
}

// text escapes a text for roff.
func text(s string) string {
	s = strings.NewReplacer(`\`, `\e`, "-", `\-`).Replace(s)
	lines := strings.Split(s, "\n")
	for i, l := range lines {
		if strings.HasPrefix(l, ".") || strings.HasPrefix(l, "'") {
			lines[i] = `\&` + l
		}
	}
	return strings.Join(lines, "\n")
}
