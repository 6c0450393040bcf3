package deploy

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/deploy/libvirt"
)

const defaultLibvirtConfig = "#cloud-config\nk3s:\n  enabled: true\n"

// givenConfig is the cloud-config from which that of the machines is derived.
type givenConfig struct {
	name   string // empty for the default
	text   []byte
	parsed *config.Config
}

// readConfig returns the file of --config, or else that of the source, or else the default.
func (f libvirtFlags) readConfig(c *cobra.Command, source *libvirtSource) (given givenConfig, err error) {
	switch {
	case f.config != "":
		if given.name, given.text, err = cmdutil.ReadConfig(c, f.config); err != nil {
			return given, err
		}
	case source.medium != nil && source.medium.Config != nil:
		given.name, given.text = source.medium.Path, source.medium.Config
	default:
		given.text = []byte(defaultLibvirtConfig)
	}
	given.parsed, _, err = config.Parse(given.name, given.text, cmdutil.CheckToken) // some warnings do not apply to the result
	return given, cmdutil.WrapInvalid(err)
}

// deriveConfig returns the cloud-config of the machines, and the names of the settings that it lacks.
func (f libvirtFlags) deriveConfig(files *libvirtFiles, given givenConfig) (text []byte, removed []string, err error) {
	key, err := files.client.Key()
	if err != nil {
		return nil, nil, err
	}
	if !f.keepConfig {
		return files.Isolate(given.text, given.parsed, key.ID().String())
	}
	if err := libvirt.CheckKept(given.parsed, key.ID().String()); err != nil {
		return nil, nil, cmdutil.UsageError(fmt.Errorf("--keep-config needs a complete configuration, but %w", err))
	}
	return given.text, nil, nil
}

// configureNewSite sets the fields of files, but does not save them.
func (f libvirtFlags) configureNewSite(c *cobra.Command, files *libvirtFiles, site libvirt.Site, given givenConfig) error {
	if given.parsed.EncryptsDisk() && !f.hardware.TPM {
		return cmdutil.UsageError(errors.New("the configuration sets install.encrypted_partitions, which needs a TPM; add --tpm"))
	}
	network, err := site.ChooseNetwork(given.parsed.KubeVIP.EIP)
	if errors.Is(err, libvirt.ErrSubnetInUse) {
		return err
	} else if err != nil {
		return cmdutil.UsageError(err)
	}
	if files.Defaults, err = libvirt.NewDefaults(f.name, f.nodes, network); err != nil {
		return err
	}
	text, removed, err := f.deriveConfig(files, given)
	if err != nil {
		return err
	}
	files.Config, files.KeepsConfig = string(text), f.keepConfig
	if f.keepConfig || given.name == "" {
		return nil
	}
	out := c.ErrOrStderr()
	fmt.Fprintf(out, "The VMs form a separate site. They get the configuration of %s with these changes:\n", given.name)
	fmt.Fprintln(out, "  a new token, this computer as an admin, no DHT and no snapshots in S3")
	if len(removed) > 0 {
		fmt.Fprintln(out, "  removed:", strings.Join(removed, ", "))
	}
	fmt.Fprintln(out, "Your own commands, services and applications are unchanged, and can reach whatever this host can.")
	return nil
}

// checkSameConfig fails if the flags ask for another configuration than the existing machines have. The one in a medium
// does not count: every further machine gets that of the site.
func (f libvirtFlags) checkSameConfig(files *libvirtFiles, given givenConfig) error {
	switch {
	case files.Config == "":
		return fmt.Errorf("%w, but %s is missing", libvirt.ErrSiteMismatch, files.path(libvirtStateFile))
	case files.KeepsConfig != f.keepConfig:
		return fmt.Errorf("%w, and were created with --keep-config=%t", libvirt.ErrSiteMismatch, files.KeepsConfig)
	case f.config == "":
		return nil
	}
	text, _, err := f.deriveConfig(files, given)
	if err == nil && string(text) != files.Config {
		return fmt.Errorf("%w, with another configuration", libvirt.ErrSiteMismatch)
	}
	return err
}

// applyConfig validates the site's configuration, and gives it to the source.
func (f libvirtFlags) applyConfig(c *cobra.Command, files *libvirtFiles, source *libvirtSource) (*config.Config, error) {
	cfg, err := cmdutil.ParseConfig(c, "the VMs' configuration", []byte(files.Config))
	if err != nil {
		return nil, err
	}
	switch {
	case source.medium == nil:
		cmdutil.WarnForMethod(c, cfg, config.ByDiskImage)
	case source.medium.IsISO:
		cmdutil.WarnForMethod(c, cfg, config.ByInstaller)
	default:
		cmdutil.WarnForMethod(c, cfg, config.ByFlash)
	}
	if err := libvirt.CheckConfig(cfg, f.nodes); err != nil {
		return nil, cmdutil.UsageError(fmt.Errorf("the site can never form: %w. Change the configuration", err))
	}
	if required := libvirt.MinMachines(cfg); f.nodes < required && !f.noWait {
		return nil, cmdutil.UsageError(fmt.Errorf("the site cannot form with --nodes %d, because its configuration requires %d machines. "+
			"Raise --nodes, or use --no-wait and add the others later", f.nodes, required))
	}
	return cfg, setConfig(&source.DiskOptions, []byte(files.Config), cfg)
}
