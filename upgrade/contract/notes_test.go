package contract

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/upgrade/boot"
)

func TestNotes_WarnsOfFirewallThatBlocksMesh(t *testing.T) {
	for text, noted := range map[string]bool{
		"type filter hook input priority 0; policy drop;":                        true,
		"type filter hook input priority 0; policy drop;\nudp dport 4847 accept": false,
		"type filter hook input priority 0; policy accept;":                      false,
	} {
		root := t.TempDir()
		writeFile(t, root, "etc/nftables.conf", text)
		wants := "etc/systemd/system/sysinit.target.wants/nftables.service"
		writeFile(t, root, wants, "[Service]")
		notes := Notes(root, boot.NewLayout(nil))
		named := slices.ContainsFunc(notes, func(n Note) bool { return n.Path == "/etc/nftables.conf" })
		require.Equal(t, noted, named, text)
	}
}

func TestNotes_NameFilesInEveryDefaultPersistentPath(t *testing.T) {
	layout := boot.NewLayout(nil)
	for _, dir := range append([]string{"/oem", "/usr/local"}, layout.Persistent...) {
		root := t.TempDir()
		for _, name := range append([]string{dir + "/vendor/agent", "/usr/bin/tool"}, stockFiles...) {
			writeFile(t, root, name, "x")
		}
		notes := Notes(root, layout)
		require.Len(t, notes, 1, dir)
		require.Equal(t, dir, notes[0].Path)
		require.Contains(t, notes[0].Reason, " "+dir+"/vendor/agent;")
	}
}

func TestNotes_LimitHiddenFilesAndFollowNoLink(t *testing.T) {
	root := t.TempDir()
	for i := range maxListed + 2 {
		writeFile(t, root, fmt.Sprint("home/file", i), "x")
	}
	symlink(t, root, "home/a-loop", "/home")
	notes := Notes(root, boot.NewLayout(nil))
	require.Len(t, notes, 1)
	require.Regexp(t, " /home/a-loop, /home/file0, .*, and 3 more;", notes[0].Reason)
}
