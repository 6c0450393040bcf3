package config

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/roles"
)

func newValidateCommand() *cobra.Command {
	return &cobra.Command{
		Use: "validate FILE...", Args: cobra.MinimumNArgs(1),
		Short: "Validate cloud-config files",
		Long: `Validate cloud-config files ("-" reads standard input). Errors are reported with file,
line and column, and the exit code is 2. For a valid file, a summary of the resulting
machine is printed: logins, hostname, addresses, role and Kubernetes settings.

Validation is safe for untrusted files: it runs no commands, fetches nothing and does
not change this machine. It does not predict whether the steps of a stage succeed.`,
		Example:           "  muster config validate site.yaml",
		ValidArgsFunction: cmdutil.CompleteCloudConfigs,
		RunE: func(c *cobra.Command, args []string) error {
			for _, name := range args {
				if err := validateFile(c, name); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

func newSchemaCommand() *cobra.Command {
	return &cobra.Command{
		Use: "schema", Args: cobra.NoArgs, Short: "Print the JSON schema of the cloud-config",
		RunE: func(c *cobra.Command, _ []string) error {
			_, err := c.OutOrStdout().Write(append(config.Schema(), '\n'))
			return err
		},
	}
}

// printMergedConfig prints this machine's configuration, or that of files, as the agent reads it.
func printMergedConfig(c *cobra.Command, files []string) error {
	src := cmdutil.ConfigSources(files)
	if len(files) > 0 {
		src.Fetcher = nil // the files may be untrusted, and config_url can carry this machine's serial numbers
	}
	cfg, warnings, err := config.Load(c.Context(), src)
	if err != nil {
		return cmdutil.WrapInvalid(err)
	}
	for _, w := range warnings {
		fmt.Fprintln(c.ErrOrStderr(), "warning:", w)
	}
	_, err = c.OutOrStdout().Write(cfg.Redacted())
	return err
}

// parseFile treats a file that has users or relays but no token as the base file of a fleet, whose tokens come later.
func parseFile(c *cobra.Command, name string, data []byte) (*config.Config, error) {
	cfg, _, err := config.Parse(name, data, nil)
	isRemote := err == nil && (!cfg.Origin("p2p.users").IsDefault() || !cfg.Origin("p2p.relays").IsDefault())
	if !isRemote || cfg.P2P.NetworkToken != "" {
		return cmdutil.ParseConfig(c, name, data)
	}
	cfg, warnings, err := config.ParseSite(name, data)
	if err != nil {
		return nil, cmdutil.WrapInvalid(err)
	}
	fmt.Fprintf(c.ErrOrStderr(), "note: %s has no token, so it is checked as a fleet's base file. "+
		"`muster fleet add` gives each site a token.\n", name)
	for _, w := range warnings {
		fmt.Fprintln(c.ErrOrStderr(), "warning:", w)
	}
	return cfg, cmdutil.WrapInvalid(config.CheckSite(name, data))
}

func validateFile(c *cobra.Command, name string) error {
	name, data, err := cmdutil.ReadConfig(c, name)
	if err != nil {
		return err
	}
	cfg, err := parseFile(c, name, data)
	if err != nil {
		return err
	}
	for _, warning := range cfg.PasswordWarnings() {
		fmt.Fprintf(c.ErrOrStderr(), "warning: %s: %s\n", name, warning)
	}
	if inSite := cfg.P2P.NetworkToken != ""; inSite && cfg.K3s.Enabled && !cfg.UsesMesh() {
		fmt.Fprintf(c.ErrOrStderr(), "warning: %s: %s\n", name, offMeshWarning)
	}
	isAdmin := func(u config.RemoteUser) bool { return u.Role == string(roles.LevelAdmin) }
	if inSite := cfg.P2P.NetworkToken != ""; inSite && !slices.ContainsFunc(cfg.P2P.Users, isAdmin) {
		fmt.Fprintf(c.ErrOrStderr(), "warning: %s: %s\n", name, noAdminWarning)
	}
	return cmdutil.PrintOutcomes(c.OutOrStdout(), name+": valid", cfg)
}

// noAdminWarning is not one of the loader's warnings, because a running site may have an admin whom a command added.
const noAdminWarning = "p2p.users names no admin, so only root on a master can manage a new site. " +
	"Add the key that `muster login` prints"

// offMeshWarning describes the risk of running Kubernetes outside the VPN: K3s signs a server certificate for any
// address that an agent names (its ServingKubeletCert). It is not one of the loader's warnings, because a running site
// cannot change the setting and would report it forever.
const offMeshWarning = "Kubernetes runs on the LAN, not over the VPN. A stolen worker on that LAN can impersonate " +
	"a master and take over the cluster. Leave p2p.vpn.use and p2p.vpn.create on " +
	"unless you trust every device on the LAN"
