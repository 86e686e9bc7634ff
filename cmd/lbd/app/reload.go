package app

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/cmd/lbd/internal/journal"
	"github.com/cirque-lb/lb/cmd/lbd/internal/node"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

// reloadTimeout bounds a reload. It is longer than the time in which the workers must build
// a configuration, and shorter than the time limit of systemd for ExecReload.
const reloadTimeout = 100 * time.Second

func newReload() *cobra.Command {
	c := &cobra.Command{
		Use: "reload", Short: "Reload the configuration file of the running lbd", Args: usage(cobra.NoArgs),
		Long: `Reload the configuration file of the running lbd, and wait for the result. If the
file has errors, lbd keeps its running configuration, and the exit code is 3.
systemctl reload lbd runs this command, and therefore fails in that case.`,
	}
	file := configFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		ctx, cancel := context.WithTimeout(c.Context(), reloadTimeout)
		defer cancel()
		socket, rejected := adminSocket(*file)
		done, err := admin.Dial(socket).Reload(ctx, api.ChangeOptions{})
		var verdict *admin.Error
		switch {
		case errors.As(err, &verdict) && len(verdict.Errors) > 0:
			return config.Errors(verdict.Errors)
		case errors.As(err, &verdict) && verdict.Status < 500:
			return codedError{exitConfig, err}
		case verdict != nil:
			return err
		case err != nil && rejected != nil:
			return rejected
		case err != nil:
			return signalReload(socket, err)
		}
		for _, note := range done.Notes {
			journal.Print(os.Stderr, slog.LevelWarn, "reload: "+note)
		}
		_, err = fmt.Fprintf(c.OutOrStdout(), "generation %s is running\n", done.Generation)
		return err
	}
	return c
}

// adminSocket returns the path of the admin API of the lbd that runs with a file, and the
// error of the file. An invalid file may still have valid settings with the path.
func adminSocket(file string) (socket string, rejected error) {
	text, rejected := node.ReadSettings(file)
	if rejected == nil {
		_, rejected = parse(file, text)
	}
	for _, settings := range [][]byte{text, config.Settings(text), nil} { // the defaults
		if c, err := parse(file, settings); err == nil {
			return c.Admin.Socket, rejected
		}
	}
	return "", rejected
}

// signalReload sends SIGHUP to lbd if a valid file has another admin socket than the
// running lbd, because that setting takes effect with a restart. systemd passes the PID;
// the result is in the log of lbd.
func signalReload(socket string, why error) error {
	pid, err := strconv.Atoi(os.Getenv("MAINPID"))
	if err != nil || pid <= 1 {
		return why
	}
	if err := syscall.Kill(pid, syscall.SIGHUP); err != nil {
		return errors.Join(why, fmt.Errorf("signal process %d: %w", pid, err))
	}
	journal.Print(os.Stderr, slog.LevelWarn, fmt.Sprintf("reload: sent a signal to lbd, because it does not listen on %s (%v); see its log for the result", socket, why))
	return nil
}
