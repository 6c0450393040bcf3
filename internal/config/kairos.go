package config

import (
	"slices"
	"strings"

	"github.com/muster-edge/muster/internal/config/steps"
	"github.com/muster-edge/muster/internal/config/tree"
)

// others are keys of Kairos 4 and of cloud-init outside of our blocks. Validation and docs/kairos.md read the same
// rows, so that neither can say what the other does not.
type others struct {
	Block   string // empty: the top of the file
	Keys    []string
	Here    string // what they do here; empty: nothing
	Instead string // what to do instead, where they do nothing; a clause
	Boot    bool   // a machine does it once in a boot
}

const (
	byInstall  = "an installer puts the image on the disk that it is itself, and asks for nothing else (docs/install.md)"
	byCmdline  = "install.grub_options.extra_cmdline is appended to the kernel's command line, as is `--cmdline` of `muster deploy disk` and `muster install`"
	byVolumes  = "give the data a file system of its own, which VOLUMES mounts by its label (docs/install.md)"
	byReset    = "`muster reset` has flags for what it does"
	ownKeys    = "install.encrypted_partitions encrypts by itself, without a server for keys (docs/encryption.md)"
	noUKI      = "Muster boots through GRUB, without UKI and TPM"
	ownK3s     = "Muster runs K3s, by the blocks k3s and k3s-agent"
	byCommands = "write it as a command of runcmd"
	platforms  = "an image is taken for the machine's own platform"
	squashes   = "a slot is an ext4 file"
)

// kairosKeys are in the order of the document.
var kairosKeys = []others{
	{Keys: []string{"stages"}, Here: "Run as in Kairos; see below."},
	{
		Keys: []string{"users", "ssh_authorized_keys", "write_files", "runcmd"},
		Here: "Done by stage `boot`, as in Kairos.",
	},
	{
		Keys: []string{"cosign", "cosign-key"},
		Here: "Say who must have signed images ([upgrade.md](upgrade.md#signatures)).",
	},
	{Keys: []string{"growpart"}, Here: "The disk is grown with each start in any case."},
	{Keys: []string{"name"}, Here: "A name for people."},
	{Keys: []string{"bundles", "fail_on_bundles_errors", "extensions"}, Instead: steps.IntoImage},
	{
		Keys:    []string{"cloud-init-paths"},
		Instead: "configurations are read from /oem, /usr/local/cloud-config and /etc/muster",
	},
	{Keys: []string{"kairos", "c3os"}, Instead: "write its keys under p2p"},
	{Keys: []string{
		"amt", "argocd", "calico", "certManager", "edgevpn", "flux", "kairosOperator", "kubevirt", "kyverno", "localai",
		"longhorn", "metallb", "multus", "nginx", "suc",
	}, Instead: "it is for one of Kairos's bundles; K3s deploys what lies in /var/lib/rancher/k3s/server/manifests"},
	{Keys: []string{"cluster", "k0s", "k0s-worker", "providers"}, Instead: ownK3s},
	{Keys: []string{"debug"}, Instead: "`p2p.loglevel: debug` makes the agent say more"},
	{Keys: []string{"env"}, Instead: "`environment` of a step writes /etc/environment, and k3s.env is K3s's"},
	{Keys: []string{"grub_options"}, Instead: byCmdline},
	{
		Keys:    []string{"image-checksum"},
		Instead: "slots are always checked: when they are written, and by the boot loader",
	},
	{Keys: []string{"kcrypt"}, Instead: ownKeys},
	{Keys: []string{"logs"}, Instead: "the journal and /var/log have it all"},
	{Keys: []string{"options", "eject-cd"}, Instead: byInstall},
	{
		Keys:    []string{"partitions"},
		Instead: "install.partitions has their sizes",
	},
	{
		Keys:    []string{"phonehome"},
		Instead: "`muster rollout start` brings a site to another image (docs/rollout.md)",
	},
	{Keys: []string{"strict"}, Instead: "`muster config validate` is always strict"},
	{Keys: []string{"arch", "platform"}, Instead: platforms},
	{Keys: []string{"squash-compression", "squash-no-compression"}, Instead: squashes},
	{Keys: []string{"uki-max-entries", "bind-pcrs", "bind-public-pcrs"}, Instead: noUKI},
	{Keys: []string{"verify"}, Instead: "cosign-key says who must have signed images"},

	{
		Block: "install",
		Keys:  []string{"ssh_hardening"},
		Boot:  true,
		Here:  "SSH takes keys only, with each start; without it a user's `passwd` is enough.",
	},
	{Block: "install", Keys: []string{"bind_mounts", "ephemeral_mounts"}, Boot: true, Here: "As `CUSTOM_BIND_MOUNTS` and `CUSTOM_EPHEMERAL_MOUNTS` ([install.md](install.md#more-that-persists)), with each start."},
	{Block: "install", Keys: []string{
		"image", "source", "system", "passive", "recovery-system", "nousers", "env", "iso", "tty", "cloud-init", "allow-insecure-registries", "firmware", "part-table",
	}, Instead: byInstall},
	{
		Block:   "install",
		Keys:    []string{"no-format", "no_format"},
		Instead: "an installer makes the partitions itself, on an empty disk or on one that install.wipe names",
	},
	{Block: "install", Keys: []string{"force"}, Instead: "install.wipe names a disk whose data may be lost"},
	{Block: "install", Keys: []string{"extra-partitions"}, Instead: byVolumes},
	{
		Block:   "install",
		Keys:    []string{"extra-dirs-rootfs"},
		Instead: "make the folder in the image, or use one below /var, /srv or /usr/local",
	},
	{
		Block:   "install",
		Keys:    []string{"oem_files"},
		Instead: "write what they hold into this configuration, or into a file of its own below /oem",
	},
	{Block: "install", Keys: []string{"bundles", "selinux", "extensions"}, Instead: steps.IntoImage},
	{Block: "install", Keys: []string{"grub-entry-name"}, Instead: "the boot menu has names of its own"},
	{Block: "install", Keys: []string{"skip_copy_kcrypt_plugin"}, Instead: ownKeys},
	{Block: "install", Keys: []string{"skip-entries"}, Instead: noUKI},

	{Block: "reset", Keys: []string{
		"reset-persistent", "reset-oem", "reboot", "poweroff", "grub-entry-name", "tty", "extra-dirs-rootfs", "system",
		"source",
	}, Instead: byReset},
}

// cloudInitOthers are keys of cloud-init that Kairos does not know either. People bring them all the same.
var cloudInitOthers = []others{
	{
		Keys: []string{
			"packages", "package_update", "package_upgrade", "package_reboot_if_required", "apt", "snap", "yum_repos",
			"zypper",
		},
		Instead: steps.IntoImage,
	},
	{Keys: []string{"bootcmd"}, Instead: "write it as commands of a step of stage boot.before"},
	{Keys: []string{"ntp"}, Instead: "`timesyncd` of a step names time servers"},
	{Keys: []string{"mounts", "fs_setup", "disk_setup"}, Instead: byVolumes},
	{Keys: []string{"ssh_pwauth"}, Boot: true, Here: "`false` closes SSH to passwords; without it a user's `passwd` is enough."},
	{Keys: []string{"chpasswd", "password"}, Instead: "it counts beside `user` alone; give the user a passwd"},
	{Keys: []string{"fqdn", "manage_etc_hosts", "preserve_hostname"}, Instead: "hostname names the machine"},
	{Keys: []string{"network"}, Instead: "write a file to /etc/systemd/network in stage initramfs"},
	{Keys: []string{"k3os"}, Instead: "k3s.args has its k3s_args, and steps have its modules, sysctl and environment"},
	{Keys: []string{"ssh_import_id"}, Instead: "ssh_authorized_keys takes github:NAME"},
	{Keys: []string{"groups"}, Instead: "`ensure_entities` of a step makes a group"},
	{
		Keys:    []string{"timezone"},
		Instead: "the command `ln -sf /usr/share/zoneinfo/NAME /etc/localtime` in runcmd sets it",
	},
	{Keys: []string{"ca-certs"}, Instead: "write ca_certs: cloud-init has renamed it"},
	{Keys: []string{"locale", "keyboard", "resolv_conf", "power_state", "swap"}, Instead: byCommands},
}

func (o others) path(key string) string {
	if o.Block == "" {
		return key
	}
	return o.Block + "." + key
}

// otherKeys are the rows of a block.
func otherKeys(block string) []others {
	return slices.DeleteFunc(slices.Concat(kairosKeys, cloudInitOthers), func(o others) bool {
		return o.Block != block
	})
}

// otherBlocks are those whose keys have rows: install, of which some keys are ours, and reset.
var otherBlocks = func() (names []string) {
	for _, o := range kairosKeys {
		if o.Block != "" && !slices.Contains(names, o.Block) {
			names = append(names, o.Block)
		}
	}
	return names
}()

// foreign speaks up for a key that is not ours, where it is without effect or another one may have been meant.
func (d *decoder) foreign(e tree.Entry) {
	switch {
	case e.Key == "stages":
		steps.Check(&d.Report, e)
		return
	case slices.Contains(steps.CloudInitKeys, e.Key):
		steps.CheckCloudInit(&d.Report, e)
		return
	case slices.Contains(otherBlocks, e.Key):
		d.otherBlock(e)
		return
	}
	for _, o := range otherKeys("") {
		if slices.Contains(o.Keys, e.Key) {
			if o.Here == "" && !e.Value.Idle() {
				d.Warn(e.Origin, e.Key, "has no effect: %s", o.Instead)
			}
			return
		}
	}
	name := tree.ShowKey(e.Key)
	if at := d.elsewhere(e.Key); at != "" {
		d.Warn(e.Origin, name, "has no effect; did you mean %s?", at)
	} else if meant, ok := tree.Nearest(e.Key, slices.Concat(known.names(), withEffect())); ok {
		d.Warn(e.Origin, name, "has no effect; did you mean %s?", meant)
	} else if slices.Contains(steps.Fields(), e.Key) {
		d.Warn(e.Origin, name, "has no effect here: it belongs into a step, such as stages.boot[0].%s", e.Key)
	} else if !e.Value.Anchored {
		d.Warn(e.Origin, name, "has no effect: Muster does not read it")
	}
}

// otherBlock says once for each row which keys of a block do nothing: a configuration for Kairos's installer has many.
func (d *decoder) otherBlock(e tree.Entry) {
	if e.Value.Kind != tree.Map {
		return
	}
	rows := otherKeys(e.Key)
	for _, o := range rows {
		var first *tree.Entry
		var names []string
		for i, below := range e.Value.Entries {
			if o.Here == "" && slices.Contains(o.Keys, below.Key) && !below.Value.Idle() {
				if names = append(names, below.Key); first == nil {
					first = &e.Value.Entries[i]
				}
			}
		}
		switch len(names) {
		case 0:
		case 1:
			d.Warn(first.Origin, e.Key+"."+names[0], "has no effect: %s", o.Instead)
		default:
			last := len(names) - 1
			d.Warn(first.Origin, e.Key, "%s and %s have no effect: %s", strings.Join(names[:last], ", "),
				names[last], o.Instead)
		}
	}
	names := otherNames(e.Key)
	if ours := known.children[e.Key]; ours != nil {
		names = append(names, ours.names()...)
	}
	for _, below := range e.Value.Entries {
		if !slices.Contains(names, below.Key) {
			d.Unread(e.Key, below, names)
		}
	}
}

// withEffect are the keys at the top that are not ours and do something.
func withEffect() (names []string) {
	for _, o := range otherKeys("") {
		if o.Here != "" {
			names = append(names, o.Keys...)
		}
	}
	return names
}

func otherNames(block string) (names []string) {
	for _, o := range otherKeys(block) {
		names = append(names, o.Keys...)
	}
	return names
}
