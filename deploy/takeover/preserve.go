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

	"go.yaml.in/yaml/v3"
	"golang.org/x/crypto/ssh"

	"github.com/muster-edge/muster/config"
)

// PreservedFile is the cloud-config in /oem with the settings preserved from the previous OS. Like all of /oem, it
// survives upgrades. It sorts before the site's files, which override it.
const PreservedFile = "10_kept.yaml"

// loginFile is in the live system's /usr/local, and is not installed.
const loginFile = "cloud-config/login.yaml"

// preserved holds the settings that survive a takeover.
type preserved struct {
	nics          []nic
	dnsServers    []netip.Addr
	searchDomains []string
	hostKeys      map[string]string // SSH host keys, by path
	// authorizedKeys grant root access to the installer. After the installation, the configuration controls logins.
	authorizedKeys []string
	nodeName       string // the hostname, if the machine remains the same node
}

// collectPreserved reads this machine's settings. home is the SSH user's home directory.
func collectPreserved(home string) (p preserved, err error) {
	if p.nics, err = listNICs(); err != nil {
		return p, err
	}
	return p, p.read("", home)
}

// read reads the settings that are stored in files under root.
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
		text, _ := os.ReadFile(filepath.Join(root+home, name)) // missing if the user logged in with a password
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
// command: such a key did not grant shell access before, and must not gain it.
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

// config returns the preserved settings as a cloud-config.
func (p preserved) config() ([]byte, error) {
	type file struct {
		Path, Content string
		Permissions   int
	}
	var files []file
	for i, n := range p.nics {
		// Sort before the image's DHCP default, and after any files from the site's configuration.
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
	steps := []any{map[string]any{"name": "settings preserved from the previous OS", "files": files}}
	if p.nodeName == "" {
		return cloudConfig(map[string]any{}, steps...)
	}
	return cloudConfig(map[string]any{"hostname": p.nodeName}, append(steps, map[string]any{
		"name": "restore the node's identity", "if": "test -e " + identityArchivePath, "commands": []string{restoreIdentityCmd},
	})...)
}

// loginConfig returns the cloud-config that allows SSH logins to the installer.
func (p preserved) loginConfig() ([]byte, error) {
	return cloudConfig(map[string]any{}, map[string]any{
		"name": "SSH access to the installer", "authorized_keys": map[string]any{"root": p.authorizedKeys},
	})
}

// cloudConfig marshals file with the given steps, which run on every boot.
func cloudConfig(file map[string]any, steps ...any) ([]byte, error) {
	file["stages"] = map[string]any{"initramfs": steps}
	text, err := yaml.Marshal(file)
	return append([]byte(config.Headers[0]+"\n"), text...), err
}

// describe lists the preserved settings for the user.
func (p preserved) describe() (all []string) {
	for _, n := range p.nics {
		all = append(all, n.describe())
	}
	if len(p.hostKeys) > 0 {
		all = append(all, "its SSH host keys")
	}
	return all
}

// hasAddress reports whether an address is preserved.
func (p preserved) hasAddress(address netip.Addr) bool {
	return slices.ContainsFunc(p.nics, func(n nic) bool {
		return slices.ContainsFunc(slices.Concat(n.static, n.leased), func(p netip.Prefix) bool { return p.Addr() == address })
	})
}
