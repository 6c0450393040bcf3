package takeover

import (
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"
	"gopkg.in/yaml.v3"

	"github.com/muster-edge/muster/internal/config"
)

// KeptFile is the cloud-config in /oem with what a machine keeps of the system that it had. Like all of /oem it outlives
// upgrades; it comes before the site's own files, which win.
const KeptFile = "10_kept.yaml"

// loginFile is the live system's alone, in its /usr/local.
const loginFile = "cloud-config/login.yaml"

// kept is what a machine keeps.
type kept struct {
	cards   []card
	servers []netip.Addr
	domains []string
	keys    map[string]string // SSH host keys, by path
	// logins are the SSH keys that let people in as root until the machine is installed. Afterwards its configuration
	// says who may log in.
	logins []string
	node   string // the name of the machine if it stays the node that it is
}

// lookKept reads what this machine has. Home is that of the person who came.
func lookKept(home string) (k kept, err error) {
	if k.cards, err = cards(); err != nil {
		return k, err
	}
	return k, k.read("", home)
}

// read reads files of the machine below root.
func (k *kept) read(root, home string) error {
	k.servers, k.domains = resolver(root)
	k.keys = map[string]string{}
	found, err := filepath.Glob(root + "/etc/ssh/ssh_host_*_key*")
	if err != nil {
		return err
	}
	for _, path := range found {
		text, err := os.ReadFile(path)
		if err != nil {
			return fmt.Errorf("read an SSH host key: %w", err)
		}
		k.keys[strings.TrimPrefix(path, root)] = string(text)
	}
	for _, name := range []string{".ssh/authorized_keys", ".ssh/authorized_keys2"} {
		text, _ := os.ReadFile(filepath.Join(root+home, name)) // who has none came by a password
		for line := range strings.Lines(string(text)) {
			if key, ok := installerKey(line); ok {
				k.logins = append(k.logins, key)
			}
		}
	}
	return nil
}

var (
	// restriction matches the options of authorized_keys (sshd(8)) that have the same meaning in the installer.
	restriction = regexp.MustCompile(`(?i)^(restrict|pty|verify-required|no-[a-z0-9-]+|(from|expiry-time)=".*")$`)
	// cloudRedirect matches the forced command with which cloud-init sends root to the image's default user.
	cloudRedirect = regexp.MustCompile(`^command="echo 'Please login as the user [^']*'(;echo;sleep \d+(;exit \d+)?)?"$`)
)

// installerKey converts a line of authorized_keys into one for root in the installer, which holds the token. It keeps
// the line's restrictions. It reports false for a comment, and for a key with any other option, such as a forced
// command: that key never had a shell.
func installerKey(line string) (string, bool) {
	key, comment, options, _, err := ssh.ParseAuthorizedKey([]byte(line))
	if err != nil {
		return "", false
	}
	options = slices.DeleteFunc(options, cloudRedirect.MatchString)
	for _, option := range options {
		if !restriction.MatchString(option) {
			return "", false
		}
	}
	encoded := strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key)))
	return strings.TrimSpace(strings.Join(options, ",") + " " + encoded + " " + comment), true
}

// config is what the machine keeps, as a cloud-config.
func (k kept) config() ([]byte, error) {
	type file struct {
		Path, Content string
		Permissions   int
	}
	var files []file
	for i, c := range k.cards {
		// Before the image's own, which asks for addresses by DHCP, and after what the site's configuration may say.
		files = append(files, file{fmt.Sprintf("/etc/systemd/network/70-kept-%d.network", i+1), c.unit(k.servers, k.domains), 0o644})
	}
	for _, path := range slices.Sorted(maps.Keys(k.keys)) {
		mode := 0o600
		if strings.HasSuffix(path, ".pub") {
			mode = 0o644
		}
		files = append(files, file{path, k.keys[path], mode})
	}
	steps := []any{map[string]any{"name": "what this machine had before Muster", "files": files}}
	if k.node == "" {
		return cloudConfig(map[string]any{}, steps...)
	}
	return cloudConfig(map[string]any{"hostname": k.node}, append(steps, map[string]any{
		"name": "the node that it was", "if": "test -e " + placeThere, "commands": []string{unpackPlace},
	})...)
}

// login is the cloud-config that lets people in to the installer.
func (k kept) login() ([]byte, error) {
	return cloudConfig(map[string]any{}, map[string]any{
		"name": "who may log in to the installer", "authorized_keys": map[string]any{"root": k.logins},
	})
}

// cloudConfig adds steps to a file, which run with each start.
func cloudConfig(file map[string]any, steps ...any) ([]byte, error) {
	file["stages"] = map[string]any{"initramfs": steps}
	text, err := yaml.Marshal(file)
	return append([]byte(config.Headers[0]+"\n"), text...), err
}

// words say what stays.
func (k kept) words() (all []string) {
	for _, c := range k.cards {
		all = append(all, c.words())
	}
	if len(k.keys) > 0 {
		all = append(all, "its SSH host keys")
	}
	return all
}

// has tells whether an address stays.
func (k kept) has(address netip.Addr) bool {
	return slices.ContainsFunc(k.cards, func(c card) bool {
		return slices.ContainsFunc(slices.Concat(c.addresses, c.leased), func(p netip.Prefix) bool { return p.Addr() == address })
	})
}
