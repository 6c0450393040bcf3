package stagespec

import (
	"cmp"
	"fmt"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"

	"github.com/muster-edge/muster/config/tree"
)

// Lint warns about valid steps that would make the machine lose its site, its network or its data. It inspects only the
// configuration. shared indicates that several machines use it.
func Lint(r *tree.Report, s Stages, shared bool) {
	steps, _ := s.Steps() // Check reports invalid stages
	root, l := s.Root, linter{r, steps, s.SSHHardened(), findWritableDirs(steps), allCommands(steps)}
	l.checkCommands("runcmd", root.Get("runcmd"), false)
	l.checkNetworkFiles("write_files", root.Get("write_files"), shared, !reloadsNetwork(root.Get("runcmd")))
	l.checkEarlyBootFiles("write_files", root.Get("write_files"))
	l.checkWritable("write_files", root.Get("write_files"), "path")
	l.checkUsers("users", root.Get("users"))
	l.checkSSHDConfig("write_files", root.Get("write_files"))
	stages := root.Get("stages")
	if stages == nil {
		return
	}
	for _, stage := range stages.Entries {
		if kind, _ := KindOf(stage.Key); kind.When == "" {
			continue
		}
		for i, step := range stage.Value.Items {
			keyPath := fmt.Sprintf("stages.%s[%d].", tree.SafeKey(stage.Key), i)
			conditional := step.Get("if") != nil || step.Get("if_files") != nil
			l.checkCommands(keyPath+"commands", step.Get("commands"), conditional)
			for _, what := range []string{"mask", "disable"} {
				for _, unit := range entriesOf(step.Get("systemctl").Get(what)) {
					if musterUnitPattern.MatchString(unit.Text) {
						r.WarnSeveref(unit.Origin, keyPath+"systemctl."+what, "%s", disablesMusterMessage)
					}
				}
			}
			l.checkLayout(keyPath+"layout", step.Get("layout"), conditional)
			l.checkDNS(keyPath+"dns", step.Get("dns"))
			for _, key := range []string{"files", "directories", "downloads"} {
				l.checkWritable(keyPath+key, step.Get(key), "path")
			}
			l.checkUsers(keyPath+"users", step.Get("users"))
			l.checkSSHDConfig(keyPath+"files", step.Get("files"))
			name, _, _ := strings.Cut(stage.Key, ".")
			if name != "rootfs" && name != "initramfs" {
				l.checkEarlyBootFiles(keyPath+"files", step.Get("files"))
			}
			late := !slices.Contains([]string{"rootfs", "initramfs", "fs"}, name) && !reloadsNetwork(step.Get("commands"))
			l.checkNetworkFiles(keyPath+"files", step.Get("files"), shared && !conditional && step.Get("node") == nil, late)
		}
	}
}

type linter struct {
	*tree.Report
	stages   map[string][]schema.Stage
	hardened bool // SSH accepts no passwords
	writable writableDirs
	commands string // see allCommands
}

const (
	disablesMusterMessage = "disables a Muster service, which disconnects the node from its site"
	otherWiFiMessage      = "has no effect on Muster's image, which uses systemd-networkd and wpa_supplicant; to set " +
		"up Wi-Fi, see docs/guides/networking.md"
	// musterUnits matches the units that a node needs to run and to apply its configuration.
	musterUnits = `(muster|muster-health|cos-setup-\w+)(\.service|\.timer)?( |$)`
)

var musterUnitPattern = regexp.MustCompile(`^` + musterUnits)

const runOnceHint = "; add a condition (if, if_files) to the step to run it only once"

// harmfulCommands lists command patterns and their warnings.
var harmfulCommands = []struct {
	command         *regexp.Regexp
	message         string
	severe          bool
	okIfConditional bool // harmless in a script or a conditional step
}{
	{
		command: regexp.MustCompile(`^(systemctl )?(reboot|poweroff|halt|shutdown)( [^|&;]*)?$`),
		message: "reboots or stops the machine on every boot" + runOnceHint, severe: true, okIfConditional: true,
	},
	{
		command: regexp.MustCompile(`^systemctl (--now )?(mask|disable) (--now )?` + musterUnits),
		message: disablesMusterMessage, severe: true,
	},
	{
		command: regexp.MustCompile(`^(apt|apt-get|dnf|yum|zypper|apk|pacman|snap)( -\S+)* (install|add|update|upgrade|-S)`),
		message: "packages cannot be installed at run time; " + BuildIntoImageHint,
	},
	{
		command: regexp.MustCompile(`\bget\.k3s\.io\b`),
		message: "installs a second K3s; configure the image's K3s with the k3s and k3s-agent blocks instead",
	},
	{
		command: regexp.MustCompile(`^(kairos-agent|elemental)\b`),
		message: "runs a Kairos tool that is not in the image; see `muster --help` for the equivalent",
	},
	{command: regexp.MustCompile(`^(connmanctl|iwctl|nmcli)\b`), message: otherWiFiMessage},
	{
		command: regexp.MustCompile(`^(read|passwd|vi|vim|nano) \S+$`),
		message: "is interactive, but steps run without a terminal",
	},
}

// checkCommands checks each line of a list of commands. conditional indicates that the step has a condition.
func (l linter) checkCommands(keyPath string, list *tree.Node, conditional bool) {
	for i, item := range entriesOf(list) {
		text := item.Text
		for _, word := range item.Items {
			text += word.Text + " "
		}
		lines := strings.Split(strings.TrimSpace(text), "\n")
		guarded := conditional || len(lines) > 1
		for _, line := range lines {
			line = strings.TrimPrefix(strings.TrimSpace(line), "sudo ")
			for _, bad := range harmfulCommands {
				if bad.command.MatchString(line) && !(bad.okIfConditional && guarded) {
					warn := l.Warnf
					if bad.severe {
						warn = l.WarnSeveref
					}
					warn(item.Origin, fmt.Sprintf("%s[%d]", keyPath, i), "%s", bad.message)
				}
			}
		}
	}
}

// checkDNS warns about a step that writes resolv.conf. In Muster's image that is a symlink to a systemd-resolved file,
// which does not exist in the initramfs, is overwritten later, and is bypassed by glibc.
func (l linter) checkDNS(keyPath string, n *tree.Node) {
	if n == nil || n.Get("nameservers") == nil {
		return
	}
	if file := n.Get("path"); file == nil || path.Clean(file.Text) == "/etc/resolv.conf" {
		l.Warnf(n.Origin, keyPath, "has no effect on Muster's image, where systemd-resolved manages DNS; to set DNS "+
			"servers, see docs/guides/networking.md")
	}
}

// checkUsers checks users, which are a map in a step and a list in cloud-init.
func (l linter) checkUsers(keyPath string, users *tree.Node) {
	l.checkWritable(keyPath, users, "homedir")
	forEachEntry(keyPath, users, func(keyPath string, e tree.Entry) {
		name, at := e.Key, e.Origin
		if listed := e.Value.Get("name"); users.Kind == tree.List && listed != nil {
			name, at = listed.Text, listed.Origin
		}
		if slices.Contains(systemUsers, name) {
			l.Warnf(at, keyPath, "cannot log in: the name belongs to a system account without a shell; choose "+
				"another name")
		}
	})
}

// checkWritable warns about entries of n whose path, the value of key, is read-only.
func (l linter) checkWritable(keyPath string, n *tree.Node, key string) {
	forEachEntry(keyPath, n, func(keyPath string, e tree.Entry) {
		if target := e.Value.Get(key); target != nil && l.writable.isReadOnly(target.Text) {
			l.Warnf(target.Origin, keyPath+"."+key, "is on the read-only root file system; use /usr/local/bin for "+
				"binaries, /usr/local or install.bind_mounts for data, and /oem for configuration")
		}
	})
}

// forEachEntry calls fn with each entry of a list or map and its key path. List entries have no key.
func forEachEntry(keyPath string, n *tree.Node, fn func(keyPath string, e tree.Entry)) {
	for i, item := range entriesOf(n) {
		fn(fmt.Sprintf("%s[%d]", keyPath, i), tree.Entry{Value: item})
	}
	if n.Is(tree.Map) {
		for _, e := range n.Entries {
			fn(keyPath+"."+tree.SafeKey(e.Key), e)
		}
	}
}

func (l linter) checkLayout(keyPath string, n *tree.Node, conditional bool) {
	var layout schema.Layout
	if n == nil || n.YAML().Decode(&layout) != nil {
		return
	}
	if IsMusterLayout(layout) {
		l.Warnf(n.Origin, keyPath, "has no effect: Muster manages its own partitions and grows them automatically")
	} else if layout.Device != nil && layout.Device.InitDisk && !conditional {
		l.Warnf(n.Origin, keyPath, "erases the disk on every boot%s", runOnceHint)
	}
}

// earlyBootFiles maps the files and directories that systemd reads once per boot to the commands that reload them.
var earlyBootFiles = map[string]string{
	"/etc/sysctl.conf": "sysctl", "/etc/sysctl.d": "sysctl", "/etc/modules-load.d": "mod", "/etc/tmpfiles.d": "tmpfiles",
	"/etc/fstab": "mount", "/etc/wpa_supplicant": "wpa_supplicant",
}

// checkEarlyBootFiles warns about files that are written after systemd has read them. They do not persist, so they have
// no effect on later boots either.
func (l linter) checkEarlyBootFiles(keyPath string, list *tree.Node) {
	for i, item := range entriesOf(list) {
		target := item.Get("path")
		if target == nil {
			continue
		}
		reloader := cmp.Or(earlyBootFiles[path.Clean(target.Text)], earlyBootFiles[path.Dir(target.Text)])
		if reloader != "" && !strings.Contains(l.commands, reloader) {
			l.Warnf(target.Origin, fmt.Sprintf("%s[%d].path", keyPath, i), "has no effect: systemd reads this file "+
				"before the stage runs, and the file does not survive a reboot; write it in the initramfs stage")
		}
	}
}

// reloadsNetwork reports whether the commands appear to reload systemd-networkd.
func reloadsNetwork(commands *tree.Node) bool {
	return slices.ContainsFunc(entriesOf(commands), func(n *tree.Node) bool { return strings.Contains(n.Text, "network") })
}

// defaultNetworkFiles are the image's files that enable DHCP, each with a pattern for files that match the same
// interfaces.
var defaultNetworkFiles = []struct {
	name  string
	match *regexp.Regexp
}{
	{"80-muster-ethernet.network", regexp.MustCompile(`(?m)^(Name=e(n|th)|MACAddress=)`)},
	{"80-muster-wifi.network", regexp.MustCompile(`(?m)^(Name=wl|Type=wlan)`)},
}

// precedingNetworkFile returns the image's file that systemd-networkd uses instead of the given one, or "". It uses the
// first file that matches an interface.
func precedingNetworkFile(name, content string) string {
	for _, file := range defaultNetworkFiles {
		if path.Base(name) > file.name && file.match.MatchString(content) {
			return file.name
		}
	}
	return ""
}

// otherWiFiDirs hold the Wi-Fi settings of programs that the image lacks.
var otherWiFiDirs = []string{"/var/lib/connman", "/var/lib/iwd"}

// checkNetworkFiles checks network configuration files. late indicates that they are written after systemd-networkd has
// started.
func (l linter) checkNetworkFiles(keyPath string, list *tree.Node, shared, late bool) {
	for i, item := range entriesOf(list) {
		name, content := item.Get("path"), item.Get("content")
		if name != nil && slices.Contains(otherWiFiDirs, path.Dir(name.Text)) {
			l.Warnf(name.Origin, fmt.Sprintf("%s[%d].path", keyPath, i), "%s", otherWiFiMessage)
		}
		isNetworkFile := name != nil && path.Dir(name.Text) == "/etc/systemd/network" && path.Ext(name.Text) == ".network"
		if !isNetworkFile || content == nil {
			continue
		}
		if first := precedingNetworkFile(name.Text, content.Text); first != "" {
			l.Warnf(name.Origin, fmt.Sprintf("%s[%d].path", keyPath, i), "has no effect: the image's %s takes "+
				"precedence; start the file name with a lower number", first)
		} else if late {
			l.Warnf(name.Origin, fmt.Sprintf("%s[%d].path", keyPath, i), "does not take effect until the second boot, "+
				"because the network is already configured when this stage runs; write the file in the initramfs stage")
		}
		if problem := checkNetworkUnit(content.Text, shared); problem != "" {
			l.Warnf(content.Origin, fmt.Sprintf("%s[%d].content", keyPath, i), "%s", problem)
		}
	}
}

// checkNetworkUnit returns a problem with a systemd.network(5) file, or "" if it finds none. shared indicates that
// several machines use the file.
func checkNetworkUnit(text string, shared bool) string {
	settings := map[string][]string{}
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(line, "=")
		key = strings.TrimSpace(key)
		settings[key] = append(settings[key], strings.Fields(value)...)
	}
	on := func(key string) bool { // a non-boolean value, as in DHCP=ipv4, also enables the setting
		return slices.ContainsFunc(settings[key], func(value string) bool {
			yes, is := tree.ParseBool(value)
			return yes || !is
		})
	}
	if on("Unmanaged") && slices.ContainsFunc(settings["Name"], wildcardNICPattern.MatchString) {
		return "Unmanaged=yes matches all interfaces and leaves them without an address"
	}
	var networks []netip.Prefix
	for _, address := range settings["Address"] {
		if network, err := netip.ParsePrefix(address); err == nil {
			networks = append(networks, network)
		}
	}
	for _, text := range settings["Gateway"] {
		gateway, err := netip.ParseAddr(text)
		within := func(p netip.Prefix) bool { return p.Contains(gateway) || p.Addr().Is4() != gateway.Is4() }
		onLink := gateway.IsLinkLocalUnicast() || settings["GatewayOnLink"] != nil
		if err != nil || len(networks) == 0 || onLink {
			continue
		}
		if !on("DHCP") && !slices.ContainsFunc(networks, within) { // DHCP may add the gateway's network
			return fmt.Sprintf("gateway %s is outside the configured subnets", gateway)
		}
		if shared && settings["MACAddress"] == nil && settings["PermanentMACAddress"] == nil {
			return fmt.Sprintf("assigns the same address, %s, to every machine with this configuration; add `node: "+
				"HOSTNAME` to the step, or MACAddress= under [Match]", networks[0].Addr())
		}
	}
	return ""
}

// wildcardNICPattern matches name globs that select the NICs of any machine.
var wildcardNICPattern = regexp.MustCompile(`^(\*|e[nt]?[a-z]*\*)$`)

// IsMusterLayout reports whether a layout refers to the partitions of the system disk.
func IsMusterLayout(l schema.Layout) bool {
	const ours = "COS_"
	return (l.Device != nil && strings.HasPrefix(l.Device.Label, ours)) ||
		slices.ContainsFunc(l.Parts, func(p schema.Partition) bool { return strings.HasPrefix(p.FSLabel, ours) })
}
