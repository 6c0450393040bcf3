package config

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSummary_ListsWhoCanLogIn(t *testing.T) {
	const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJdD7y3aLq454yWBdwLWbieU1ebz9/cu7/QEXn9OIeZJ"
	const noRoot = "; no user has root access (add one to the admin group)"
	nobody := describeLogins(nil)
	for _, c := range []struct{ text, want string }{
		{"users: [{name: a, passwd: x, groups: [admin], ssh_authorized_keys: [KEY]}]", "a with SSH key or password, has sudo"},
		{"users: [{name: admin}]\nssh_authorized_keys: ['github:a']", "admin with SSH key, has sudo"},
		{"users: [{name: a, passwd: x, groups: [sudo]}]", "a with password, has sudo"},
		{"users: [{name: a, ssh_authorized_keys: [KEY], groups: [sudo]}]", "a with SSH key" + noRoot},
		{"users: [{name: root, passwd: x}]", "root with password (console only)"},
		{"users: [{name: a, passwd: x, ssh_authorized_keys: [KEY]}]\nssh_pwauth: false", "a with SSH key or password (console only)" + noRoot},
		{"users: [{name: a, passwd: x, shell: /bin/zsh}]", "a with password, if the image has /bin/zsh" + noRoot},
		{"stages.boot: [{authorized_keys: {a: [KEY]}}]", "a with SSH key, if the image has this user" + noRoot},
		{"write_files: [{path: /root/.ssh/authorized_keys, content: KEY}]", "root with SSH key"},
		{"stages.boot: [{users: {a: {}}}, {users: {a: {passwd: x, groups: [admin]}}}]", "a with password" + noRoot},
		{"users: [{name: a, passwd: x, lock_passwd: true}, {name: b, passwd: '!x'}, {name: c}]", nobody},
		{"users: [{name: a, ssh_authorized_keys: [ssh-ed25519 AAAA]}]", nobody},
		{"users: [{name: a, passwd: x, shell: /usr/sbin/nologin}, {name: backup, passwd: x}]", nobody},
		{"stages.after-install: [{users: {a: {passwd: x}}}]", nobody},
	} {
		config, _, err := Parse("c", []byte("#cloud-config\n"+strings.ReplaceAll(c.text, "KEY", key)), nil)
		require.NoError(t, err, c.text)
		assert.Equal(t, SummaryLine{"login", c.want}, config.Summary()[0], c.text)
	}
}

func TestSummary_MarksIgnoredNetworkFiles(t *testing.T) {
	for file, isIgnored := range map[string]bool{
		"/etc/systemd/network/10-a.network, permissions: 0644":                                      false,
		"/etc/systemd/network/10-a.network, permissions: 0640, ownerstring: 'root:systemd-network'": false,
		"/etc/systemd/network/10-a.network, permissions: 0600":                                      true,
		"/etc/netplan/a.yaml, permissions: 0644":                                                    true,
	} {
		c, _, err := Parse("c", []byte("#cloud-config\nstages.initramfs: [{files: [{path: "+file+"}]}]"), nil)
		require.NoError(t, err)
		assert.Contains(t, c.describeAddresses(), "/etc/")
		assert.Equal(t, isIgnored, strings.Contains(c.describeAddresses(), "ignored"), file)
	}
}
