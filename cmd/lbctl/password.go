package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/crypto/bcrypt"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/cmd/lbctl/internal/tty"

	"github.com/cirque-lb/lb/internal/config"
)

// maxPassword is the number of password bytes that bcrypt hashes. bcrypt ignores any further bytes.
const maxPassword = 72

// passwordHash is the value that basic_auth stores for a password.
type passwordHash struct {
	Hash string `json:"hash"`
}

func (c *ctl) password() *cobra.Command {
	var cost int
	cmd := &cobra.Command{Use: "password", Short: "Print the bcrypt hash of a password, for basic_auth", Args: cobra.NoArgs,
		Long: `Print the bcrypt hash of a password, in the form that the basic_auth filter expects:

  filters: [basic_auth: { users: { alice: "$2a$10$..." } }]

On a terminal, lbctl prompts for the password twice without showing it. Otherwise
it reads one line from stdin. Each step of --cost doubles the time to check a
password.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cost < config.MinPasswordCost || cost > config.MaxPasswordCost {
				return usage{fmt.Errorf("--cost %d: it must be between %d and %d", cost, config.MinPasswordCost, config.MaxPasswordCost)}
			}
			password, err := c.readPassword(cmd.Context())
			if err != nil {
				return err
			}
			hash, err := bcrypt.GenerateFromPassword([]byte(password), cost)
			if err != nil {
				return fmt.Errorf("hash the password: %w", err)
			}
			return c.printResult(passwordHash{string(hash)}, string(hash), "%s", hash)
		}}
	cmd.Flags().IntVar(&cost, "cost", config.MinPasswordCost,
		fmt.Sprintf("cost of the hash, %d to %d", config.MinPasswordCost, config.MaxPasswordCost))
	return cmd
}

// readPassword reads a password from the terminal, or from stdin if stdin is not a terminal.
func (c *ctl) readPassword(ctx context.Context) (string, error) {
	if !c.terminal(c.in) {
		text, err := io.ReadAll(io.LimitReader(c.in, 4096))
		if err != nil {
			return "", fmt.Errorf("read the password: %w", err)
		}
		return checkPassword(strings.TrimSuffix(strings.TrimSuffix(string(text), "\n"), "\r"))
	}
	return c.typeSecret(ctx, "password", true, checkPassword)
}

// typeSecret prompts for a secret on the terminal. If fresh is set, the user must type the secret twice.
func (c *ctl) typeSecret(ctx context.Context, name string, fresh bool, check func(string) (string, error)) (string, error) {
	in := fileOf(c.in)
	showTyping, err := tty.Change(in, func(mode *unix.Termios) { mode.Lflag &^= unix.ECHO })
	if err != nil {
		return "", fmt.Errorf("hide the password: %w", err)
	}
	defer showTyping()
	lines := bufio.NewReader(in)
	first, err := c.prompt(ctx, lines, strings.ToUpper(name[:1])+name[1:]+": ")
	if err != nil {
		return "", err
	}
	if first, err = check(first); err != nil || !fresh {
		return first, err
	}
	again, err := c.prompt(ctx, lines, "Repeat the "+name+": ")
	if err == nil && again != first {
		err = fmt.Errorf("the %ss differ", name)
	}
	return first, err
}

func checkPassword(password string) (string, error) {
	switch {
	case password == "":
		return "", errors.New("the password is empty")
	case len(password) > maxPassword:
		return "", fmt.Errorf("the password has %d bytes; bcrypt supports at most %d", len(password), maxPassword)
	case strings.ContainsFunc(password, func(r rune) bool { return r < ' ' || r == 0x7f }):
		return "", errors.New("the password contains a control character or a second line, which clients cannot send")
	}
	return password, nil
}

// prompt reads a line. Ctrl-C cancels it.
func (c *ctl) prompt(ctx context.Context, lines *bufio.Reader, text string) (string, error) {
	fmt.Fprint(c.errs, text)
	defer fmt.Fprintln(c.errs)
	read := make(chan string, 1)
	go func() {
		line, _ := lines.ReadString('\n') // ends with a newline or Ctrl-D
		read <- strings.TrimRight(line, "\r\n")
	}()
	select {
	case line := <-read:
		return line, nil
	case <-ctx.Done():
		return "", ctx.Err()
	}
}
