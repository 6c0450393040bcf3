package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/k3s/release"
	"github.com/muster-edge/muster/lab"
)

func newK3sCommand(open labOpener) *cobra.Command {
	var until string
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "k3s FILE",
		Short: "Provide a K3s binary to running nodes that have none",
		Args:  cobra.ExactArgs(1),
		RunE: withLab(open, func(cmd *cobra.Command, l *lab.Lab, args []string) error {
			if err := l.SetK3s(cmd.Context(), args[0], cmd.ErrOrStderr()); err != nil || until == "" {
				return err
			}
			return l.WaitUntil(cmd.Context(), lab.Milestone(until), timeout, cmd.ErrOrStderr())
		}),
	}
	addWaitFlags(cmd, &until, &timeout)
	return cmd
}

func newDownloadK3sCommand() *cobra.Command {
	var from string
	cmd := &cobra.Command{
		Use:   "download-k3s [VERSION]",
		Short: "Download a K3s release and print the path of its binary",
		Long: `Download a K3s release (default ` + release.DefaultVersion + `) and its air-gap images to
the user's cache, verify their checksums, and print the path of the binary. Cached files
are reused. The exit code is 4 if a checksum is wrong.`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			version := release.DefaultVersion
			if len(args) == 1 {
				version = args[0]
			}
			cache, err := os.UserCacheDir()
			if err != nil {
				return fmt.Errorf("find user cache directory: %w", err)
			}
			meter := cmdutil.StartMeter(cmd.Context(), cmd.ErrOrStderr())
			defer meter.Close()
			arch := strings.TrimPrefix(cmd.Flag("platform").Value.String(), "linux/")
			path, err := release.Fetch(cmd.Context(), from, version, arch, filepath.Join(cache,
				"muster"), func(file string, done, total int64) {
				meter.Report("download "+file+" "+version, done, total)
			})
			if errors.Is(err, release.ErrNoRelease) {
				return cmdutil.UsageError(err)
			}
			if errors.Is(err, release.ErrChecksum) {
				return &api.ExitError{Code: api.ExitRefused, Err: err}
			}
			if err != nil {
				return fmt.Errorf("%w; set K3S_BIN=/path/to/k3s to use an existing binary", err)
			}
			fmt.Fprintln(cmd.OutOrStdout(), path)
			return nil
		},
	}
	cmdutil.AddPlatformFlag(cmd)
	cmd.Flags().StringVar(&from, "from", release.DownloadURL, "base URL of the K3s releases, or of a mirror")
	return cmd
}
