package stagespec

import (
	"cmp"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"

	"github.com/muster-edge/muster/config/tree"
)

// Lint warns about valid steps that would make the machine lose its site or its data, or that silently have no effect.
// It does not predict whether a step succeeds: the canary finds that out. isShared indicates that several machines use
// the configuration.
func Lint(r *tree.Report, s Stages, isShared bool) {
	steps, _ := s.Steps() // Check reports invalid stages
	l := linter{
		Report: r, isShared: isShared, writable: findWritableDirs(steps), commands: allCommands(steps),
		persistent: persistentDirs(steps), files: allFiles(steps),
		allowsPasswords: len(usersWithPassword(steps)) > 0 && !s.SSHHardened(),
	}
	l.checkCommands("runcmd", s.Root.Get("runcmd"), false)
	l.checkEnabled("runcmd", s.Root.Get("runcmd"), "")
	l.checkConfigFiles("write_files", s.Root.Get("write_files"))
	l.checkFiles("write_files", s.Root.Get("write_files"), "boot")
	l.checkWritable("users", s.Root.Get("users"), "homedir")
	forEachEntry("stages", s.Root.Get("stages"), func(keyPath string, stage tree.Entry) {
		forEachEntry(keyPath, stage.Value, func(keyPath string, step tree.Entry) {
			l.checkStep(keyPath+".", stage.Key, step.Value)
		})
	})
}

type linter struct {
	*tree.Report
	isShared        bool // several machines run the step
	writable        writableDirs
	persistent      []string // see persistentDirs
	files           []string // the paths that steps write
	commands        string   // see allCommands
	allowsPasswords bool     // over SSH, for at least one user
}

const (
	disablesMusterMessage = "disables a Muster service, which disconnects the node from its site; remove this, and use " +
		"`muster node leave` to take a node out"
	formatsMessage = "formats or partitions a disk without a condition, and runs again on every boot, which can " +
		"erase its data; " + dataDiskHint
	// musterUnits matches the units that a node needs to run and to apply its configuration.
	musterUnits = `(muster|muster-health|cos-setup-\w+)(\.service|\.timer)?(\s|$)`
)

var (
	musterUnitPattern = regexp.MustCompile(`^` + musterUnits)
	disablePattern    = regexp.MustCompile(`(?m)^\s*(sudo )?systemctl (--now )?(mask|disable) (--now )?` + musterUnits)
	rebootPattern     = regexp.MustCompile(`^(sudo )?(systemctl )?(reboot|poweroff|halt|shutdown)( [^|&;\n]*)?$`)
	// formatPattern matches the commands that overwrite a file system or a partition table.
	formatPattern = regexp.MustCompile(`\b(mkfs(\.\w+)? |mke2fs |blkdiscard |pvcreate |zpool create|mdadm (-C|--create)|` +
		`cryptsetup .*luksFormat|wipefs.* (-f?a|--all)|parted .*mk(label|part)|sgdisk.* (-[Zzon]|--zap|--clear|--new)|` +
		`s?fdisk (--?[^ld -]\S* )*["$/]|dd .*of=/dev/([sv]d|nvme|mmcblk|disk))`)
	// guardPattern matches the start of a script if the command that follows has a condition: an if or case statement,
	// "blkid DISK || COMMAND", "[ TEST ] && COMMAND", or an early exit.
	guardPattern   = regexp.MustCompile(`\b(if|case)\s|\|\|\s*(sudo )?[\w/]*$|(\]|\btest .*|! .*)\s*&&.*$|&&\s*exit|\|\|\s*([{(]|exit 0)`)
	commentPattern = regexp.MustCompile(`(?m)^\s*#.*`)
)

func (l linter) checkStep(keyPath, stage string, step *tree.Node) {
	l.checkConfigFiles(keyPath+"files", step.Get("files"))
	l.checkConfigFiles(keyPath+"downloads", step.Get("downloads"))
	if kind, _ := KindOf(stage); kind.When == "" {
		return
	}
	// The other conditions, such as node, select machines. They hold on every boot.
	isConditional := !step.Get("if").IsBlank() || !step.Get("if_files").IsBlank()
	l.checkCommands(keyPath+"commands", step.Get("commands"), isConditional)
	l.checkOneTimeStep(strings.TrimSuffix(keyPath, "."), step)
	l.checkLayout(keyPath+"layout", step.Get("layout"), isConditional)
	for _, verb := range []string{"mask", "disable"} {
		for _, unit := range entriesOf(step.Get("systemctl").Get(verb)) {
			if musterUnitPattern.MatchString(unit.Text) {
				l.WarnSeveref(unit.Origin, keyPath+"systemctl."+verb, disablesMusterMessage)
			}
		}
	}
	if runsUnderSystemd(stage) {
		l.checkEnabled(keyPath+"commands", step.Get("commands"), "")
		l.checkEnabled(keyPath+"systemctl.enable", step.Get("systemctl").Get("enable"), "systemctl enable ")
	}
	l.isShared = l.isShared && !isConditional && step.Get("node") == nil // l is a copy
	l.checkDNS(keyPath+"dns", step.Get("dns"))
	l.checkFiles(keyPath+"files", step.Get("files"), stage)
	l.checkWritable(keyPath+"directories", step.Get("directories"), "path")
	l.checkWritable(keyPath+"downloads", step.Get("downloads"), "path")
	l.checkWritable(keyPath+"users", step.Get("users"), "homedir")
}

func (l linter) checkCommands(keyPath string, list *tree.Node, isConditional bool) {
	forEachEntry(keyPath, list, func(keyPath string, e tree.Entry) {
		script := e.Value.Text
		for _, word := range e.Value.Items { // cloud-init's form
			script += word.Text + " "
		}
		script = strings.TrimSpace(commentPattern.ReplaceAllString(script, ""))
		switch format := formatPattern.FindStringIndex(script); {
		case disablePattern.MatchString(script):
			l.WarnSeveref(e.Value.Origin, keyPath, disablesMusterMessage)
		case strings.Contains(script, "get.k3s.io"):
			l.Warnf(e.Value.Origin, keyPath, "installs a K3s that conflicts with Muster's; remove it, set k3s.enabled: true "+
				"or p2p.network_token, and move its flags to k3s.args")
		case isConditional:
		case rebootPattern.MatchString(script):
			l.WarnSeveref(e.Value.Origin, keyPath, "reboots or stops the machine on every boot; add a condition "+
				"(if, if_files) to the step to run it only once")
		case format != nil && !guardPattern.MatchString(script[:format[0]]):
			l.Warnf(e.Value.Origin, keyPath, formatsMessage)
		}
	})
}

func (l linter) checkLayout(keyPath string, n *tree.Node, isConditional bool) {
	var layout schema.Layout
	switch {
	case n == nil, n.YAML().Decode(&layout) != nil:
	case IsMusterLayout(layout):
		l.Warnf(n.Origin, keyPath, "has no effect: Muster manages its own partitions and grows them automatically")
	case isConditional, layout.Device == nil:
	case layout.Device.InitDisk, len(layout.Parts) > 0:
		l.Warnf(n.Origin, keyPath, formatsMessage)
	}
}

// configFilePattern matches the persistent files from which a machine loads its configuration.
var configFilePattern = regexp.MustCompile(`^/(oem|usr/local/cloud-config)/.*\.ya?ml$`)

// checkConfigFiles warns about steps that write a cloud-config, as install stages often do in Kairos. In a boot stage,
// nothing would validate that file, and its templates would be rendered again on every boot.
func (l linter) checkConfigFiles(keyPath string, list *tree.Node) {
	forEachEntry(keyPath, list, func(keyPath string, e tree.Entry) {
		if name := e.Value.Get("path"); name != nil && configFilePattern.MatchString(path.Clean(name.Text)) {
			l.Warnf(name.Origin, keyPath+".path", "is another cloud-config, which is not validated; move its keys to "+
				"the top level of this file, or fetch it with config_url")
		}
	})
}

// earlyBootFiles maps the files and directories that systemd reads once per boot to a word in the commands that reload
// them.
var earlyBootFiles = map[string]string{
	"/etc/sysctl.conf": "sysctl", "/etc/sysctl.d": "sysctl", "/etc/modules-load.d": "mod", "/etc/modprobe.d": "mod",
	"/etc/tmpfiles.d": "tmpfiles", "/etc/fstab": "mount", "/etc/wpa_supplicant": "wpa_supplicant",
	"/etc/systemd/network": "network", "/etc/systemd/resolved.conf.d": "resolved", "/etc/systemd/journald.conf.d": "journald",
}

var noPasswordsPattern = regexp.MustCompile(`(?im)^PasswordAuthentication\s+no`)

func (l linter) checkFiles(keyPath string, list *tree.Node, stage string) {
	l.checkWritable(keyPath, list, "path")
	forEachEntry(keyPath, list, func(keyPath string, e tree.Entry) {
		name, content := e.Value.Get("path"), e.Value.Get("content")
		if name == nil || content == nil {
			return
		}
		reloader := cmp.Or(earlyBootFiles[path.Clean(name.Text)], earlyBootFiles[path.Dir(name.Text)])
		if runsUnderSystemd(stage) && reloader != "" && !strings.Contains(l.commands, reloader) {
			l.Warnf(name.Origin, keyPath+".path", "has no effect: systemd reads this file before the stage runs, and the "+
				"file does not survive a reboot; write it in the initramfs stage")
		}
		if advice := l.describeUnreadFile(path.Clean(name.Text)); advice != "" {
			l.Warnf(name.Origin, keyPath+".path", "has no effect on Muster's image: %s", advice)
		}
		if path.Ext(name.Text) == ".network" {
			l.checkNetworkFile(keyPath, name, content)
		}
		isSSHDConfig := strings.HasPrefix(name.Text, "/etc/ssh/sshd_config")
		if isSSHDConfig && l.allowsPasswords && noPasswordsPattern.MatchString(content.Text) {
			l.Warnf(content.Origin, keyPath+".content", "does not disable SSH password login, because Muster enables it "+
				"for users with a password; set ssh_pwauth: false at the top level")
		}
	})
}

const (
	openRCHint = "it has no OpenRC; use runcmd or a systemd unit"
	k3sEnvHint = "Muster writes K3s's unit; move the variables to k3s.env and k3s-agent.env"
)

// unreadFiles maps files and directories that other distributions read to what replaces them.
var unreadFiles = map[string]string{
	"/var/lib/connman": "it has no ConnMan; configure systemd-networkd (see docs/guides/networking.md)",
	"/etc/conf.d":      openRCHint, "/etc/local.d": openRCHint,
	"/etc/default/k3s": k3sEnvHint, "/etc/sysconfig/k3s": k3sEnvHint, "/etc/systemd/system/k3s.service.env": k3sEnvHint,
}

// describeUnreadFile returns why nothing reads a file, or "" if something may.
func (l linter) describeUnreadFile(name string) string {
	dir := path.Dir(name)
	network := strings.TrimSuffix(dir, ".d")
	extendsNetwork := strings.HasSuffix(dir, ".network.d") && !strings.HasPrefix(path.Base(dir), "80-muster-")
	switch {
	case strings.Contains(l.commands, name):
		return ""
	case extendsNetwork && !slices.Contains(l.files, network):
		return "the file that it extends does not exist; put it in 80-muster-ethernet.network.d"
	}
	return cmp.Or(unreadFiles[name], unreadFiles[dir])
}

func runsUnderSystemd(stage string) bool {
	return !strings.HasPrefix(stage, "rootfs") && !strings.HasPrefix(stage, "initramfs")
}

var enablePattern = regexp.MustCompile(`systemctl enable (\w[\w@-]*)`)

// checkEnabled warns about a unit that a late stage enables and nothing starts. prefix makes each entry a command.
func (l linter) checkEnabled(keyPath string, list *tree.Node, prefix string) {
	forEachEntry(keyPath, list, func(keyPath string, e tree.Entry) {
		match := enablePattern.FindStringSubmatch(prefix + e.Value.Text)
		if match == nil || strings.Contains(e.Value.Text, "--now") {
			return
		}
		if !regexp.MustCompile(`(?m)(^|start .*)` + match[1]).MatchString(l.commands) {
			l.Warnf(e.Value.Origin, keyPath, "does not start the unit: systemd has already chosen this boot's units, and "+
				"the next boot resets /etc; use systemctl enable --now, or the initramfs stage")
		}
	})
}

var (
	// lanPattern matches a systemd.network(5) file for the interfaces on which the image enables DHCP.
	lanPattern = regexp.MustCompile(`(?m)^(Name=(en|eth|wl)|MACAddress=|Type=wlan)`)
	// staticLANPattern matches a file with a static address and a gateway.
	staticLANPattern = regexp.MustCompile(`(?ms)^Address *=.*^Gateway *=`)
)

// checkNetworkFile warns about the mistakes with which a canary stays healthy.
func (l linter) checkNetworkFile(keyPath string, name, content *tree.Node) {
	base := path.Base(name.Text)
	if base > "80-muster-" && !strings.HasPrefix(base, "80-muster-") && lanPattern.MatchString(content.Text) {
		l.Warnf(name.Origin, keyPath+".path", "has no effect: the image's 80-muster-*.network takes precedence; start the "+
			"file name with a lower number")
	}
	if l.isShared && staticLANPattern.MatchString(content.Text) && !strings.Contains(content.Text, "MACAddress") {
		l.Warnf(content.Origin, keyPath+".content", "assigns the same address to every machine with this configuration; "+
			"add `node: HOSTNAME` to the step, or MACAddress= under [Match]")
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

// checkWritable warns about entries of n whose path, the value of key, is read-only.
func (l linter) checkWritable(keyPath string, n *tree.Node, key string) {
	forEachEntry(keyPath, n, func(keyPath string, e tree.Entry) {
		if target := e.Value.Get(key); target != nil && l.writable.isReadOnly(target.Text) {
			l.Warnf(target.Origin, keyPath+"."+key, "is on the read-only root file system; use /usr/local/bin for "+
				"binaries, and /usr/local or install.bind_mounts for data")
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

// IsMusterLayout reports whether a layout refers to the partitions of the system disk.
func IsMusterLayout(l schema.Layout) bool {
	const ours = "COS_"
	return (l.Device != nil && strings.HasPrefix(l.Device.Label, ours)) ||
		slices.ContainsFunc(l.Parts, func(p schema.Partition) bool { return strings.HasPrefix(p.FSLabel, ours) })
}
