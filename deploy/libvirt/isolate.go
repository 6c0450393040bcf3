package libvirt

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/upgrade/contract"
)

// ErrNotIsolated means that the machines would have a setting that can lead to a real site, in a place from which it
// cannot be removed.
var ErrNotIsolated = errors.New("the VMs could reach a real site")

// outboundKeys make a machine contact a site or its services, or replace the image under test. A block stands for all
// its keys.
var outboundKeys = []string{
	"config_url", "p2p.network_token", "p2p.bootstrap", "p2p.dht_enabled", "p2p.dht_bootstrap", "p2p.relays", "p2p.witness",
	"p2p.auto.ha.external_db", "notify", "upgrade.follow", "upgrade.release",
}

// hardwareKeys name devices that the VMs lack, or make the installer wait for a person.
var hardwareKeys = []string{
	"p2p.lan", "kubevip.interface", "data_disk.device",
	"install.device", "install.wipe", "install.auto", "install.reboot", "install.poweroff",
}

// configDirs are all directories from which a machine reads cloud-configs.
var configDirs = append([]string{"/system/oem"}, config.DefaultDirs...)

// journalUploadDir holds the receiver of a node's journal (docs/guides/monitoring.md).
const journalUploadDir = "/etc/systemd/journal-upload.conf.d"

// strip returns a cloud-config without the settings that belong to a real site, and their names. The result has no
// comments, which may contain a token.
func strip(text []byte, cfg *config.Config) (_ []byte, removed []string, err error) {
	root, err := config.ParseOverlay("configuration", text)
	if err != nil {
		return nil, nil, err
	}
	keys := slices.Concat(outboundKeys, hardwareKeys)
	if cfg.P2P.Masters() == 2 { // they need the witness
		keys = append(keys, "p2p.masters", "p2p.auto.ha")
	}
	removed = removeSettings(root, keys)
	if text, err = yaml.Marshal(root.YAML()); err != nil {
		return nil, nil, fmt.Errorf("encode the configuration: %w", err)
	}
	return append([]byte(config.Headers[0]+"\n"), text...), removed, nil
}

// removeSettings removes the given keys from a configuration, and the files that [isOutboundFile] selects. It returns the
// names of those that it found.
func removeSettings(root *tree.Node, keys []string) (removed []string) {
	for _, key := range keys {
		block, names := root, strings.Split(key, ".")
		for _, name := range names[:len(names)-1] {
			block = block.Get(name)
		}
		if name := names[len(names)-1]; block.Get(name) != nil {
			*block = *block.Without(name)
			removed = append(removed, key)
		}
	}
	for _, n := range slices.Concat(slices.Collect(root.Get("write_files").All()), slices.Collect(root.Get("stages").All())) {
		n.Items = slices.DeleteFunc(n.Items, func(item *tree.Node) bool {
			file := item.Get("path")
			if file == nil || !isOutboundFile(path.Clean(file.Text)) {
				return false
			}
			removed = append(removed, fmt.Sprintf("the file %q", file.Text))
			return true
		})
	}
	return removed
}

// isOutboundFile reports whether a file sets up the journal's upload, or is a cloud-config, which could set any key.
func isOutboundFile(file string) bool {
	isInDir := func(dir string) bool { return strings.HasPrefix(file, dir+"/") }
	isYAML := path.Ext(file) == ".yaml" || path.Ext(file) == ".yml"
	return isInDir(journalUploadDir) || (isYAML && slices.ContainsFunc(configDirs, isInDir))
}

// CheckIsolated returns [ErrNotIsolated] if the OS image at root, or the extra kernel arguments, have a setting that
// [Defaults.Isolate] would remove from a cloud-config. Most of these sources override that file.
func CheckIsolated(root, extraCmdline string) error {
	cmdline, err := contract.Cmdline(root)
	if err != nil {
		return err
	}
	var sources config.Sources
	if sources.Inline, err = config.FromCmdline(cmdline + " " + extraCmdline); err != nil {
		return err
	}
	if err := checkLinksStayInside(root); err != nil {
		return err
	}
	for _, dir := range configDirs {
		sources.Dirs = append(sources.Dirs, filepath.Join(root, dir))
	}
	stages, err := config.LoadStages(sources)
	if err != nil {
		return err
	}
	if stages.Unreadable {
		return fmt.Errorf("%w: the image has a cloud-config that is not valid YAML", ErrNotIsolated)
	}
	found := append(removeSettings(stages.Root, outboundKeys), overridingSettings(stages.Root)...)
	if len(found) > 0 {
		return fmt.Errorf("%w: the image or its kernel arguments set %s. Move that to the site's cloud-config",
			ErrNotIsolated, strings.Join(found, ", "))
	}
	return nil
}

// overridingSettings returns the names of the settings that would undo those which [Defaults.Isolate] adds.
func overridingSettings(root *tree.Node) (names []string) {
	if value := root.Get("p2p").Get("disable_dht"); value != nil {
		if isDisabled, _ := tree.ParseBool(value.Text); !isDisabled {
			names = append(names, "p2p.disable_dht")
		}
	}
	for n := range root.Get("k3s").Get("args").All() {
		if strings.Contains(n.Text, "etcd-s3") {
			return append(names, "--etcd-s3")
		}
	}
	return names
}

// checkLinksStayInside refuses a link to a cloud-config that this host would resolve differently from a machine.
func checkLinksStayInside(root string) error {
	image, err := os.OpenRoot(root)
	if err != nil {
		return err
	}
	defer image.Close()
	for _, dir := range configDirs {
		err := fs.WalkDir(image.FS(), strings.TrimPrefix(dir, "/"), func(name string, _ fs.DirEntry, err error) error {
			if err == nil {
				_, err = image.Stat(name)
			}
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("%w: cannot check the image's /%s. If its path has a symbolic link, make that relative: %w",
					ErrNotIsolated, name, err)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
