package contract

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/boot"
)

func TestContractCheck_ReportsProblemsWithoutAutomaticFix(t *testing.T) {
	systemtest.Needs(t, "root")
	exe := buildInit(t)
	for name, c := range map[string]struct {
		spoil      func(root string) error
		path, text string
	}{
		"a disk that a machine may lack": {func(root string) error {
			return os.WriteFile(root+"/etc/fstab",
				[]byte("LABEL=data /srv/data ext4 defaults 0 2\nLABEL=more /srv/more ext4 nofail\n"), 0o600)
		}, "/etc/fstab", "requires LABEL=data,"},
		"/home is a symlink": {func(root string) error {
			return os.Rename(root+"/home", root+"/var/home")
		}, "/home", "is a symlink to var/home"},
		"rootfs not owned by root": {
			func(root string) error { return os.Lchown(root+"/usr/bin", 1000, 1000) },
			"/usr/bin", "is owned by UID 1000",
		},
	} {
		root := completeTree(t, exe)
		require.NoError(t, c.spoil(root))
		if c.path == "/home" {
			require.NoError(t, os.Symlink("var/home", root+"/home"))
		}
		missing := Check(root, "linux/amd64")
		require.Len(t, missing, 1, name)
		require.Equal(t, c.path, missing[0].Path)
		require.Contains(t, missing[0].Reason, c.text)
	}
}

func TestContractCheck_RefusesIdentitiesButNotPlaceholders(t *testing.T) {
	systemtest.Needs(t, "root")
	root := completeTree(t, buildInit(t))
	for name, text := range map[string]string{
		"etc/machine-id":                "uninitialized\n",
		"etc/nvme/hostnqn":              "",
		"etc/iscsi/initiatorname.iscsi": "GenerateName=yes\n",
		"etc/netbird/config.json":       `{"PrivateKey": ""}`,
		"etc/ssh/ssh_host_rsa_key":      "PRIVATE",
		"etc/ssh/ssh_host_rsa_key.pub":  "PUBLIC",
	} {
		writeFile(t, root, name, text)
	}
	before := listTree(t, root)
	requireViolations(t, root, "/etc/ssh/ssh_host_rsa_key: is an identity that all machines would share; "+runAdopt)
	require.Equal(t, before, listTree(t, root))
}

// Otherwise these agents would enrol again at every boot.
func TestIdentities_OfAgentsArePersistent(t *testing.T) {
	agents := regexp.MustCompile("salt|netbird|tailscale|teleport|zerotier|rancher")
	for _, id := range identities {
		contains := func(dir string) bool { return strings.HasPrefix("/"+id.pattern, dir+"/") }
		if agents.MatchString(id.pattern) {
			require.True(t, slices.ContainsFunc(boot.NewLayout(nil).Persistent, contains), id.pattern)
		}
	}
}
