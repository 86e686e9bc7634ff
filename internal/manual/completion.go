package manual

import (
	"bytes"
	"io"
	"strings"

	"github.com/spf13/cobra"
)

// Completion adds cobra's "completion" command to root. It patches the bash script, which otherwise needs the
// bash-completion package that many hosts lack. Call it after setting root's output.
func Completion(root *cobra.Command) {
	root.InitDefaultCompletionCmd()
	bash, _, err := root.Find([]string{"completion", "bash"})
	if err != nil {
		return // there are no subcommands
	}
	bash.RunE = func(cmd *cobra.Command, _ []string) error {
		plain, err := cmd.Flags().GetBool("no-descriptions")
		if err != nil {
			return err
		}
		var script bytes.Buffer
		if err := root.GenBashCompletionV2(&script, !plain); err != nil {
			return err
		}
		_, err = io.WriteString(cmd.OutOrStdout(), alone.Replace(script.String()))
		return err
	}
}

// This replacer patches cobra's bash script to work without the bash-completion package. The patched script splits
// words at blanks, and lets bash complete file names.
var alone = strings.NewReplacer(
	`    _get_comp_words_by_ref "$@" cur prev words cword
`, `    if declare -F _get_comp_words_by_ref >/dev/null 2>&1; then
        _get_comp_words_by_ref "$@" cur prev words cword
        return
    fi
    local line=${COMP_LINE:0:COMP_POINT}
    read -ra words <<<"$line"
    [[ $line == *[[:space:]] ]] && words+=("")
    cword=$((${#words[@]} - 1))
    cur=${words[cword]}
    prev=
    ((cword == 0)) || prev=${words[cword - 1]}
`,
	`        filteringCmd="_filedir $fullFilter"
`, `        declare -F _filedir >/dev/null 2>&1 || return
        filteringCmd="_filedir $fullFilter"
`)
