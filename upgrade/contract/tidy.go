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

// Note describes a problem in a tree that does not prevent it from booting.
type Note struct {
	Path string
	Text string

	fixes []image.Change // changes to apply in a slot; may be empty
}

// String returns the note sanitized for a terminal, because file names in an image are untrusted.
func (n Note) String() string { return sanitize.Line(n.Path + ": " + n.Text) }

// Notes returns the non-fatal problems of the tree at root, including those that Tidy would fix. It does not modify the
// tree.
func Notes(root string) ([]Note, error) {
	r, err := openRootDir(root)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	return slices.Concat(
		rootDirNotes(r), runtimeLinkNotes(r), machineFileNotes(r), sshKeyNotes(r), storageNameNotes(r),
		suspectedIdentityNotes(r), resolverNotes(r), hostsNotes(r), fstabNotes(r), selinuxNotes(r), networkNotes(r),
		firewallNotes(r), hiddenFileNotes(r), policyModuleNotes(r),
	), nil
}

// Tidy fixes harmful leftovers of a build or another machine, where there is only one correct fix. Check reports those
// that need a user's decision. Tidy returns the tree's notes, and adds the files that it writes to sums unless sums is
// nil.
func Tidy(root string, sums image.Sums) ([]Note, error) {
	notes, err := Notes(root)
	if err != nil {
		return nil, err
	}
	for _, n := range notes {
		if err := image.Patch(root, sums, n.fixes...); err != nil {
			return nil, fmt.Errorf("clean up %s: %w", n.Path, err)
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

// unitChanges returns the changes that install a unit and enable it for target.
func unitChanges(name, target, text string) []image.Change {
	return []image.Change{
		fileChange(path.Join(unitDir, name), text), linkChange(path.Join(unitDir, target+".wants", name), "../"+name),
	}
}

func linkChange(name, target string) image.Change {
	return image.Change{Header: tar.Header{Name: name, Typeflag: tar.TypeSymlink, Linkname: target}}
}

// runtimeLinkNotes finds directories that have replaced links to /run, as happens when a layer has a file in /var/run.
// Services would then disagree about the location of sockets.
func runtimeLinkNotes(r *rootDir) (notes []Note) {
	for _, link := range []struct{ name, target string }{{"var/run", "/run"}, {"var/lock", "/run/lock"}} {
		if st, err := r.Lstat(link.name); err == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR {
			notes = append(notes, newNote(link.name,
				"is a directory; it will be replaced with a symlink to "+link.target+", which services expect",
				linkChange(link.name, link.target)))
		}
	}
	return notes
}

// rootDirNotes checks the owner and mode of the root directory, which is private if mktemp created it.
func rootDirNotes(r *rootDir) []Note {
	st, err := r.Stat("")
	if err != nil || (st.Mode&0o055 == 0o055 && st.Uid == 0) {
		return nil
	}
	text := fmt.Sprintf("has mode %#o and owner UID %d, which prevents services from starting; it will be set to "+
		"0755 and root",
		st.Mode&0o7777, st.Uid)
	return []Note{newNote("", text, image.Change{Header: tar.Header{Typeflag: tar.TypeDir, Mode: 0o755}})}
}

const (
	resolvConf = "etc/resolv.conf"
	// stubResolver is the resolv.conf that points to systemd-resolved.
	stubResolver = "../run/systemd/resolve/stub-resolv.conf"
)

// resolvers write files in /run that /etc/resolv.conf may be a link to.
var resolvers = []struct{ in, binary string }{
	{"run/systemd/resolve/", "usr/lib/systemd/systemd-resolved"},
	{"run/resolvconf/", "sbin/resolvconf"},
	{"run/NetworkManager/", "usr/sbin/NetworkManager"},
	{"run/connman/", "usr/sbin/connmand"},
}

// dhcpClients write resolv.conf as a regular file.
var dhcpClients = []string{
	"sbin/dhclient", "sbin/dhcpcd", "sbin/udhcpc", "sbin/resolvconf", "usr/sbin/NetworkManager", "usr/sbin/connmand",
	"usr/sbin/wicked",
}

// resolverNotes detects a resolv.conf that nothing will populate. `docker build` mounts its own over the image's, and
// leaves an empty file.
func resolverNotes(r *rootDir) []Note {
	text := "lists no DNS server"
	link := r.Readlink(resolvConf)
	if link != "" {
		if !path.IsAbs(link) {
			link = path.Join("/etc", link)
		}
		text = "is a symlink to " + link + ", which nothing in the image creates"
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
		return []Note{newNote(resolvConf, text+"; it will be linked to systemd-resolved",
			linkChange(resolvConf, stubResolver))}
	}
	var fixes []image.Change
	if link != "" {
		text += "; it will be replaced with an empty file"
		fixes = append(fixes, fileChange(resolvConf, ""))
	}
	if !slices.ContainsFunc(dhcpClients, func(exe string) bool { return r.checkExecutable(exe) == nil }) {
		text += "; nothing in the image configures DNS, so name resolution will fail. Enable systemd-resolved"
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
	return []Note{newNote(name, "has no entry for localhost; one will be added", fileChange(name, text+lines))}
}

// selinuxNotes makes SELinux permissive if the image has no labels. A slot cannot be relabelled, so nothing would start
// in enforcing mode.
func selinuxNotes(r *rootDir) []Note {
	const config, enforcing = "etc/selinux/config", "SELINUX=enforcing"
	text := string(r.read(config))
	if !slices.Contains(strings.Fields(text), enforcing) || hasSELinuxLabel(r, "usr/lib/systemd/systemd") {
		return nil
	}
	permissive := fileChange(config, strings.ReplaceAll(text, enforcing, "SELINUX=permissive"))
	return []Note{newNote(config,
		"sets enforcing mode, but the image has no SELinux labels, so nothing could start; "+
			"it will be set to permissive", permissive)}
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

// networkUnits are the services that can bring up the network. netplan enables one of them at boot.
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
		newNote(unitDir, "no network service is enabled; enable one, such as systemd-networkd or NetworkManager"))
}

// networkFiles are the network configuration files, each with its syntax for matching all NICs. ifupdown has none: its
// patterns miss NICs that appear after it starts.
var networkFiles = []struct{ in, remedy string }{
	{"etc/network/interfaces", ""},
	{"etc/network/interfaces.d", ""},
	{"etc/systemd/network", "use `Name=en* eth*`, or "},
	{"etc/netplan", "use `match: {name: \"e*\"}`, or "},
	{"etc/NetworkManager/system-connections", "omit interface-name, or "},
}

var (
	legacyNICPattern  = regexp.MustCompile(`(?m)^[^#\n]*\b(eth\d+)\b`)
	macAddressPattern = regexp.MustCompile(`(?mi)^[^#\n]*(?:mac-?address|hwaddress(?: ether)?)\s*[=: ]\s*"?` +
		`((?:[0-9a-f]{2}:){5}[0-9a-f]{2})`)
	wildcardNICPattern    = regexp.MustCompile(`(?m)^[^#\n]*(\ben\*|[\s=/"']e?\*)`)
	predictableNICPattern = regexp.MustCompile(`(?m)^[^#\n]*\ben[opsx]`)
)

// nicNotes detects a network configuration that matches only eth0 or one MAC address. Machines boot with predictable
// interface names (net.ifnames=1), which remain stable when a NIC is added.
func nicNotes(r *rootDir) (notes []Note) {
	for _, kind := range networkFiles {
		text := r.readAll(kind.in)
		if wildcardNICPattern.Match(text) {
			continue
		}
		if address := macAddressPattern.FindSubmatch(text); address != nil {
			notes = append(notes, newNote(kind.in, fmt.Sprintf("matches only the MAC address %s, so other machines "+
				"would have no network; %sdelete it", address[1], kind.remedy)))
		} else if nic := legacyNICPattern.FindSubmatch(text); nic != nil && !predictableNICPattern.Match(text) {
			notes = append(notes, newNote(kind.in, fmt.Sprintf("matches only %s, so machines with predictable "+
				"interface names such as enp1s0 would have no network; %sinstall with --cmdline net.ifnames=0",
				nic[1], kind.remedy)))
		}
	}
	return notes
}

// firewallNotes reports enabled firewalls that would block the mesh.
func firewallNotes(r *rootDir) (notes []Note) {
	for _, f := range blockingFirewalls(r) {
		notes = append(notes, newNote(f.configPath, "blocks other nodes; open ports 4847 (TCP and UDP) and 51820 "+
			"(UDP) and allow all traffic on muster0, or disable "+f.unit))
	}
	return notes
}

// hiddenFileNotes reports files that the machine's own mounts will hide.
func hiddenFileNotes(r *rootDir) (notes []Note) {
	for _, over := range []struct{ dir, remedy string }{
		{"usr/local", "install to /usr instead"},
		{"oem", "pass a cloud-config with --config instead"},
	} {
		if first, n := countFiles(r, over.dir); n > 0 {
			text := fmt.Sprintf("will be hidden by the partition mounted on /%s (%d files); %s",
				over.dir, n, over.remedy)
			notes = append(notes, newNote(first, text))
		}
	}
	return notes
}

// countFiles returns the first file below dir and the number of files. It ignores links, because Debian has some in
// /usr/local.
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
