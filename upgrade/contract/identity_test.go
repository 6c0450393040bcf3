package contract

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/boot"
)

// newTree returns a directory with the given files.
func newTree(t *testing.T, files map[string]string) string {
	t.Helper()
	root := t.TempDir()
	for name, text := range files {
		path := filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o644))
	}
	return root
}

func TestTidy_MakesStorageNamesUnique(t *testing.T) {
	systemtest.Needs(t, "root")
	root := newTree(t, map[string]string{
		"etc/iscsi/initiatorname.iscsi": "## DO NOT EDIT\nInitiatorName=iqn.1993-08.org.debian:01:187bb6704796\n",
		"etc/iscsi/iscsid.conf":         "",
		"etc/nvme/hostnqn":              "nqn.2014-08.org.nvmexpress:uuid:11111111-2222-3333-4444-555555555555\n",
		"etc/nvme/hostid":               "11111111-2222-3333-4444-555555555555\n",
	})
	notes, err := Tidy(root, nil)
	require.NoError(t, err)
	for _, name := range []string{"/etc/iscsi/initiatorname.iscsi", "/etc/nvme/hostnqn", "/etc/nvme/hostid"} {
		require.Equal(t, 1, len(slices.DeleteFunc(slices.Clone(notes), func(n Note) bool { return n.Path != name })), name)
		require.NoFileExists(t, root+name)
	}
	require.FileExists(t, root+"/etc/iscsi/iscsid.conf")
	slot := listTree(t, root)
	require.Contains(t, slot["usr/lib/systemd/system/"+storageNamesUnit],
		"\" /etc/iscsi/initiatorname.iscsi /etc/nvme/hostnqn /etc/nvme/hostid\n")
	require.Equal(t, "-> ../"+storageNamesUnit,
		slot["usr/lib/systemd/system/sysinit.target.wants/"+storageNamesUnit])

	machine := func(id string, kept map[string]string) map[string]string {
		etc := newTree(t, kept)
		require.NoError(t, os.WriteFile(etc+"/machine-id", []byte(id+"\n"), 0o600))
		out, err := exec.Command("/bin/sh", root+"/"+storageNamesScript, etc+"/machine-id /nowhere",
			etc+"/iscsi/initiatorname.iscsi", etc+"/nvme/hostnqn", etc+"/nvme/hostid", etc+"/hostid").CombinedOutput()
		require.NoError(t, err, "%s", out)
		return listTree(t, etc)
	}
	const one, other = "4c5d0f7b2f8a4a0f9d2c1b7a5e3f6d81", "4c5d0f7b2f8a4a0f9d2c1b7a5e3f6d82"
	names := machine(one, nil)
	require.Regexp(t, `\nInitiatorName=iqn\.2016-04\.com\.open-iscsi:[0-9a-f]{12}\n$`, names["iscsi/initiatorname.iscsi"])
	require.Regexp(t, `^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-8[0-9a-f]{3}-[0-9a-f]{12}\n$`, names["nvme/hostid"])
	require.Equal(t, "nqn.2014-08.org.nvmexpress:uuid:"+names["nvme/hostid"], names["nvme/hostnqn"])
	require.Len(t, names["hostid"], 4)
	require.Equal(t, names, machine(one, nil), "after an upgrade, which has a new /etc")
	const kept = "iscsi/initiatorname.iscsi"
	require.Equal(t, machine(other, nil)[kept], machine(other, map[string]string{kept: names[kept]})[kept],
		"a disk that was cloned")
	for name, text := range machine(other, nil) {
		require.True(t, text == "dir" || text != names[name], name)
	}
	const chosen = "InitiatorName=iqn.2020-01.com.example:box\n"
	require.Equal(t, chosen, machine(one, map[string]string{kept: chosen})[kept])

	removed := newTree(t, map[string]string{"usr/sbin/nvme": "x"}) // the build removed the names, as is good practice
	require.NoError(t, os.Chmod(removed+"/usr/sbin/nvme", 0o755))
	_, err = Tidy(removed, nil)
	require.NoError(t, err)
	require.Contains(t, listTree(t, removed)["usr/lib/systemd/system/"+storageNamesUnit],
		"\" /etc/nvme/hostnqn /etc/nvme/hostid\n")

	made := newTree(t, map[string]string{"etc/iscsi/initiatorname.iscsi": "GenerateName=yes\n"})
	notes, err = Notes(made)
	require.NoError(t, err)
	require.False(t, slices.ContainsFunc(notes, func(n Note) bool { return strings.Contains(n.Path, "iscsi") }),
		"Debian's own start makes it")
}

func TestMachineSpecificFiles_IdentitiesArePersistent(t *testing.T) {
	persistent := boot.NewLayout(nil).Persistent
	for _, b := range machineSpecificFiles {
		if b.reason == reasonIdentity {
			require.True(t, slices.ContainsFunc(persistent, func(p string) bool {
				return strings.HasPrefix("/"+b.path, p+"/")
			}), b.path)
		}
	}
}

func TestNotes_WarnsOfSuspectedIdentities(t *testing.T) {
	const id = "187bb670-4796-4a0f-9d2c-1b7a5e3f6d81"
	for name, c := range map[string]struct{ text, want string }{
		"etc/agent/client.pem":       {"-----BEGIN EC PRIVATE KEY-----\nMHcC\n", "a private key"},
		"root/.ssh/id_ed25519":       {"-----BEGIN OPENSSH PRIVATE KEY-----\nb3Bl\n", "a private key"},
		"etc/wireguard/wg0.conf":     {"[Interface]\nPrivateKey = " + strings.Repeat("A", 43) + "=\n", "a private key"},
		"var/lib/agent/uuid":         {id + "\n", "an ID"},
		"var/lib/filebeat/meta.json": {`{"uuid":"` + id + `"}`, "an ID"},
		"var/lib/mysql/auto.cnf":     {"[auto]\nserver-uuid=" + id + "\n", "an ID"},
		"var/ossec/etc/client.keys":  {"001 box any " + strings.Repeat("0f", 32) + "\n", "an ID"},
		"etc/ssl/certs/ca.pem":       {"-----BEGIN CERTIFICATE-----\n", ""},
		"etc/kernel/cmdline":         {"root=UUID=" + id + " ro\n", ""},
		"etc/fstab":                  {"UUID=" + id + " /boot ext4 nofail 0 2\n", ""},
		"etc/network.conf":           {"a=1\nuuid=" + id + "\nb=2\n", ""},
		"usr/share/doc/test.key":     {"-----BEGIN PRIVATE KEY-----\n", ""},
	} {
		r, err := openRootDir(newTree(t, map[string]string{name: c.text}))
		require.NoError(t, err)
		notes := suspectedIdentityNotes(r)
		r.Close()
		if c.want == "" {
			require.Empty(t, notes, name)
			continue
		}
		require.Len(t, notes, 1, name)
		require.Equal(t, "/"+name, notes[0].Path)
		require.Contains(t, notes[0].Text, "contains "+c.want)
		require.Empty(t, notes[0].fixes, "no automatic fix")
	}
}

func TestTidy_RestoresLinkToRun(t *testing.T) {
	systemtest.Needs(t, "root")
	root := newTree(t, map[string]string{"var/run/agent/pid": "1"})
	_, err := Tidy(root, nil)
	require.NoError(t, err)
	require.Equal(t, "-> /run", listTree(t, root)["var/run"])
	notes, err := Notes(root)
	require.NoError(t, err)
	require.False(t, slices.ContainsFunc(notes, func(n Note) bool { return n.Path == "/var/run" }))
}

// A NetBird configuration without a private key holds only shared settings, so it must be kept.
func TestTidy_KeepsNetBirdConfigWithoutKey(t *testing.T) {
	systemtest.Needs(t, "root")
	const shared = `{"ManagementURL": {"Host": "netbird.example:443"}, "PrivateKey": ""}`
	root := newTree(t, map[string]string{
		"etc/netbird/config.json":      shared,
		"var/lib/netbird/default.json": `{"PrivateKey": "` + strings.Repeat("k", 43) + `="}`,
	})
	_, err := Tidy(root, nil)
	require.NoError(t, err)
	require.Equal(t, shared, listTree(t, root)["etc/netbird/config.json"])
	require.NoFileExists(t, root+"/var/lib/netbird/default.json")
}
