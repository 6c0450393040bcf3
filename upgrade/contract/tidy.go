package contract

import (
	"archive/tar"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/upgrade/image"
)

// Note is something in a tree that a machine does not have as it is there. It keeps nobody from booting the tree.
type Note struct {
	Path string
	Text string
	// Skipped says that nobody knows whether the image would come up, as far as this goes.
	Skipped bool

	fixes []image.Change // what a slot has in its place; none: the machine hides it by itself
}

// String is for a terminal: names in an image may be anything.
func (n Note) String() string { return sanitize.Line(n.Path + ": " + n.Text) }

// Notes returns what Tidy would put right in the tree at root, and what a machine hides of it. It changes nothing.
func Notes(root string) ([]Note, error) {
	r, err := openRootDir(root)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return slices.Concat(
		rootDirNotes(r), runtimeLinkNotes(r), machineFileNotes(r), sshKeyNotes(r), storageNameNotes(r),
		suspectedIdentityNotes(r), resolverNotes(r), hostsNotes(r), fstabNotes(r), selinuxNotes(r), networkNotes(r),
		firewallNotes(r), hiddenFileNotes(r),
	), nil
}

// Tidy puts right in a tree what a build or another machine left there, as far as it harms a machine that boots from it
// and there is only one right answer. What a person has to decide, Check names. It returns the notes on the tree.
//
// Tidy adds the files that it writes to sums, unless sums is nil.
func Tidy(root string, sums image.Sums) ([]Note, error) {
	notes, err := Notes(root)
	if err != nil {
		return nil, err
	}
	for _, n := range notes {
		if err := image.Patch(root, sums, n.fixes...); err != nil {
			return nil, fmt.Errorf("tidy %s: %w", n.Path, err)
		}
	}
	return notes, nil
}

func newNote(name, text string, fixes ...image.Change) Note {
	return Note{Path: "/" + name, Text: text, fixes: fixes}
}

func removeChange(name string) image.Change {
	return image.Change{Header: tar.Header{Name: name}, Remove: true}
}

func fileChange(name, text string) image.Change {
	return image.Change{Header: tar.Header{Name: name, Typeflag: tar.TypeReg, Mode: 0o644}, Content: text}
}

// unitChanges is a unit that a slot starts by itself, before what target stands for is reached.
func unitChanges(name, target, text string) []image.Change {
	return []image.Change{
		fileChange(path.Join(unitDir, name), text), linkChange(path.Join(unitDir, target+".wants", name), "../"+name),
	}
}

func linkChange(name, target string) image.Change {
	return image.Change{Header: tar.Header{Name: name, Typeflag: tar.TypeSymlink, Linkname: target}}
}

// runtimeLinkNotes looks for folders in the place of links to /run, as a layer with a file in /var/run brings them. Half of a
// system's programs would look for sockets in one place, and half in the other.
func runtimeLinkNotes(r *rootDir) (notes []Note) {
	for _, link := range []struct{ name, target string }{{"var/run", "/run"}, {"var/lock", "/run/lock"}} {
		if st, err := r.Lstat(link.name); err == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR {
			notes = append(notes, newNote(link.name,
				"is a folder; in a slot it is a link to "+link.target+", where services look",
				linkChange(link.name, link.target)))
		}
	}
	return notes
}

// rootDirNotes looks at the root folder, which is its maker's alone when mktemp made it.
func rootDirNotes(r *rootDir) []Note {
	st, err := r.Stat("")
	if err != nil || (st.Mode&0o055 == 0o055 && st.Uid == 0) {
		return nil
	}
	text := fmt.Sprintf("is %#o and belongs to user %d, which keeps services from starting; in a slot it is 0755, and root's",
		st.Mode&0o7777, st.Uid)
	return []Note{newNote("", text, image.Change{Header: tar.Header{Typeflag: tar.TypeDir, Mode: 0o755}})}
}

const (
	resolvConf = "etc/resolv.conf"
	// stubResolver is where systemd-resolved says that it is to be asked.
	stubResolver = "../run/systemd/resolve/stub-resolv.conf"
)

// resolvers write files in /run that /etc/resolv.conf may be a link to.
var resolvers = []struct{ in, binary string }{
	{"run/systemd/resolve/", "usr/lib/systemd/systemd-resolved"},
	{"run/resolvconf/", "sbin/resolvconf"},
	{"run/NetworkManager/", "usr/sbin/NetworkManager"},
	{"run/connman/", "usr/sbin/connmand"},
}

// dhcpClients write a resolv.conf that is no link.
var dhcpClients = []string{
	"sbin/dhclient", "sbin/dhcpcd", "sbin/udhcpc", "sbin/resolvconf", "usr/sbin/NetworkManager", "usr/sbin/connmand",
	"usr/sbin/wicked",
}

// resolverNotes looks for a resolv.conf that nobody will ever fill: `docker build` mounts its own over that of the image,
// and leaves an empty file.
func resolverNotes(r *rootDir) []Note {
	text := "names no server"
	link := r.Readlink(resolvConf)
	if link != "" {
		if !path.IsAbs(link) {
			link = path.Join("/etc", link)
		}
		text = "is a link to " + link + ", which nothing in the image writes"
		target := strings.TrimPrefix(strings.TrimPrefix(path.Clean(link), "/"), "var/") // /var/run is /run
		for _, by := range resolvers {
			if strings.HasPrefix(target, by.in) && r.checkExecutable(by.binary) == nil {
				return nil
			}
		}
	}
	for line := range strings.Lines(string(r.read(resolvConf))) {
		const inContainers = "127.0.0.11" // Docker's own
		if f := strings.Fields(line); len(f) > 1 && f[0] == "nameserver" && f[1] != inContainers {
			return nil
		}
	}
	if isUnitEnabled(r, "systemd-resolved.service", unitDir, "etc/systemd/system") {
		return []Note{newNote(resolvConf, text+"; in a slot it leads to systemd-resolved",
			linkChange(resolvConf, stubResolver))}
	}
	var fixes []image.Change
	if link != "" {
		text += "; in a slot it is an empty file"
		fixes = append(fixes, fileChange(resolvConf, ""))
	}
	if !slices.ContainsFunc(dhcpClients, func(exe string) bool { return r.checkExecutable(exe) == nil }) {
		text += "; nothing in the image writes one, so that a machine finds no name: enable systemd-resolved"
	} else if link == "" {
		return nil // one of them fills it
	}
	return []Note{newNote(resolvConf, text, fixes...)}
}

func hostsNotes(r *rootDir) []Note {
	const name, lines = "etc/hosts", "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n"
	text := string(r.read(name))
	if slices.Contains(strings.Fields(text), "localhost") {
		return nil
	}
	return []Note{newNote(name, "does not know localhost; in a slot it does", fileChange(name, text+lines))}
}

// selinuxNotes looks at SELinux: a container image has no labels, a slot cannot be given any, and nothing may start without.
func selinuxNotes(r *rootDir) []Note {
	const config, enforcing = "etc/selinux/config", "SELINUX=enforcing"
	text := string(r.read(config))
	if !slices.Contains(strings.Fields(text), enforcing) || hasSELinuxLabel(r, "usr/lib/systemd/systemd") {
		return nil
	}
	permissive := fileChange(config, strings.ReplaceAll(text, enforcing, "SELINUX=permissive"))
	return []Note{newNote(config,
		"is enforcing, and the image has no labels: nothing could start; in a slot it is permissive", permissive)}
}

func hasSELinuxLabel(r *rootDir, name string) bool {
	f, err := r.Open(name)
	if err != nil {
		return false
	}
	defer f.Close()
	n, err := unix.Fgetxattr(int(f.Fd()), "security.selinux", nil)
	return err == nil && n > 0
}

// networkUnits are the services of which one brings up the network. netplan starts one when the machine boots.
var networkUnits = []string{
	"systemd-networkd.service", "NetworkManager.service", "networking.service", "dhcpcd.service", "connman.service",
	"wicked.service",
}

func networkNotes(r *rootDir) []Note {
	starts := func(unit string) bool { return isUnitEnabled(r, unit, unitDir, "etc/systemd/system") }
	if r.checkExecutable("usr/lib/systemd/systemd") != nil || r.checkExecutable("usr/sbin/netplan") == nil ||
		slices.ContainsFunc(networkUnits, starts) {
		return nicNotes(r)
	}
	return append(nicNotes(r),
		newNote(unitDir, "nothing starts the network: enable systemd-networkd, NetworkManager or another"))
}

// networkFiles say which cards get an address, each kind with what matches all of them there. ifupdown has nothing that
// does: a pattern finds the cards that are there when it starts, and none that comes later.
var networkFiles = []struct{ in, remedy string }{
	{"etc/network/interfaces", ""},
	{"etc/network/interfaces.d", ""},
	{"etc/systemd/network", "write `Name=en* eth*`, or "},
	{"etc/netplan", "write `match: {name: \"e*\"}`, or "},
	{"etc/NetworkManager/system-connections", "write no interface-name, or "},
}

var (
	legacyNICPattern  = regexp.MustCompile(`(?m)^[^#\n]*\b(eth\d+)\b`)
	macAddressPattern = regexp.MustCompile(`(?mi)^[^#\n]*(?:mac-?address|hwaddress(?: ether)?)\s*[=: ]\s*"?` +
		`((?:[0-9a-f]{2}:){5}[0-9a-f]{2})`)
	wildcardNICPattern    = regexp.MustCompile(`(?m)^[^#\n]*(\ben\*|[\s=/"']e?\*)`)
	predictableNICPattern = regexp.MustCompile(`(?m)^[^#\n]*\ben[opsx]`)
)

// nicNotes looks for a network that is for eth0 alone. Machines start with names that say where a card is (net.ifnames=1),
// so that they stay the same when a card is added.
func nicNotes(r *rootDir) (notes []Note) {
	for _, kind := range networkFiles {
		text := r.readAll(kind.in)
		if wildcardNICPattern.Match(text) {
			continue
		}
		if address := macAddressPattern.FindSubmatch(text); address != nil {
			notes = append(notes, newNote(kind.in, fmt.Sprintf("is for the card %s, and no other machine has that: "+
				"they would have no network; %sdelete it", address[1], kind.remedy)))
		} else if nic := legacyNICPattern.FindSubmatch(text); nic != nil && !predictableNICPattern.Match(text) {
			notes = append(notes, newNote(kind.in, fmt.Sprintf("is for %s, and most machines call their first card "+
				"enp1s0 or the like: they would have no network; %sinstall with --cmdline net.ifnames=0", nic[1], kind.remedy)))
		}
	}
	return notes
}

// firewallNotes looks for one that starts with the machine and knows nothing of the mesh.
func firewallNotes(r *rootDir) (notes []Note) {
	for _, f := range blockingFirewalls(r) {
		notes = append(notes, newNote(f.configPath, "keeps other machines out: open 4847 (TCP and UDP) and 51820 (UDP), "+
			"and let all in that comes by muster0, or disable "+f.unit))
	}
	return notes
}

// hiddenFileNotes is what lies where a machine mounts its own disk.
func hiddenFileNotes(r *rootDir) (notes []Note) {
	for _, over := range []struct{ dir, remedy string }{
		{"usr/local", "install to /usr"},
		{"oem", "a cloud-config is given with --config"},
	} {
		if first, n := countFiles(r, over.dir); n > 0 {
			text := fmt.Sprintf("is hidden on a machine, which has its own disk on /%s (%d files); %s",
				over.dir, n, over.remedy)
			notes = append(notes, newNote(first, text))
		}
	}
	return notes
}

// countFiles returns the first file below a folder, and how many there are. Links do not count: Debian
// has some in /usr/local.
func countFiles(r *rootDir, dir string) (first string, n int) {
	names := r.list(dir)
	slices.Sort(names)
	for _, name := range names {
		at := path.Join(dir, name)
		st, err := r.Lstat(at)
		if err != nil {
			continue
		}
		below, more := at, 1
		switch st.Mode & unix.S_IFMT {
		case unix.S_IFLNK:
			continue
		case unix.S_IFDIR:
			below, more = countFiles(r, at)
		}
		if n == 0 {
			first = below
		}
		n += more
	}
	return first, n
}
