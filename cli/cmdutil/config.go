package cmdutil

import (
	"errors"
	"fmt"
	"io"
	"os"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/sops"
	"github.com/muster-edge/muster/p2p/token"
)

// CheckToken returns an error if line is not a valid network token.
func CheckToken(line string) error {
	_, err := token.Parse(line)
	return err
}

// ConfigSources returns this machine's configuration sources, or only files if any are given.
func ConfigSources(files []string) config.Sources {
	s := config.Sources{
		Dirs: config.DefaultDirs, Cmdline: config.CmdlineFile,
		Fetcher: config.HTTPFetcher{}, Cache: config.DirCache(api.DefaultStateDir + "/config"),
		CheckToken: CheckToken,
	}
	if len(files) > 0 {
		s.Dirs, s.Cmdline, s.Files = nil, "", files
	}
	return s
}

// WrapInvalid gives the usage exit code to errors about an invalid or missing configuration.
func WrapInvalid(err error) error {
	if IsInvalid(err) {
		return UsageError(err)
	}
	return err
}

// IsInvalid reports whether err is about an invalid configuration or a missing file.
func IsInvalid(err error) bool {
	return errors.As(err, new(*config.InvalidError)) || errors.Is(err, os.ErrNotExist)
}

// ReadConfig reads a cloud-config from a file, or from standard input for "-", and returns its display name and
// content. Oversized input is truncated just past the limit, so that validation rejects it.
func ReadConfig(c *cobra.Command, name string) (string, []byte, error) {
	data, err := ReadInput(c, name, config.MaxSize)
	if isEncrypted(data) {
		err = errors.New("the file is encrypted with SOPS. Pipe the output of `sops decrypt` to this command, with - as the file")
	}
	if name == "-" {
		name = "standard input"
		if err == nil && len(data) == 0 { // a machine must not be installed without its token
			err = errors.New("standard input is empty; the command before the pipe may have failed")
		}
	}
	if err != nil {
		return name, nil, UsageError(fmt.Errorf("read configuration: %w", err))
	}
	return name, data, nil
}

// ReadDecrypted is like [ReadInput] for a cloud-config, and decrypts it if SOPS has encrypted it. sops may call the key
// servers that the file names, so a command that promises to be safe for untrusted files must not use this.
func ReadDecrypted(c *cobra.Command, name string) ([]byte, error) {
	text, err := ReadInput(c, name, config.MaxSize)
	if err != nil || !isEncrypted(text) {
		return text, err
	}
	if text, err = sops.Decrypt(c.Context(), text); err != nil {
		return nil, fmt.Errorf("decrypt %s: %w", name, err)
	}
	return text, nil
}

func isEncrypted(text []byte) bool {
	root, _ := config.ParseOverlay("", text) // the caller reports a malformed file
	return root.Get("sops") != nil
}

// PreviewConfig is ParseConfig for commands that install the configuration on a machine. It also prints a summary.
func PreviewConfig(c *cobra.Command, name string, data []byte) (*config.Config, error) {
	cfg, err := ParseConfig(c, name, data)
	if err != nil {
		return nil, err
	}
	return cfg, PrintOutcomes(c.ErrOrStderr(), name, cfg)
}

// PrintOutcomes prints a summary of the machine that a configuration produces.
func PrintOutcomes(w io.Writer, title string, cfg *config.Config) error {
	fmt.Fprintln(w, title)
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, o := range cfg.Summary() {
		fmt.Fprintf(table, "  %s\t%s\n", o.What, o.Text)
	}
	return table.Flush()
}

// ParseConfig validates a cloud-config and prints its warnings.
func ParseConfig(c *cobra.Command, name string, data []byte) (*config.Config, error) {
	cfg, warnings, err := config.Parse(name, data, CheckToken)
	if err != nil {
		return nil, WrapInvalid(err)
	}
	for _, w := range warnings {
		fmt.Fprintln(c.ErrOrStderr(), "warning:", w)
	}
	return cfg, nil
}

// WarnForMethod prints the settings of cfg that have no effect with a way of installing.
func WarnForMethod(c *cobra.Command, cfg *config.Config, m config.Method) {
	for _, w := range cfg.WarningsFor(m) {
		fmt.Fprintln(c.ErrOrStderr(), "warning:", w)
	}
}
