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

// PreservedFile is the cloud-config in /oem with what a machine keeps of the system that it had. Like all of /oem it
// outlives upgrades; it comes before the site's own files, which win.
const PreservedFile = "10_kept.yaml"

// loginFile is the live system's alone, in its /usr/local.
const loginFile = "cloud-config/login.yaml"

// preserved is what a machine keeps.
type preserved struct {
	nics          []nic
	dnsServers    []netip.Addr
	searchDomains []string
	hostKeys      map[string]string // SSH host keys, by path
	// authorizedKeys are the SSH keys that let people in as root until the machine is installed. Afterwards its
	// configuration says who may log in.
	authorizedKeys []string
	nodeName       string // the name of the machine if it stays the node that it is
}

// collectPreserved reads what this machine has. Home is that of the person who came.
func collectPreserved(home string) (p preserved, err error) {
	if p.nics, err = listNICs(); err != nil {
		return p, err
	}
	return p, p.read("", home)
}

// read reads files of the machine below root.
func (p *preserved) read(root, home string) error {
	p.dnsServers, p.searchDomains = readResolvConf(root)
	p.hostKeys = map[string]string{}
	found, _ := filepath.Glob(root + "/etc/ssh/ssh_host_*_key*") // root is empty outside of tests
	for _, path := range found {
		text, err := os.ReadFile(path)
		if err != nil {
			return fmt.Errorf("read an SSH host key: %w", err)
		}
		p.hostKeys[strings.TrimPrefix(path, root)] = string(text)
	}
	for _, name := range []string{".ssh/authorized_keys", ".ssh/authorized_keys2"} {
		text, _ := os.ReadFile(filepath.Join(root+home, name)) // who has none came by a password
		for line := range strings.Lines(string(text)) {
			if key, ok := installerKey(line); ok {
				p.authorizedKeys = append(p.authorizedKeys, key)
			}
		}
	}
	return nil
}

var (
	// restrictionRE matches the options of authorized_keys (sshd(8)) that have the same meaning in the installer.
	restrictionRE = regexp.MustCompile(`(?i)^(restrict|pty|verify-required|no-[a-z0-9-]+|(from|expiry-time)=".*")$`)
	// cloudRedirectRE matches the forced command with which cloud-init sends root to the image's default user.
	cloudRedirectRE = regexp.MustCompile(`^command="echo 'Please login as the user [^']*'(;echo;sleep \d+(;exit \d+)?)?"$`)
)

// installerKey converts a line of authorized_keys into one for root in the installer, which holds the token. It keeps
// the line's restrictions. It reports false for a comment, and for a key with any other option, such as a forced
// command: that key never had a shell.
func installerKey(line string) (string, bool) {
	key, comment, options, _, err := ssh.ParseAuthorizedKey([]byte(line))
	if err != nil {
		return "", false
	}
	options = slices.DeleteFunc(options, cloudRedirectRE.MatchString)
	for _, option := range options {
		if !restrictionRE.MatchString(option) {
			return "", false
		}
	}
	encoded := strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key)))
	return strings.TrimSpace(strings.Join(options, ",") + " " + encoded + " " + comment), true
}

// config is what the machine keeps, as a cloud-config.
func (p preserved) config() ([]byte, error) {
	type file struct {
		Path, Content string
		Permissions   int
	}
	var files []file
	for i, n := range p.nics {
		// Before the image's own, which asks for addresses by DHCP, and after what the site's configuration may say.
		path := fmt.Sprintf("/etc/systemd/network/70-kept-%d.network", i+1)
		files = append(files, file{path, n.networkUnit(p.dnsServers, p.searchDomains), 0o644})
	}
	for _, path := range slices.Sorted(maps.Keys(p.hostKeys)) {
		mode := 0o600
		if strings.HasSuffix(path, ".pub") {
			mode = 0o644
		}
		files = append(files, file{path, p.hostKeys[path], mode})
	}
	steps := []any{map[string]any{"name": "what this machine had before Muster", "files": files}}
	if p.nodeName == "" {
		return cloudConfig(map[string]any{}, steps...)
	}
	return cloudConfig(map[string]any{"hostname": p.nodeName}, append(steps, map[string]any{
		"name": "the node that it was", "if": "test -e " + identityArchivePath, "commands": []string{restoreIdentityCmd},
	})...)
}

// loginConfig is the cloud-config that lets people in to the installer.
func (p preserved) loginConfig() ([]byte, error) {
	return cloudConfig(map[string]any{}, map[string]any{
		"name": "who may log in to the installer", "authorized_keys": map[string]any{"root": p.authorizedKeys},
	})
}

// cloudConfig adds steps to a file, which run with each start.
func cloudConfig(file map[string]any, steps ...any) ([]byte, error) {
	file["stages"] = map[string]any{"initramfs": steps}
	text, err := yaml.Marshal(file)
	return append([]byte(config.Headers[0]+"\n"), text...), err
}

// describe says what stays.
func (p preserved) describe() (all []string) {
	for _, n := range p.nics {
		all = append(all, n.describe())
	}
	if len(p.hostKeys) > 0 {
		all = append(all, "its SSH host keys")
	}
	return all
}

// hasAddress tells whether an address stays.
func (p preserved) hasAddress(address netip.Addr) bool {
	return slices.ContainsFunc(p.nics, func(n nic) bool {
		return slices.ContainsFunc(slices.Concat(n.static, n.leased), func(p netip.Prefix) bool { return p.Addr() == address })
	})
}
