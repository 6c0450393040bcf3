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

	"github.com/muster-edge/muster/p2p/identity"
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

const (
	annKey       = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHQnpbjouFnM5bndzfwUVniTpQByVxBgJILmgSH0UW2U"
	adminAnn     = "\nusers: [{name: ann, groups: [admin], ssh_authorized_keys: [" + annKey + "]}]"
	encryptionOn = "install.encrypted_partitions: [COS_PERSISTENT]"
)

func TestParse_RefusesProtectionThatCannotBeHonoured(t *testing.T) {
	const ecdsa = "ecdsa-sha2-nistp256 AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAyNTYAAABBBK7Gnoog5b+y+Zr2nJBHF67G426v1lP1e7Em4FHueadTDzTn+46LVq8LBUjRpfzWXXU1p0WqGnX5GhIA6X3x59Q="
	const noRecipient = "nobody could decrypt"
	for _, test := range [][2]string{
		{encryptionOn, noRecipient},
		{encryptionOn + strings.Replace(adminAnn, "admin", "video", 1), noRecipient},
		{encryptionOn + strings.Replace(adminAnn, annKey, "'github:ann', "+ecdsa, 1), noRecipient},
		{encryptionOn + strings.Replace(adminAnn, annKey, annKey[:40], 1), noRecipient},
		{"install.encrypted_partitions: [COS_OEM]", "together with COS_PERSISTENT"},
		{"install.encrypted_partitions: [COS_STATE]", "which holds no secrets"},
		{"install.encrypted_partitions: [sda3]", "must be COS_PERSISTENT"},
		{"encrypted_partitions: [COS_PERSISTENT]", "install.encrypted_partitions?"},
		{"instal: {encrypted_partitions: [COS_PERSISTENT]}", "install.encrypted_partitions?"},
		{"install: {partitions: {encrypted_partitions: [COS_PERSISTENT]}}", "install.encrypted_partitions?"},
		{"install: {bind-mounts: [/srv]}", "install.bind_mounts?"},
		{"install: {bind_mounts: [var/lib/till]}", "absolute paths"},
		{"install: {bind_mounts: ['/srv/a:/data']}", "absolute paths"},
		{"install: {bind_mounts: [/tmp/till]}", "absolute paths"},
		{"ssh_hardening: true", "install.ssh_hardening?"},
		{"cosign_key: x", "cosign-key?"},
	} {
		text := []byte("#cloud-config\n" + test[0] + "\n")
		_, _, err := Parse("c", text, nil)
		require.ErrorContains(t, err, test[1], test[0])
	}
	_, _, err := ParseSite("c", []byte("#cloud-config\n"+encryptionOn))
	require.ErrorContains(t, err, noRecipient)
	mustLoad(t, "#cloud-config\n"+encryptionOn+"\n") // a machine that already has the file keeps running
}

func TestLoadEncryption_ReturnsAdminsOrFails(t *testing.T) {
	load := func(text string) (bool, []string, error) {
		return LoadEncryption(Sources{Inline: []byte("#cloud-config\n" + text + "\n")})
	}
	user, err := identity.FromSeed(make([]byte, ed25519.SeedSize))
	require.NoError(t, err)
	public, err := ssh.NewPublicKey(user.Ed25519().Public())
	require.NoError(t, err)
	for role, want := range map[string][]string{
		"operator": {annKey}, "admin": {annKey, strings.TrimSpace(string(ssh.MarshalAuthorizedKey(public)))},
	} {
		encrypt, recipients, err := load(fmt.Sprintf("%s\np2p: {typo: 1, users: [{name: bo, role: %s, key: %s}]}",
			encryptionOn+adminAnn, role, user.ID()))
		require.NoError(t, err)
		require.True(t, encrypt)
		require.ElementsMatch(t, want, recipients)
	}
	for _, text := range []string{"hostname: a", "install.encrypted_partitions: []", "install.encrypted_partitions:"} {
		encrypt, _, err := load(text)
		require.NoError(t, err)
		require.False(t, encrypt, text)
	}
	_, _, err = load(encryptionOn + "\nusers: [")
	require.Error(t, err)
}

func TestSummary_ReportsWhetherDiskIsEncrypted(t *testing.T) {
	const (
		key = adminAnn
		off = "not encrypted: install.encrypted_partitions is not set"
	)
	for text, want := range map[string]string{
		encryptionOn + key:                       "data and configuration are encrypted on first boot",
		"p2p.dns: true" + key:                    off,
		"install.encrypted_partitions: []" + key: off,
		"install.encrypted_partitions:" + key:    off,

		encryptionOn + key + "\ndata_disk.path: /var/lib/longhorn": "data and configuration are encrypted on " +
			"first boot; an empty second disk is encrypted too, and mounted on /var/lib/longhorn",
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
