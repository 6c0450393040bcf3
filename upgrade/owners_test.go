package upgrade

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/image"
)

// imageWithAccounts is a fakeImage with an /etc/passwd and an /etc/group.
type imageWithAccounts struct {
	*fakeImage
	passwd, group string
}

func (i imageWithAccounts) Unpack(ctx context.Context, dir string, progress func(image.Progress)) error {
	if err := i.fakeImage.Unpack(ctx, dir, progress); err != nil {
		return err
	}
	if err := os.WriteFile(dir+"/etc/passwd", []byte(i.passwd), 0o644); err != nil {
		return err
	}
	return os.WriteFile(dir+"/etc/group", []byte(i.group), 0o644)
}

const (
	brokerUser  = "mosquitto:x:103:104::/var/lib/mosquitto:/usr/sbin/nologin\n"
	brokerGroup = "mosquitto:x:104:\n"
	// What Debian makes of them if tcpdump is installed first.
	movedUsers  = "tcpdump:x:103:104::/nonexistent:/usr/sbin/nologin\nmosquitto:x:104:105::/var/lib/mosquitto:/usr/sbin/nologin\n"
	movedGroups = "tcpdump:x:104:\nmosquitto:x:105:\n"
)

func withAccounts(version, passwd, group string) imageWithAccounts {
	return imageWithAccounts{&fakeImage{version: version}, passwd, group}
}

// bootBroker boots v2, which has the broker's accounts, and gives file to uid and gid. v1 is in the passive slot.
func bootBroker(t *testing.T, file string, uid, gid int) bootedMachine {
	t.Helper()
	systemtest.Needs(t, "root")
	d := newDisk(t, "v1", "v0")
	m := d.start(t, bootedActive)
	_, err := m.Upgrade(t.Context(), withAccounts("v2", brokerUser, brokerGroup), Options{})
	require.NoError(t, err)
	m.powerOff()
	m = d.start(t, Boot{Slot: Active, Image: d.simulateGRUB(t).ID})
	t.Cleanup(m.powerOff)
	require.NoError(t, m.MarkGood(Options{}))
	writeFile(t, filepath.Join(m.Root, file), "messages")
	require.NoError(t, os.Chown(filepath.Join(m.Root, file), uid, gid))
	return m
}

func TestUpgrade_RefusesToRenumberOwnerOfPersistentFiles(t *testing.T) {
	const log = "/var/log/mosquitto/mosquitto.log"
	for name, c := range map[string]struct {
		file          string
		uid, gid      int
		passwd, group string
		refusal       string
	}{
		"a user":              {log, 103, 0, movedUsers, movedGroups, "user mosquitto (103 to 104) owns " + log},
		"a group":             {log, 0, 104, brokerUser, movedGroups, "group mosquitto (104 to 105) owns " + log},
		"the same numbers":    {log, 103, 104, "tcpdump:x:104:105::/:\n" + brokerUser, brokerGroup, ""},
		"a removed user":      {log, 103, 104, "", "", ""},
		"another owner":       {log, 104, 103, movedUsers, movedGroups, ""},
		"an ephemeral file":   {"/var/cache/mosquitto", 103, 104, movedUsers, movedGroups, ""},
		"the volume of a pod": {"/var/lib/rancher/k3s/storage/pvc-1", 103, 104, movedUsers, movedGroups, ""},
	} {
		t.Run(name, func(t *testing.T) {
			m := bootBroker(t, c.file, c.uid, c.gid)
			before := m.versions(t)
			var steps []string
			o := Options{Stage: true, Step: func(step string) { steps = append(steps, step) }}
			_, err := m.Upgrade(t.Context(), withAccounts("v3", c.passwd, c.group), o)
			if c.refusal == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, ErrRefused)
			require.ErrorIs(t, err, ErrRenumbered)
			require.ErrorContains(t, err, c.refusal)
			require.Equal(t, before, m.versions(t), "nothing is left to arm")
			require.NotContains(t, steps, "mark transition complete", "a power cut would leave it staged")
		})
	}
}

func TestUpgrade_RenumbersOwnerUnlessImageIsNewRelease(t *testing.T) {
	for name, c := range map[string]struct {
		version string
		o       Options
	}{
		"an earlier good image": {"v0", Options{}},
		"the site's image":      {"v3", Options{CatchUp: true}},
		"the recovery image":    {"v3", Options{Recovery: true}},
		"with force":            {"v3", Options{Force: true}},
	} {
		t.Run(name, func(t *testing.T) {
			m := bootBroker(t, "/home/broker", 103, 104)
			_, err := m.Upgrade(t.Context(), withAccounts(c.version, movedUsers, movedGroups), c.o)
			require.NoError(t, err)
		})
	}
}

func TestArm_AcceptsWhatWasStagedForTheSite(t *testing.T) {
	m := bootBroker(t, "/home/broker", 103, 104)
	_, err := m.Upgrade(t.Context(), withAccounts("v3", movedUsers, movedGroups), Options{Stage: true, CatchUp: true})
	require.NoError(t, err)
	_, err = m.Arm(t.Context(), imageID("v3"), Options{})
	require.NoError(t, err)
}

func TestUpgrade_IgnoresUsersOfTheCloudConfig(t *testing.T) {
	m := bootBroker(t, "/home/ann/notes", 1000, 1000)
	writeFile(t, m.Root+"/etc/passwd", brokerUser+"ann:x:1000:1000::/home/ann:/bin/sh\n")
	_, err := m.Upgrade(t.Context(), withAccounts("v3", brokerUser+"ann:x:1001:1001::/home/ann:/bin/sh\n", brokerGroup), Options{})
	require.NoError(t, err)
}

func TestUpgrade_NamesContainerfileLineThatKeepsTheNumbers(t *testing.T) {
	m := bootBroker(t, "/home/broker", 103, 104)
	_, err := m.Upgrade(t.Context(), withAccounts("v3", movedUsers, movedGroups), Options{})
	require.ErrorIs(t, err, ErrRenumbered)
	t.Log(err)

	build := t.TempDir()
	for _, name := range []string{"passwd", "group"} {
		writeFile(t, build+"/etc/"+name, "")
	}
	line := regexp.MustCompile("`RUN (.*)`").FindStringSubmatch(err.Error())[1]
	const inBuild = `PATH=$PATH:/usr/sbin
		groupadd() { command groupadd --prefix "$0" "$@"; }
		useradd() { command useradd --prefix "$0" "$@"; }
		`
	out, err := exec.CommandContext(t.Context(), "sh", "-c", inBuild+line, build).CombinedOutput()
	require.NoError(t, err, "%s", out)
	passwd, err := os.ReadFile(build + "/etc/passwd")
	require.NoError(t, err)
	group, err := os.ReadFile(build + "/etc/group")
	require.NoError(t, err)
	_, err = m.Upgrade(t.Context(), withAccounts("v3", string(passwd), string(group)), Options{})
	require.NoError(t, err)
	require.Contains(t, string(passwd), ":103:104::/var/lib/mosquitto:/usr/sbin/nologin")
}
