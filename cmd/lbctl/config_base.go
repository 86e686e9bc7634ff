package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

// `config apply` replaces the whole text, so it would undo what a colleague has changed since `config show`. To prevent that,
// `config show` ends with a comment that identifies its text, the base of the edit. The comment has a digest, because
// a new generation with the same text, as after a renewal, is no conflict. It comes last, so that lbd's errors have the
// line numbers of the file.

const baseComment = "# Shown at generation %s (text %s). lbctl config apply refuses to undo later changes.\n"

var basePattern = regexp.MustCompile(`(?m)^[ \t]*# Shown at generation (\S+) \(text ([0-9a-f]+)\).*\n?`)

// editBase identifies the text that `config show` has printed. The zero value stands for a file without the comment.
type editBase struct{ generation, digest string }

// withBase returns the text of d, followed by the comment.
func withBase(d admin.Document) string {
	text, _ := cutBase(d.Text)
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	return text + fmt.Sprintf(baseComment, d.Generation, textDigest(text))
}

// cutBase removes the comment from a text.
func cutBase(text string) (rest string, base editBase) {
	if m := basePattern.FindStringSubmatch(text); m != nil {
		return basePattern.ReplaceAllString(text, ""), editBase{m[1], m[2]}
	}
	return text, editBase{}
}

func textDigest(text string) string {
	text, _ = cutBase(text)
	sum := sha256.Sum256([]byte(strings.TrimSpace(text)))
	return fmt.Sprintf("%x", sum[:6])
}

// maxApplyAttempts bounds how often applyOn starts again because a generation came between its two requests.
const maxApplyAttempts = 3

// applyOn applies a draft, unless somebody else has changed the text since base.
func applyOn(ctx context.Context, client *admin.Client, base editBase, d api.Draft, a api.ChangeOptions) (api.ChangeResult, error) {
	if base == (editBase{}) {
		return client.Apply(ctx, d, a)
	}
	checks := a.Match == "" && !a.Force
	for attempt := 1; ; attempt++ {
		if checks {
			now, err := client.Document(ctx, "")
			if err == nil {
				err = base.check(d, now)
			}
			if err != nil {
				return api.ChangeResult{}, err
			}
			a.Match = now.Generation
		}
		done, err := client.Apply(ctx, d, a)
		if e, ok := errors.AsType[*admin.Error](err); ok && e.Code == admin.CodeConflict && checks && attempt < maxApplyAttempts {
			continue
		}
		if err == nil && !a.DryRun {
			base.noteApplied(d)
		}
		return done, err
	}
}

// check fails if applying d would undo a change of the text `now` that does not come from the same file.
func (b editBase) check(d api.Draft, now admin.Document) error {
	digest := textDigest(now.Text)
	if digest == b.digest || digest == textDigest(string(d.Text)) || digest == b.lastApplied(d) {
		return nil
	}
	return &admin.Error{
		Code: admin.CodeConflict,
		Detail: fmt.Sprintf("%s is based on generation %s, and would undo the changes up to %s, which `lbctl config history` lists",
			d.Name, b.generation, now.Generation),
		Hint: "repeat the edit on the output of `lbctl config show`; or delete the file's comment `# Shown at` to replace those changes",
	}
}

// noteApplied remembers that the user has applied d, so that the same file can be edited and applied again. If that
// fails, the next apply only asks for a new `config show`.
func (b editBase) noteApplied(d api.Draft) {
	if path := b.notePath(d); path != "" && os.MkdirAll(filepath.Dir(path), 0o700) == nil {
		_ = os.WriteFile(path, []byte(b.digest+" "+textDigest(string(d.Text))), 0o600)
	}
}

// lastApplied returns the digest that noteApplied has saved for this file and base, or "".
func (b editBase) lastApplied(d api.Draft) string {
	note, _ := os.ReadFile(b.notePath(d)) // usually there is none
	if base, applied, _ := strings.Cut(string(note), " "); base == b.digest {
		return applied
	}
	return ""
}

// notePath returns the place of a file's note in the user's cache, or "". Users of sudo share root's cache, but not
// their notes.
func (editBase) notePath(d api.Draft) string {
	cache, err := os.UserCacheDir()
	file, absErr := filepath.Abs(d.Name)
	if err != nil || absErr != nil || d.Name == "-" {
		return ""
	}
	return filepath.Join(cache, "lbctl", "applied-"+textDigest(os.Getenv("SUDO_USER")+" "+file))
}
