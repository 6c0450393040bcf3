package steps

import (
	"cmp"
	"fmt"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"

	"github.com/muster-edge/muster/internal/config/tree"
)

// Harm warns of steps that run as they are written, and cost the machine its site, its network or its data. It says
// only what the configuration alone can tell. shared: several machines get the configuration.
func Harm(r *tree.Report, s Stages, shared bool) {
	steps, _ := s.Steps() // Check refuses what cannot be read
	root, h := s.Root, harm{r, steps, s.Hardened(), placesOf(steps), allCommands(steps)}
	h.lines("runcmd", root.Get("runcmd"), false)
	h.files("write_files", root.Get("write_files"), shared, !reloads(root.Get("runcmd")))
	h.afterSystemd("write_files", root.Get("write_files"))
	h.places("write_files", root.Get("write_files"), "path")
	h.people("users", root.Get("users"))
	h.sshd("write_files", root.Get("write_files"))
	stages := root.Get("stages")
	if stages == nil {
		return
	}
	for _, stage := range stages.Entries {
		if kind, _ := KindOf(stage.Key); kind.When == "" {
			continue
		}
		for i, step := range stage.Value.Items {
			where := fmt.Sprintf("stages.%s[%d].", tree.ShowKey(stage.Key), i)
			asked := step.Get("if") != nil || step.Get("if_files") != nil
			h.lines(where+"commands", step.Get("commands"), asked)
			for _, what := range []string{"mask", "disable"} {
				for _, unit := range entriesOf(step.Get("systemctl").Get(what)) {
					if ownUnit.MatchString(unit.Text) {
						r.WarnOfEnd(unit.Origin, where+"systemctl."+what, "%s", endsMuster)
					}
				}
			}
			h.layout(where+"layout", step.Get("layout"), asked)
			h.dns(where+"dns", step.Get("dns"))
			for _, key := range []string{"files", "directories", "downloads"} {
				h.places(where+key, step.Get(key), "path")
			}
			h.people(where+"users", step.Get("users"))
			h.sshd(where+"files", step.Get("files"))
			name, _, _ := strings.Cut(stage.Key, ".")
			if name != "rootfs" && name != "initramfs" {
				h.afterSystemd(where+"files", step.Get("files"))
			}
			late := !slices.Contains([]string{"rootfs", "initramfs", "fs"}, name) && !reloads(step.Get("commands"))
			h.files(where+"files", step.Get("files"), shared && !asked && step.Get("node") == nil, late)
		}
	}
}

type harm struct {
	*tree.Report
	stages   map[string][]schema.Stage
	hardened bool // SSH takes no password
	writable places
	commands string // all that the configuration runs
}

const (
	endsMuster = "switches a part of Muster off: the machine leaves its site"
	// ownUnits are those without which a machine is no node, or does not do what its configuration says.
	ownUnits = `(muster|muster-health|cos-setup-\w+)(\.service|\.timer)?( |$)`
)

var ownUnit = regexp.MustCompile(`^` + ownUnits)

const onceAlone = ": a step with a condition (if, if_files) can do it once"

// harmful are commands, most by their beginnings, and what they do.
var harmful = []struct {
	command *regexp.Regexp
	does    string
	once    bool // it does no harm in a script, or in a step with a condition
}{
	{
		regexp.MustCompile(`^(systemctl )?(reboot|poweroff|halt|shutdown)( [^|&;]*)?$`),
		"restarts the machine with each start" + onceAlone, true,
	},
	{regexp.MustCompile(`^systemctl (--now )?(mask|disable) (--now )?` + ownUnits), endsMuster, false},
	{
		regexp.MustCompile(`^(apt|apt-get|dnf|yum|zypper|apk|pacman|snap)( -\S+)* (install|add|update|upgrade|-S)`),
		"cannot install anything: " + IntoImage, false,
	},
	{
		regexp.MustCompile(`\bget\.k3s\.io\b`),
		"installs another K3s beside that of the image, which the blocks k3s and k3s-agent set up", false,
	},
	{
		regexp.MustCompile(`^(kairos-agent|elemental)\b`),
		"calls a program of Kairos's; `muster --help` has what stands in for it", false,
	},
	{regexp.MustCompile(`^(read|passwd|vi|vim|nano) \S+$`), "finds no terminal to read from", false},
}

// lines looks at the lines of a list of commands. asked: the step has a condition.
func (h harm) lines(where string, list *tree.Node, asked bool) {
	for i, item := range entriesOf(list) {
		text := item.Text
		for _, word := range item.Items {
			text += word.Text + " "
		}
		lines := strings.Split(strings.TrimSpace(text), "\n")
		for _, line := range lines {
			line = strings.TrimPrefix(strings.TrimSpace(line), "sudo ")
			for _, bad := range harmful {
				if bad.command.MatchString(line) && !(bad.once && (asked || len(lines) > 1)) {
					warn := h.Warn
					if bad.once || bad.does == endsMuster {
						warn = h.WarnOfEnd
					}
					warn(item.Origin, fmt.Sprintf("%s[%d]", where, i), "%s", bad.does)
				}
			}
		}
	}
}

// dns looks at a resolv.conf. On our image that is a link to a file of systemd-resolved's, which is not there yet in the
// initramfs, is written anew later, and is not asked by programs that use glibc.
func (h harm) dns(where string, n *tree.Node) {
	if n == nil || n.Get("nameservers") == nil {
		return
	}
	if file := n.Get("path"); file == nil || path.Clean(file.Text) == "/etc/resolv.conf" {
		h.Warn(n.Origin, where, "has no effect on our image, whose systemd-resolved takes name servers from the network: "+
			"docs/networks.md has a file that names them")
	}
}

// people looks at users, whom a step has by name and cloud-init in a list.
func (h harm) people(where string, users *tree.Node) {
	h.places(where, users, "homedir")
	eachOf(where, users, func(where string, e tree.Entry) {
		name, at := e.Key, e.Origin
		if listed := e.Value.Get("name"); users.Kind == tree.List && listed != nil {
			name, at = listed.Text, listed.Origin
		}
		if slices.Contains(strings.Fields(systemPeople), name) {
			h.Warn(at, where, "cannot log in: the image has a service of this name, whose user has no shell; choose another name")
		}
	})
}

// places looks at where the entries of n are to be written, which their key says.
func (h harm) places(where string, n *tree.Node, key string) {
	eachOf(where, n, func(where string, e tree.Entry) {
		if place := e.Value.Get(key); place != nil && h.writable.lack(place.Text) {
			h.Warn(place.Origin, where+"."+key, "cannot be written: the image is read-only there; "+
				"programs go to /usr/local/bin, data to /usr/local or /opt, configurations to /oem")
		}
	})
}

// eachOf looks at the entries of a list or a map, and says where each is. Those of a list have no key.
func eachOf(where string, n *tree.Node, look func(where string, e tree.Entry)) {
	for i, item := range entriesOf(n) {
		look(fmt.Sprintf("%s[%d]", where, i), tree.Entry{Value: item})
	}
	if n != nil && n.Kind == tree.Map {
		for _, e := range n.Entries {
			look(where+"."+tree.ShowKey(e.Key), e)
		}
	}
}

func (h harm) layout(where string, n *tree.Node, asked bool) {
	var layout schema.Layout
	if n == nil || n.YAML().Decode(&layout) != nil {
		return
	}
	if ofMuster(layout) {
		h.Warn(n.Origin, where, "has no effect: Muster makes its own partitions, which grow with the disk")
	} else if layout.Device != nil && layout.Device.InitDisk && !asked {
		h.Warn(n.Origin, where, "empties the disk with each start%s", onceAlone)
	}
}

// readAtStart are files and folders that systemd reads once in a start, and the programs that read them again.
var readAtStart = map[string]string{
	"/etc/sysctl.conf": "sysctl", "/etc/sysctl.d": "sysctl", "/etc/modules-load.d": "mod", "/etc/tmpfiles.d": "tmpfiles",
	"/etc/fstab": "mount",
}

// afterSystemd looks at files that are written when systemd has read them. They do not outlive the start, so that no later
// one has them, either.
func (h harm) afterSystemd(where string, list *tree.Node) {
	for i, item := range entriesOf(list) {
		place := item.Get("path")
		if place == nil {
			continue
		}
		again := cmp.Or(readAtStart[path.Clean(place.Text)], readAtStart[path.Dir(place.Text)])
		if again != "" && !strings.Contains(h.commands, again) {
			h.Warn(place.Origin, fmt.Sprintf("%s[%d].path", where, i), "has no effect: systemd reads such files before this "+
				"stage, and the next start begins without the file: write it in stage initramfs")
		}
	}
}

// reloads tells whether commands have systemd-networkd read its files once more.
func reloads(commands *tree.Node) bool {
	return slices.ContainsFunc(entriesOf(commands), func(n *tree.Node) bool { return strings.Contains(n.Text, "network") })
}

// imagesNetwork gives every Ethernet card its address by DHCP. systemd-networkd takes the first file that fits a card.
const imagesNetwork = "80-muster-ethernet.network"

var ethernet = regexp.MustCompile(`(?m)^(Name=e(n|th)|MACAddress=)`)

// files looks at those for systemd-networkd. late: it has started when they are written.
func (h harm) files(where string, list *tree.Node, shared, late bool) {
	for i, item := range entriesOf(list) {
		name, content := item.Get("path"), item.Get("content")
		if name == nil || content == nil || path.Dir(name.Text) != "/etc/systemd/network" ||
			path.Ext(name.Text) != ".network" {
			continue
		}
		if path.Base(name.Text) > imagesNetwork && ethernet.MatchString(content.Text) {
			h.Warn(name.Origin, fmt.Sprintf("%s[%d].path", where, i), "has no effect: the image's %s comes first; "+
				"begin the name with a lower number", imagesNetwork)
		} else if late {
			h.Warn(name.Origin, fmt.Sprintf("%s[%d].path", where, i), "counts from the machine's second start on, "+
				"for its cards have addresses by then: write the file in stage initramfs")
		}
		if mistake := networkMistake(content.Text, shared); mistake != "" {
			h.Warn(content.Origin, fmt.Sprintf("%s[%d].content", where, i), "%s", mistake)
		}
	}
}

// networkMistake says what is wrong with a file of systemd-networkd's (systemd.network(5)), "" if the file cannot tell.
// shared: several machines get it.
func networkMistake(text string, shared bool) string {
	said := map[string][]string{}
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(line, "=")
		key = strings.TrimSpace(key)
		said[key] = append(said[key], strings.Fields(value)...)
	}
	on := func(key string) bool { // what is neither yes nor no says more, as in DHCP=ipv4
		return slices.ContainsFunc(said[key], func(value string) bool {
			yes, is := tree.Switch(value)
			return yes || !is
		})
	}
	if on("Unmanaged") && slices.ContainsFunc(said["Name"], everyCard.MatchString) {
		return "takes the network from all cards: Unmanaged=yes leaves them without an address"
	}
	var networks []netip.Prefix
	for _, address := range said["Address"] {
		if network, err := netip.ParsePrefix(address); err == nil {
			networks = append(networks, network)
		}
	}
	for _, text := range said["Gateway"] {
		gateway, err := netip.ParseAddr(text)
		within := func(p netip.Prefix) bool { return p.Contains(gateway) || p.Addr().Is4() != gateway.Is4() }
		if err != nil || len(networks) == 0 || gateway.IsLinkLocalUnicast() || said["GatewayOnLink"] != nil {
			continue
		}
		if !on("DHCP") && !slices.ContainsFunc(networks, within) { // DHCP may add the gateway's network
			return fmt.Sprintf("has a gateway that no network of its addresses holds: %s", gateway)
		}
		if shared && said["MACAddress"] == nil && said["PermanentMACAddress"] == nil {
			return fmt.Sprintf("gives one address, %s, to each machine that gets this configuration: "+
				"add `node: HOSTNAME` to the step, or MACAddress= below [Match]", networks[0].Addr())
		}
	}
	return ""
}

// everyCard is a pattern for names that the cards of any machine have.
var everyCard = regexp.MustCompile(`^(\*|e[nt]?[a-z]*\*)$`)
