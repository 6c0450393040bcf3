package contract

import (
	"bytes"
	_ "embed"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/upgrade/image"
)

// ofOneMachine is what every machine has for itself, and what only a container has. Whose program makes it anew has its
// folder among the persistent ones (package boot): the machine makes it once, and keeps it over upgrades.
var ofOneMachine = []struct{ path, why string }{
	{".dockerenv", "systemd would take the machine for a container"},
	{"etc/hostname", "all machines would have one name; `hostname` in the cloud-config names them"},
	{"etc/machine-id", "each machine has its own"},
	{"var/lib/dbus/machine-id", "each machine has its own"},
	{"etc/rancher/node", "it is the password of one Kubernetes node"},
	{"var/lib/rancher/k3s/server/db", "it is the datastore of a cluster that exists"},
	{"var/lib/NetworkManager/secret_key", "all machines would make the same addresses"},
	{"var/lib/systemd/random-seed", "all machines would start with the same random numbers"},
	{"var/lib/systemd/credential.secret", "all machines would have one key"},
	{"etc/netbird/config.json", ownIdentity},
	{"etc/salt/minion_id", "all machines would have one name; it follows from the host name"},
	{"etc/salt/pki/minion/minion.pem", ownIdentity},
	{"etc/salt/pki/minion/minion.pub", ownIdentity},
	{"var/lib/netbird/default.json", ownIdentity},
	{"var/lib/netdata/registry/netdata.public.unique.id", ownIdentity},
	{"var/lib/tailscale/tailscaled.state", ownIdentity},
	{"var/lib/teleport/host_uuid", ownIdentity},
	{"var/lib/zerotier-one/identity.public", ownIdentity},
	{"var/lib/zerotier-one/identity.secret", ownIdentity},
}

const ownIdentity = "each machine makes its own identity"

var netbirdKey = regexp.MustCompile(`"(PrivateKey|SSHKey)"\s*:\s*"[^"]`)

func belongings(r *rootDir) (notes []Note) {
	for _, b := range ofOneMachine {
		st, err := r.Lstat(b.path)
		if err != nil {
			continue
		}
		instead := without(b.path)
		switch path.Base(b.path) {
		case "hostname":
			if st.Size == 0 {
				continue
			}
		case "machine-id":
			if st.Mode&unix.S_IFMT != unix.S_IFREG || st.Size < 32 { // a link to the other one, or "uninitialized"
				continue
			}
			instead = withText(b.path, "")
		case "config.json", "default.json": // NetBird's, which also name its server
			if !netbirdKey.Match(r.read(b.path)) {
				continue
			}
		}
		notes = append(notes, note(b.path, "is left out of a slot: "+b.why, instead))
	}
	return notes
}

const (
	sshKeysUnit = "muster-ssh-keys.service"
	// Distributions make the keys when the package is installed, and sshd does not start without.
	sshKeysText = `[Unit]
Description=SSH host keys of this machine
RequiresMountsFor=/etc/ssh
Before=ssh.service sshd.service
ConditionFileIsExecutable=/usr/bin/ssh-keygen
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/bin/ssh-keygen -A
`
)

func sshKeys(r *rootDir) []Note {
	var instead []image.Change
	for _, name := range r.list("etc/ssh") {
		if strings.HasPrefix(name, "ssh_host_") {
			instead = append(instead, without(path.Join("etc/ssh", name)))
		}
	}
	if instead == nil {
		return nil
	}
	return []Note{note("etc/ssh/ssh_host_*",
		"is left out of a slot: all machines would have the same keys; each makes its own",
		append(instead, withUnit(sshKeysUnit, "multi-user.target", sshKeysText)...)...)}
}

const (
	storageNamesUnit   = "muster-storage-names.service"
	storageNamesScript = "usr/lib/muster/storage-names"
	// Packages make the names when they are installed. Debian's iscsid does not start without, and nvme-cli makes up
	// another one each time. Whatever connects to storage starts after sysinit.target.
	storageNamesText = `[Unit]
Description=Names by which storage knows this machine
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh /%s "/etc/machine-id /sys/class/dmi/id/product_uuid /sys/firmware/devicetree/base/serial-number" %s
`
)

// makeStorageNames is the script that makes them.
//
//go:embed storage-names
var makeStorageNames string

// storageFiles hold the names, for programs that want them.
var storageFiles = []struct{ path, program string }{
	{"etc/iscsi/initiatorname.iscsi", "usr/sbin/iscsid"},
	{"etc/nvme/hostnqn", "usr/sbin/nvme"},
	{"etc/nvme/hostid", "usr/sbin/nvme"},
	{"etc/hostid", ""}, // few systems need one
}

// storageNames looks for the names by which a NAS tells machines apart. With one name for all, the disk of one machine
// is mounted by two.
func storageNames(r *rootDir) (notes []Note) {
	if r.file(path.Join(unitDir, storageNamesUnit)) == nil {
		return nil // a slot
	}
	var files []string
	for _, f := range storageFiles {
		why, instead := "is left out of a slot: storage would take all machines for one", []image.Change{without(f.path)}
		switch text := r.read(f.path); {
		case len(text) == 0 && (f.program == "" || r.executable(f.program) != nil):
			continue
		case len(text) == 0:
			why, instead = "is missing, and /"+f.program+" wants it", nil
		case f.path == "etc/iscsi/initiatorname.iscsi" && !initiator.Match(text): // Debian's GenerateName=yes
			continue
		}
		files = append(files, "/"+f.path)
		notes = append(notes, note(f.path, why+"; each machine has its own, and keeps it", instead...))
	}
	if files == nil {
		return nil
	}
	last := &notes[len(notes)-1]
	last.instead = append(last.instead, withText(storageNamesScript, makeStorageNames))
	last.instead = append(last.instead, withUnit(storageNamesUnit, "sysinit.target",
		fmt.Sprintf(storageNamesText, storageNamesScript, strings.Join(files, " ")))...)
	return notes
}

var initiator = regexp.MustCompile(`(?m)^\s*InitiatorName\s*=`)

const (
	// An identity is a small file, and an image has some thousand files outside of /usr.
	maxLikeness = 16 << 10
	maxLooked   = 1 << 15
)

var (
	// notLooked are folders of data that came with packages, or that nobody's identity is in.
	notLooked = []string{
		"usr", "proc", "sys", "dev", "run", "tmp", "boot", "oem", "opt", "etc/ssh", "var/cache", "var/log", "var/tmp",
		"var/lib/dpkg", "var/lib/rpm", "var/lib/apt", "var/lib/containerd", "var/lib/containers", "var/lib/docker",
		"var/lib/rancher",
	}
	privateKey = regexp.MustCompile(`-----BEGIN [A-Z ]*PRIVATE KEY-----|(?m)^\s*"?PrivateKey"?\s*[=:]\s*"?[A-Za-z0-9+/]{43}=`)
	// onlyID is a file that holds one UUID or key and hardly more: `{"uuid": "…"}`, `[auto]` and `server-uuid=…`, the line
	// of Wazuh's client.keys. The UUID of a disk is no identity.
	onlyID = regexp.MustCompile(`(?i)^(\[\w+\]\s*\n)?[^#\n]{0,80}\b([0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}|[0-9a-f]{64})\b[^\n]{0,3}\s*$`)
	ofDisk = regexp.MustCompile(`\b(PART)?UUID=`)
)

// likenesses looks for identities that ofOneMachine does not know: agents that enrolled while the image was built, keys.
// Some are meant for all machines, so that only a person can tell.
func likenesses(r *rootDir) (notes []Note) {
	looked := 0
	var look func(dir string)
	look = func(dir string) {
		names := r.list(dir)
		slices.Sort(names)
		for _, base := range names {
			name := path.Join(dir, base)
			st, err := r.Lstat(name)
			if looked++; err != nil || looked > maxLooked || slices.Contains(notLooked, name) || isKnown(name) {
				continue
			}
			switch kind := st.Mode & unix.S_IFMT; {
			case kind == unix.S_IFDIR:
				look(name)
			case kind == unix.S_IFREG && st.Size <= maxLikeness:
				if what := likeness(r.read(name)); what != "" {
					notes = append(notes, note(name, fmt.Sprintf("holds %s, which all machines would share: "+
						"leave it out of the image if each is to have its own", what)))
				}
			}
		}
	}
	look("")
	return notes
}

func likeness(text []byte) string {
	switch {
	case privateKey.Match(text):
		return "a private key"
	case onlyID.Match(bytes.TrimSpace(text)) && !ofDisk.Match(text):
		return "an id"
	}
	return ""
}

// isKnown says that another note is about the file.
func isKnown(name string) bool {
	for _, b := range ofOneMachine {
		if b.path == name {
			return true
		}
	}
	return strings.HasPrefix(name, "etc/nvme/host")
}
