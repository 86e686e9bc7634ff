package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	agefile "filippo.io/age"
	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/atomicfile"
)

// backupWorkFactor is log2 of scrypt's cost. The value is the default of the age library, and needs about a second and
// 256 MiB. Tests lower it.
var backupWorkFactor = 18

// maxBackup is the largest backup that lbctl reads, in bytes.
const maxBackup = 3 * api.MaxSharedBytes

// backupWritten is the result of a backup.
type backupWritten struct {
	File  string `json:"file"`
	Bytes int    `json:"bytes"`
}

func (c *ctl) backup() *cobra.Command {
	var passphraseFile string
	cmd := &cobra.Command{Use: "backup FILE", Short: "Write the state of the cluster to an encrypted file", Args: cobra.ExactArgs(1),
		Long: `Write the state of the cluster to a file that is encrypted with a passphrase. The backup
holds the listeners, routes, pools and services with their certificates, keys, lists and
pages; the registered backends; the backend overrides that apply to all nodes; this
node's listener drains; and the certificates and accounts that lbd obtained by ACME.

The file is in age(1) format. It does not include the node's configuration file, the
files that the node's own settings refer to, or the cluster key.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			// The backup is renamed into place, which would destroy a link or a device, such as /dev/stdout.
			if info, err := os.Lstat(args[0]); err == nil && !info.Mode().IsRegular() {
				return usage{fmt.Errorf("%s is not a regular file: name a file, such as cluster.backup", args[0])}
			}
			passphrase, err := c.passphrase(cmd.Context(), passphraseFile, true)
			if err != nil {
				return err
			}
			ctx, cancel := withTimeout(cmd)
			defer cancel()
			b, err := c.client().Backup(ctx)
			if err != nil {
				return err
			}
			text, err := sealBackup(b, passphrase)
			if err != nil {
				return err
			}
			if err := atomicfile.Write(args[0], text, 0o600); err != nil {
				return fmt.Errorf("write the backup: %w", err)
			}
			return c.printResult(backupWritten{args[0], len(text)}, args[0], "%s holds the state of the cluster, %d bytes",
				args[0], len(text))
		}}
	passphraseFlag(cmd, &passphraseFile)
	return cmd
}

func (c *ctl) restore() *cobra.Command {
	var passphraseFile string
	var a api.ChangeOptions
	cmd := &cobra.Command{Use: "restore FILE", Short: "Restore the state of the cluster from a backup", Args: cobra.ExactArgs(1),
		Long: `Restore the state of the cluster from a backup. The cluster may have a new key and new
nodes. The first node on which you run this command shares the listeners, routes, pools,
services, backend overrides and ACME certificates with the others. Listener drains are
restored only on the nodes where you run it.

lbd checks the whole backup before it changes anything.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			text, err := readBackup(args[0])
			if err != nil {
				return err
			}
			passphrase, err := c.passphrase(cmd.Context(), passphraseFile, false)
			if err != nil {
				return err
			}
			b, err := openBackup(text, passphrase)
			if err != nil {
				return fmt.Errorf("read %s: %w", args[0], err)
			}
			return c.change(cmd, "preparing the configuration in the workers", func(api *admin.Client) (api.ChangeResult, error) {
				ctx, cancel := withTimeout(cmd)
				defer cancel()
				return api.Restore(ctx, b, a)
			})
		}}
	passphraseFlag(cmd, &passphraseFile)
	return forceFlag(requestFlag(dryRunFlags(cmd, &a), &a), &a)
}

func passphraseFlag(cmd *cobra.Command, file *string) {
	cmd.Flags().StringVar(file, "passphrase-file", "", "file with the passphrase, or - for stdin; without it, lbctl prompts")
	cmd.MarkFlagFilename("passphrase-file")
}

// passphrase reads the passphrase of a backup from a file or the terminal.
func (c *ctl) passphrase(ctx context.Context, file string, fresh bool) (string, error) {
	if file != "" {
		text, err := c.read(file)
		if err != nil {
			return "", fmt.Errorf("read the passphrase: %w", err)
		}
		return checkPassphrase(strings.TrimRight(string(text), "\r\n"))
	}
	if !c.terminal(c.in) {
		return "", usage{errors.New("stdin is not a terminal: pass the passphrase with --passphrase-file")}
	}
	return c.typeSecret(ctx, "passphrase", fresh, checkPassphrase)
}

func checkPassphrase(text string) (string, error) {
	switch {
	case text == "":
		return "", errors.New("the passphrase is empty")
	case strings.Contains(text, "\n"):
		return "", errors.New("the passphrase has more than one line")
	}
	return text, nil
}

// sealBackup encrypts a backup.
func sealBackup(b admin.Backup, passphrase string) ([]byte, error) {
	text, err := json.Marshal(b)
	if err != nil {
		return nil, err
	}
	to, err := agefile.NewScryptRecipient(passphrase)
	if err != nil {
		return nil, err
	}
	to.SetWorkFactor(backupWorkFactor)
	var sealed bytes.Buffer
	w, err := agefile.Encrypt(&sealed, to)
	if err != nil {
		return nil, fmt.Errorf("encrypt the backup: %w", err)
	}
	if _, err := w.Write(text); err != nil {
		return nil, fmt.Errorf("encrypt the backup: %w", err)
	}
	if err := w.Close(); err != nil {
		return nil, fmt.Errorf("encrypt the backup: %w", err)
	}
	return sealed.Bytes(), nil
}

func readBackup(file string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxBackup+1))
	switch {
	case err != nil:
		return nil, err
	case len(text) > maxBackup:
		return nil, fmt.Errorf("%s is larger than %d bytes, so it is not an lbctl backup", file, maxBackup)
	case !bytes.HasPrefix(text, []byte("age-encryption.org/v1\n")):
		return nil, fmt.Errorf("%s is not a backup: `lbctl cluster backup` writes one", file)
	}
	return text, nil
}

// openBackup decrypts a backup. Decryption fails if any byte is changed or missing.
func openBackup(sealed []byte, passphrase string) (b admin.Backup, err error) {
	by, err := agefile.NewScryptIdentity(passphrase)
	if err != nil {
		return b, err
	}
	r, err := agefile.Decrypt(bytes.NewReader(sealed), by)
	if wrong := (*agefile.NoIdentityMatchError)(nil); errors.As(err, &wrong) {
		return b, errors.New("the passphrase is wrong")
	}
	if err != nil {
		return b, fmt.Errorf("the file is damaged: %w", err)
	}
	text, err := io.ReadAll(r)
	if err != nil {
		return b, fmt.Errorf("the file is damaged: %w", err)
	}
	if err := json.Unmarshal(text, &b); err != nil {
		return b, fmt.Errorf("the file does not contain a backup: %w", err)
	}
	return b, nil
}
