package config

import (
	"maps"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/tree"
)

// foreignKeys describes keys of Kairos 4 and cloud-init outside Muster's blocks. Validation and docs/reference/kairos.md use the
// same table, so they cannot diverge.
type foreignKeys struct {
	Block  string // empty: top level
	Keys   []string
	Effect string // effect in Muster; empty: none
	Hint   string // a clause with the alternative, if there is no effect
	AtBoot bool   // applied once per boot
}

const (
	hintInstall    = "the installer always installs its own image, which you pass to `muster deploy iso` (see docs/guides/install.md)"
	hintCmdline    = "use install.grub_options.extra_cmdline, or --cmdline with `muster deploy disk` or `muster os install`"
	hintVolumes    = "use data_disk to format and mount a second disk (see docs/guides/data-disk.md)"
	hintReset      = "use the flags of `muster os reset`"
	hintEncryption = "use install.encrypted_partitions, which needs no key server (see docs/guides/encryption.md)"
	hintNoUKI      = "Muster boots with GRUB and does not support UKI or measured boot"
	hintK3s        = "Muster supports only K3s; use the k3s and k3s-agent blocks"
	hintRuncmd     = "use a command in runcmd that is safe to repeat, because it runs on every boot"
	hintPlatform   = "Muster always pulls the image for the machine's platform"
	hintNTP        = "set NTP servers with a step's `timesyncd`"
	hintSquashfs   = "slots are ext4 images"
)

// kairosKeys is in the order of docs/reference/kairos.md.
var kairosKeys = []foreignKeys{
	{Keys: []string{"stages"}, Effect: "See [Stages](#stages)."},
	{
		Keys:   []string{"users", "ssh_authorized_keys", "write_files", "runcmd"},
		Effect: "Applied in the `boot` stage, as in Kairos.",
	},
	{
		Keys:   []string{"cosign", "cosign-key"},
		Effect: "Configure [image signature verification](../guides/upgrade.md).",
	},
	{Keys: []string{"growpart"}, Effect: "The disk is always grown at boot."},
	{Keys: []string{"name"}, Effect: "Informational."},
	{
		Keys: []string{"bundles", "fail_on_bundles_errors", "extensions"},
		Hint: stagespec.BuildIntoImageHint + ", and package Helm charts with `muster bundle pack`",
	},
	{
		Keys: []string{"cloud-init-paths"},
		Hint: "Muster always reads /oem, /usr/local/cloud-config and /etc/muster",
	},
	{Keys: []string{"kairos", "c3os"}, Hint: "move these keys under p2p"},
	{Keys: []string{
		"amt", "argocd", "calico", "certManager", "edgevpn", "flux", "kairosOperator", "kubevirt", "kyverno", "localai",
		"longhorn", "metallb", "multus", "nginx", "suc",
	}, Hint: "Kairos bundles are not supported; package the Helm chart with `muster bundle pack`"},
	{Keys: []string{"cluster", "k0s", "k0s-worker", "providers"}, Hint: hintK3s},
	{Keys: []string{"debug"}, Hint: "set `p2p.loglevel: debug`"},
	{Keys: []string{"env"}, Hint: "use a step's `environment` for /etc/environment, or k3s.env for K3s"},
	{Keys: []string{"grub_options"}, Hint: hintCmdline},
	{
		Keys: []string{"image-checksum"},
		Hint: "slots are always verified, both when written and at boot",
	},
	{Keys: []string{"kcrypt"}, Hint: hintEncryption},
	{Keys: []string{"logs"}, Hint: "logs are in the journal and /var/log"},
	{Keys: []string{"options", "eject-cd"}, Hint: hintInstall},
	{
		Keys: []string{"partitions"},
		Hint: "set sizes in install.partitions",
	},
	{
		Keys: []string{"phonehome"},
		Hint: "upgrade a site with `muster rollout start` (see docs/guides/rollouts.md)",
	},
	{Keys: []string{"strict"}, Hint: "`muster config validate` is always strict"},
	{Keys: []string{"arch", "platform"}, Hint: hintPlatform},
	{Keys: []string{"squash-compression", "squash-no-compression"}, Hint: hintSquashfs},
	{Keys: []string{"uki-max-entries", "bind-pcrs", "bind-public-pcrs"}, Hint: hintNoUKI},
	{Keys: []string{"verify"}, Hint: "set cosign-key to verify image signatures"},

	{
		Block:  "install",
		Keys:   []string{"ssh_hardening"},
		AtBoot: true,
		Effect: "Disables SSH password authentication. Applied on every boot.",
	},
	{
		Block: "install", Keys: []string{"bind_mounts", "ephemeral_mounts"}, AtBoot: true,
		Effect: "Same as `CUSTOM_BIND_MOUNTS` and `CUSTOM_EPHEMERAL_MOUNTS` (see " +
			"[Installation](../guides/install.md)). Applied on every boot.",
	},
	{Block: "install", Keys: []string{
		"image", "source", "system", "passive", "recovery-system", "nousers", "env", "iso", "tty",
		"cloud-init", "allow-insecure-registries", "firmware", "part-table",
	}, Hint: hintInstall},
	{
		Block: "install",
		Keys:  []string{"no-format", "no_format"},
		Hint:  "the installer always partitions the disk, which must be empty or listed in install.wipe",
	},
	{Block: "install", Keys: []string{"force"}, Hint: "list the disks that may be erased in install.wipe"},
	{Block: "install", Keys: []string{"extra-partitions"}, Hint: hintVolumes},
	{
		Block: "install",
		Keys:  []string{"extra-dirs-rootfs"},
		Hint:  "create the directory in the image, or under /var, /srv or /usr/local",
	},
	{
		Block: "install",
		Keys:  []string{"oem_files"},
		Hint:  "add the files' content to this configuration or to a separate file in /oem",
	},
	{Block: "install", Keys: []string{"bundles", "selinux", "extensions"}, Hint: stagespec.BuildIntoImageHint},
	{Block: "install", Keys: []string{"grub-entry-name"}, Hint: "boot menu entries have fixed names"},
	{Block: "install", Keys: []string{"skip_copy_kcrypt_plugin"}, Hint: hintEncryption},
	{Block: "install", Keys: []string{"skip-entries"}, Hint: hintNoUKI},

	{Block: "reset", Keys: []string{
		"reset-persistent", "reset-oem", "reboot", "poweroff", "grub-entry-name", "tty", "extra-dirs-rootfs", "system",
		"source",
	}, Hint: hintReset},

	{Block: "k3os", Keys: []string{"k3s_args"}, Hint: "set k3s.enabled: true, and move the flags to k3s.args or k3s-agent.args"},
	{Block: "k3os", Keys: []string{"token", "server_url"}, Hint: "give all machines the same p2p.network_token"},
	{Block: "k3os", Keys: []string{"labels", "taints"}, Hint: "set them in the machine's row of nodes (see docs/guides/nodes.md)"},
	{Block: "k3os", Keys: []string{"environment"}, Hint: "move the variables to k3s.env and k3s-agent.env"},
	{Block: "k3os", Keys: []string{"modules", "sysctl"}, Hint: "move them to a step of the boot stage"},
	{Block: "k3os", Keys: []string{"ntp_servers"}, Hint: hintNTP},
	{Block: "k3os", Keys: []string{"dns_nameservers", "wifi"}, Hint: "configure systemd-networkd (see docs/guides/networking.md)"},
	{Block: "k3os", Keys: []string{"password"}, Hint: "add a user with passwd to users"},
	{Block: "k3os", Keys: []string{"data_sources"}, Hint: "a cidata volume is always read; for a cloud, use a step's `datasource`"},
	{Block: "k3os", Keys: []string{"install"}, Hint: "use the top-level install block"},
}

// cloudInitOnlyKeys are cloud-init keys that Kairos does not support either, but that users often carry over.
var cloudInitOnlyKeys = []foreignKeys{
	{
		Keys: []string{
			"packages", "package_update", "package_upgrade", "package_reboot_if_required", "apt", "snap", "yum_repos",
			"zypper",
		},
		Hint: stagespec.BuildIntoImageHint,
	},
	{Keys: []string{"bootcmd", "boot_cmd", "init_cmd"}, Hint: "use commands in the boot.before stage"},
	{Keys: []string{"ntp"}, Hint: hintNTP},
	{Keys: []string{"fs_setup", "disk_setup"}, Hint: hintVolumes},
	{Keys: []string{"mounts"}, Hint: hintVolumes + ", or write /etc/fstab in the initramfs stage for other mounts"},
	{Keys: []string{"ssh_pwauth"}, AtBoot: true, Effect: "`false` disables SSH password authentication."},
	{Keys: []string{"chpasswd", "password"}, Hint: "it applies only together with `user`; set passwd on the " +
		"user instead"},
	{Keys: []string{"fqdn", "manage_etc_hosts", "preserve_hostname"}, Hint: "use hostname"},
	{Keys: []string{"network"}, Hint: "write a file to /etc/systemd/network in the initramfs stage"},
	{Keys: []string{"ssh_import_id"}, Hint: "use github:NAME in ssh_authorized_keys"},
	{Keys: []string{"groups"}, Hint: "create groups with a step's `ensure_entities`"},
	{
		Keys: []string{"timezone"},
		Hint: "add `ln -sf /usr/share/zoneinfo/NAME /etc/localtime` to runcmd",
	},
	{Keys: []string{"ca-certs"}, Hint: "cloud-init renamed this key to ca_certs"},
	{Keys: []string{"locale", "keyboard", "resolv_conf", "swap"}, Hint: hintRuncmd},
	{Keys: []string{"power_state"}, Hint: "install.reboot and install.poweroff decide what follows the installation"},
}

// foreignKeysIn returns the table rows for a block.
func foreignKeysIn(block string) []foreignKeys {
	return slices.DeleteFunc(slices.Concat(kairosKeys, cloudInitOnlyKeys), func(o foreignKeys) bool {
		return o.Block != block
	})
}

// foreignBlocks are the blocks that have rows in the table: reset, k3os, and install, which Muster partly decodes.
var foreignBlocks = func() (names []string) {
	for _, o := range kairosKeys {
		if o.Block != "" && !slices.Contains(names, o.Block) {
			names = append(names, o.Block)
		}
	}
	return names
}()

// checkForeignKey warns if a foreign top-level key has no effect or seems misspelled.
func (d *decoder) checkForeignKey(e tree.Entry) {
	switch {
	case e.Key == "stages":
		stagespec.Check(&d.Report, e)
		return
	case slices.Contains(stagespec.CloudInitKeys, e.Key):
		stagespec.CheckCloudInit(&d.Report, e)
		return
	case slices.Contains(foreignBlocks, e.Key):
		d.checkForeignBlock(e)
		return
	}
	for _, o := range foreignKeysIn("") {
		if slices.Contains(o.Keys, e.Key) {
			if o.Effect == "" && !e.Value.IsZero() {
				d.Warnf(e.Origin, e.Key, "has no effect: %s", o.Hint)
			}
			return
		}
	}
	name := tree.SafeKey(e.Key)
	if d.warnLostProtection(name, e) {
		return
	}
	if at := d.findMisplacedKey(e.Key); at != "" {
		d.Warnf(e.Origin, name, "has no effect; did you mean %s?", at)
	} else if advice := describeMisplacedFlag(e.Key); advice != "" && !e.Value.Anchored {
		d.Warnf(e.Origin, name, "has no effect here: %s", advice)
	} else if suggestion, ok := tree.Nearest(e.Key, slices.Concat(keyTree.names(), supportedForeignKeys())); ok {
		d.Warnf(e.Origin, name, "has no effect; did you mean %s?", suggestion)
	} else if slices.Contains(stagespec.FieldNames(), e.Key) {
		d.Warnf(e.Origin, name, "has no effect here: it belongs in a step, such as stages.boot[0].%s", e.Key)
	} else if !e.Value.Anchored {
		d.Warnf(e.Origin, name, "has no effect: %s", tree.UnknownKey)
	}
}

// checkForeignBlock warns about the keys of a block that have no effect. It emits one warning per table row, because
// Kairos installer configurations have many such keys.
func (d *decoder) checkForeignBlock(e tree.Entry) {
	if e.Value.Kind != tree.Map {
		return
	}
	rows := foreignKeysIn(e.Key)
	for _, o := range rows {
		var first *tree.Entry
		var names []string
		for i, below := range e.Value.Entries {
			if o.Effect == "" && slices.Contains(o.Keys, below.Key) && !below.Value.IsZero() {
				if names = append(names, below.Key); first == nil {
					first = &e.Value.Entries[i]
				}
			}
		}
		switch len(names) {
		case 0:
		case 1:
			d.Warnf(first.Origin, e.Key+"."+names[0], "has no effect: %s", o.Hint)
		default:
			last := len(names) - 1
			d.Warnf(first.Origin, e.Key, "%s and %s have no effect: %s", strings.Join(names[:last], ", "),
				names[last], o.Hint)
		}
	}
	names := foreignKeyNames(e.Key)
	if ours := keyTree.children[e.Key]; ours != nil {
		names = append(names, ours.names()...)
	}
	for _, below := range e.Value.Entries {
		if !slices.Contains(names, below.Key) && !d.warnLostProtection(e.Key+"."+tree.SafeKey(below.Key), below) {
			d.WarnUnknownKey(e.Key, below, names)
		}
	}
}

// protectiveKeys holds the paths of the keys without which a machine works, but loses data or a defence unnoticed.
var protectiveKeys = map[string]string{
	"encrypted_partitions": "install.encrypted_partitions", "bind_mounts": "install.bind_mounts",
	"ssh_hardening": "install.ssh_hardening", "cosign-key": "cosign-key",
}

// warnLostProtection reports whether an unknown key is, or directly contains, a misspelt or misplaced protective key.
// That is severe, whereas other unknown keys may be meant for other software.
func (d *decoder) warnLostProtection(path string, e tree.Entry) bool {
	if e.Value.Anchored {
		return false
	}
	name, found := tree.Nearest(e.Key, slices.Sorted(maps.Keys(protectiveKeys)))
	for _, below := range e.Value.Entries {
		if protectiveKeys[below.Key] != "" {
			name, found = below.Key, true
		}
	}
	if found {
		d.WarnSeveref(e.Origin, path, "has no effect; did you mean %s?", protectiveKeys[name])
	}
	return found
}

// supportedForeignKeys returns the foreign top-level keys that have an effect.
func supportedForeignKeys() (names []string) {
	for _, o := range foreignKeysIn("") {
		if o.Effect != "" {
			names = append(names, o.Keys...)
		}
	}
	return names
}

func foreignKeyNames(block string) (names []string) {
	for _, o := range foreignKeysIn(block) {
		names = append(names, o.Keys...)
	}
	return names
}
