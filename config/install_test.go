package config

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"
)

func TestLoad_ValidatesInstallBlock(t *testing.T) {
	hardened, _ := load(t, Sources{Inline: []byte("#cloud-config\ninstall: {ssh_hardening: true}\n")})
	require.Equal(t, []string{"install"}, hardened.ForeignBlocks())

	_, _, err := Load(t.Context(), Sources{Inline: []byte("#cloud-config\ninstall: {device: sda, reboot: 3}\n")})
	require.ErrorContains(t, err, "configuration:2:19: install.device: must be auto")
}

func TestFromCmdline_OmitsInstallAndCarriedParameters(t *testing.T) {
	typed := func(line string, carried ...string) string {
		t.Helper()
		file, err := FromCmdline(line, carried...)
		require.NoError(t, err)
		if file == nil {
			return ""
		}
		_, _, err = Parse("c", file, nil)
		require.NoError(t, err, string(file))
		return string(file)
	}
	require.Empty(t, typed("quiet muster.slot=live install.device=/dev/sda\n"))
	require.Equal(t, "#cloud-config\nconfig_url: \"http://h/x\"\n", typed("quiet config_url=http://h/x"))
	const step = "stages.boot[0].commands[0]=x"
	require.Contains(t, typed("quiet "+step), "commands")
	require.Empty(t, typed("quiet  console=ttyS1 "+step+" panic=5", " console=ttyS1  "+step+"\n"),
		"already on the disk's command line")
	_, err := FromCmdline("p2p.dns")
	require.ErrorContains(t, err, "missing value")
}

func TestDiskCmdline_SelectsTargetDisk(t *testing.T) {
	words := func(text string) string {
		t.Helper()
		c, _, err := Parse("c", []byte("#cloud-config\n"+text), nil)
		require.NoError(t, err)
		return c.DiskCmdline()
	}
	require.Equal(t, "install.device=auto", words("p2p.dns: true"))
	line := words("install: {device: /dev/disk/by-id/nvme-ACME_*, wipe: [/dev/sda, /dev/sdb]}")
	cmdline := filepath.Join(t.TempDir(), "cmdline")
	require.NoError(t, os.WriteFile(cmdline, []byte("quiet "+line+"\n"), 0o600))
	c, _, err := Load(t.Context(), Sources{Cmdline: cmdline})
	require.NoError(t, err)
	require.Equal(t, "/dev/disk/by-id/nvme-ACME_*", c.Install.Device)
	require.Equal(t, []string{"/dev/sda", "/dev/sdb"}, c.Install.Wipe)
	require.False(t, c.Origin("install.device").IsDefault())

	require.Empty(t, words("config_url: http://h/x"), "the remote configuration may select another disk")
	for gives, want := range map[string]string{
		"install: {device: /dev/sdb}": "install.device=/dev/sdb", "config_url: \"http://h/{{.Values.ID}}\"": "", "": "",
	} {
		server := fetcherFunc(func() ([]byte, error) {
			if gives == "" {
				return nil, errors.New("it is off")
			}
			return []byte("#cloud-config\n" + gives), nil
		})
		c, err := Resolve(t.Context(), []byte("#cloud-config\nconfig_url: http://h/x\n"), server, nil)
		require.NoError(t, err)
		require.Equal(t, want, c.DiskCmdline(), gives)
	}
	require.Empty(t, words("install: {wipe: \"/dev/a b\"}"))
	require.Empty(t, words("install: {wipe: /dev/"+strings.Repeat("x", maxDiskCmdlineLen)+"}"))
}

func TestEncryptedPartitions_RequireSSHKeyForRecovery(t *testing.T) {
	const (
		key  = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHQnpbjouFnM5bndzfwUVniTpQByVxBgJILmgSH0UW2U"
		card = "ecdsa-sha2-nistp256 AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAyNTYAAABBBK7Gnoog5b+y+Zr2nJBHF67G426v1lP1e7Em4FHueadTDzTn+46LVq8LBUjRpfzWXXU1p0WqGnX5GhIA6X3x59Q="
	)
	for text, wantText := range map[string]string{
		"install.encrypted_partitions: [COS_PERSISTENT]\nssh_authorized_keys: [" + key + " ann]":                                 "",
		"install.encrypted_partitions: COS_PERSISTENT\nusers: [{name: ann, ssh_authorized_keys: ['from=\"10.*\" " + key + "']}]": "",
		"install.encrypted_partitions: [COS_PERSISTENT]":                                                                         "requires an ssh-ed25519 or ssh-rsa key",
		"install.encrypted_partitions: [COS_PERSISTENT]\nssh_authorized_keys: ['github:ann', " + card + "]":                      "requires an ssh-ed25519 or ssh-rsa key",
		"install.encrypted_partitions: [COS_OEM]":                                                                                "together with COS_PERSISTENT",
		"install.encrypted_partitions: [COS_STATE]":                                                                              "which holds no secrets",
		"install.encrypted_partitions: [sda3]":                                                                                   "must be COS_PERSISTENT",
	} {
		_, warnings, err := Parse("c", []byte("#cloud-config\n"+text+"\n"), nil)
		output := ""
		for _, w := range warnings {
			output += w.Text
		}
		if err != nil {
			output = err.Error()
		}
		require.Contains(t, output, wantText, text)
		require.Equal(t, wantText == "", output == "", "%s: %s", text, output)
	}
	stages, err := mustLoad(t, "#cloud-config\ninstall: {encrypted_partitions: [COS_PERSISTENT]}\nssh_authorized_keys: [b, a]\n"+
		"users: [{name: ann, ssh_authorized_keys: [a, c]}]\n").Stages().SSHKeys()
	require.NoError(t, err)
	require.Equal(t, []string{"a", "b", "c"}, stages)
}

func TestSummary_ReportsWhetherDiskIsEncrypted(t *testing.T) {
	const (
		key = "\nssh_authorized_keys: [ssh-ed25519 AAAA ann]"
		on  = "install.encrypted_partitions: [COS_PERSISTENT]"
		off = "not encrypted: install.encrypted_partitions is not set"
	)
	for text, want := range map[string]string{
		on + key: "data and configuration are encrypted on first boot",
		on:       "not encrypted: no user has an ssh-ed25519 or ssh-rsa key for the recovery key",

		"p2p.dns: true" + key:                    off,
		"install.encrypted_partitions: []" + key: off,
		"install.encrypted_partitions:" + key:    off,
	} {
		c, _, err := Parse("c", []byte("#cloud-config\n"+text+"\n"), nil)
		require.NoError(t, err)
		require.Contains(t, c.Summary(), SummaryLine{"disk", want}, text)
	}
}

func TestLoginConfig_ContainsNoSecrets(t *testing.T) {
	text, err := mustLoad(t, `#cloud-config
p2p.network_id: secret
ssh_authorized_keys: [ssh-rsa AAAA all]
users:
  - {name: ann, groups: [admin], passwd: secret, ssh_authorized_keys: [ssh-rsa AAAA ann]}
write_files: [{path: /etc/mine, content: secret}]
`).Stages().LoginConfig()
	require.NoError(t, err)
	require.NotContains(t, string(text), "secret")
	keys, err := mustLoad(t, string(text)).Stages().SSHKeys()
	require.NoError(t, err)
	require.Equal(t, []string{"ssh-rsa AAAA all", "ssh-rsa AAAA ann"}, keys)
	require.Contains(t, string(text), "groups:")
}

func TestAdminKeys_AreOnlyThoseThatGiveRoot(t *testing.T) {
	key := func(n byte) string {
		public, err := ssh.NewPublicKey(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{n}, ed25519.SeedSize)).Public())
		require.NoError(t, err)
		return strings.TrimSpace(string(ssh.MarshalAuthorizedKey(public)))
	}
	keys := mustLoad(t, fmt.Sprintf(`#cloud-config
users:
  - {name: ada, groups: [admin], ssh_authorized_keys: [%q, "github:ada", 'command="/bin/backup" %s']}
  - {name: kiosk, ssh_authorized_keys: [%q]}
stages:
  boot:
    - authorized_keys: {root: [%q]}
    - {if: "false", authorized_keys: {root: [%q]}}
`, key(1), key(2), key(3), key(4), key(5))).Stages().AdminKeys()
	var lines []string
	for _, k := range keys {
		lines = append(lines, strings.TrimSpace(string(ssh.MarshalAuthorizedKey(k))))
	}
	require.ElementsMatch(t, []string{key(1), key(4)}, lines)
}
